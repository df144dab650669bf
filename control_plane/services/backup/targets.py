"""Backup destinations: a local directory or object storage."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Protocol

import msgspec

from control_plane.lib.datastore_files import archive
from control_plane.lib.s3 import bucket, credentials, signature

log = logging.getLogger(__name__)


class TargetError(Exception):
    """The destination is invalid or cannot accept the backup."""


class Target(Protocol):
    """The interface of a backup destination.

    A backup is built in the directory ``staging_dir``. ``store_backup`` moves it to the destination and
    returns its location for display. All methods can raise bucket.StoreError or OSError.
    """

    staging_dir: Path

    def store_backup(self, backup_file: Path) -> str: ...

    def list_backup_names(self) -> list[str]: ...

    def remove(self, name: str) -> None: ...


class DirectoryTarget:
    """Stores backups in a directory on this machine."""

    def __init__(self, path: Path, machine: str) -> None:
        self.staging_dir, self._machine_name = path, machine

    def store_backup(self, backup_file: Path) -> str:
        return f"{self._machine_name}:{backup_file.replace(self.staging_dir / backup_file.name)}"

    def list_backup_names(self) -> list[str]:
        return sorted(path.name for path in self.staging_dir.iterdir())

    def remove(self, name: str) -> None:
        (self.staging_dir / name).unlink(missing_ok=True)


class BucketTarget:
    """Stores backups in an S3-compatible bucket."""

    def __init__(self, location: bucket.Location) -> None:
        self.staging_dir = Path(archive.scratch_directory())
        self._bucket = bucket.Bucket(location)

    def store_backup(self, backup_file: Path) -> str:
        self._bucket.put(backup_file, backup_file.name)
        return self._bucket.url(backup_file.name)

    def list_backup_names(self) -> list[str]:
        return self._bucket.list_names()

    def remove(self, name: str) -> None:
        # Old versions are the administrator's protection against stolen credentials, so they stay.
        if self._bucket.delete(name):
            log.warning(
                "%s still uses storage, because the bucket is versioned; a lifecycle rule that expires "
                "noncurrent versions frees it",
                self._bucket.url(name),
            )


def create_target(target: str, store: Path, machine: str) -> Target:
    """Returns the destination for a directory or URL. ``store`` is the object storage settings file.

    Raises: TargetError, OSError.
    """
    if not target.startswith(bucket.SCHEME):
        return DirectoryTarget(Path(target), machine)
    try:
        location = msgspec.json.decode(store.read_bytes(), type=bucket.Location)
        if location.credentials == signature.Credentials():
            location = msgspec.structs.replace(location, credentials=credentials.from_instance_role())
        return BucketTarget(msgspec.structs.replace(location, url=target))
    except (ValueError, credentials.NoCredentials) as error:
        raise TargetError(f"{target}: {error}") from error
