"""Backup destinations: a local directory or object storage."""

import hashlib
import http.client
import io
import logging
import time
from pathlib import Path
from typing import Final, Protocol

import msgspec

from control_plane.lib.datastore_files import archive
from control_plane.lib.files import atomic_write
from control_plane.lib.s3 import bucket, credentials, signature

log = logging.getLogger(__name__)

_BRIEF_SECONDS: Final = 5.0


class TargetError(Exception):
    """The destination is invalid or cannot accept the backup."""


class Target(Protocol):
    """The interface of a backup destination.

    A backup is built in the directory ``staging_dir``. ``store_backup`` moves it to the destination and
    returns its ``location`` for display. ``inspect`` checks as much of a backup as is quick, and raises
    entries.Damaged. All methods can raise TargetError, bucket.StoreError or OSError.
    """

    staging_dir: Path

    def store_backup(self, backup_file: Path) -> str: ...

    def location(self, name: str) -> str: ...

    def inspect(self, name: str) -> archive.Manifest: ...

    def list_backup_names(self) -> list[str]: ...

    def remove(self, name: str) -> None: ...


class DirectoryTarget:
    """Stores backups in a directory on this machine."""

    def __init__(self, path: Path, machine: str) -> None:
        self.staging_dir, self._machine_name = path, machine

    def store_backup(self, backup_file: Path) -> str:
        atomic_write.replace(backup_file, self.staging_dir / backup_file.name)
        return self.location(backup_file.name)

    def location(self, name: str) -> str:
        return f"{self._machine_name}:{self.staging_dir / name}"

    def inspect(self, name: str) -> archive.Manifest:
        with (path := self.staging_dir / name).open("rb") as file:
            return archive.inspect(file, path.stat().st_size, checks_data=True)

    def list_backup_names(self) -> list[str]:
        return sorted(path.name for path in self.staging_dir.iterdir()) if self.staging_dir.exists() else []

    def remove(self, name: str) -> None:
        (self.staging_dir / name).unlink(missing_ok=True)


class BucketTarget:
    """Stores backups in an S3-compatible bucket. If it ``is_brief``, it does not wait for a slow one."""

    def __init__(self, location: bucket.Location, *, is_brief: bool = False) -> None:
        self.staging_dir = Path(archive.scratch_directory())
        self._bucket = bucket.Bucket(location)
        if is_brief:
            self._bucket = bucket.Bucket(location, timeout=_BRIEF_SECONDS, pause=lambda _: time.sleep(0.2))

    def store_backup(self, backup_file: Path) -> str:
        """Uploads the file, and downloads it again in its place."""
        name, digest = backup_file.name, _digest(backup_file)
        self._bucket.put(backup_file, name)
        self._bucket.get(name, backup_file)
        if _digest(backup_file) != digest:
            self._bucket.delete(name)
            raise TargetError(f"{self.location(name)} was read back with other contents")
        return self.location(name)

    def location(self, name: str) -> str:
        return self._bucket.url(name)

    def inspect(self, name: str) -> archive.Manifest:
        head = b""
        if size := self._bucket.size(name) or 0:
            try:
                with self._bucket.open_range(name, 0, min(size, archive.HEAD_BYTES)) as response:
                    head = response.read(archive.HEAD_BYTES)
            except http.client.HTTPException as error:
                raise TargetError(f"{self.location(name)}: {error!r}") from error
        return archive.inspect(io.BytesIO(head), size, checks_data=False)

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


def _digest(path: Path) -> bytes:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()


def create_target(target: str, store: Path, machine: str, *, is_brief: bool = False) -> Target:
    """Returns the destination for a directory or URL. ``store`` is the object storage settings file.

    Raises: TargetError, OSError.
    """
    if not target.startswith(bucket.SCHEME):
        return DirectoryTarget(Path(target), machine)
    try:
        location = msgspec.json.decode(store.read_bytes(), type=bucket.Location)
        if location.credentials == signature.Credentials():
            location = msgspec.structs.replace(location, credentials=credentials.from_instance_role())
        return BucketTarget(msgspec.structs.replace(location, url=target), is_brief=is_brief)
    except (ValueError, credentials.NoCredentials) as error:
        raise TargetError(f"{target}: {error}") from error
