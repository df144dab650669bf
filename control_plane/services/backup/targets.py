"""Backup destinations: a local directory or object storage."""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

import msgspec

from control_plane.lib.datastore_files import archive
from control_plane.lib.s3 import bucket, credentials, signature


class TargetError(Exception):
    """The destination is invalid or cannot accept the backup."""


class Target(Protocol):
    """The interface of a backup destination.

    A backup is built in the directory ``scratch``. ``take`` moves it to the destination and returns its
    location for display. All methods can raise bucket.StoreError or OSError.
    """

    scratch: Path

    def take(self, made: Path) -> str: ...

    def names(self) -> list[str]: ...

    def remove(self, name: str) -> None: ...


class DirectoryTarget:
    """Stores backups in a directory on this machine."""

    def __init__(self, path: Path, machine: str) -> None:
        self.scratch, self._machine = path, machine

    def take(self, made: Path) -> str:
        return f"{self._machine}:{made.replace(self.scratch / made.name)}"

    def names(self) -> list[str]:
        return sorted(path.name for path in self.scratch.iterdir())

    def remove(self, name: str) -> None:
        (self.scratch / name).unlink(missing_ok=True)


class BucketTarget:
    """Stores backups in an S3-compatible bucket."""

    def __init__(self, place: bucket.Location) -> None:
        self.scratch = Path(archive.scratch())
        self._bucket = bucket.Bucket(place)

    def take(self, made: Path) -> str:
        self._bucket.put(made, made.name)
        return self._bucket.url(made.name)

    def names(self) -> list[str]:
        return self._bucket.names()

    def remove(self, name: str) -> None:
        self._bucket.delete(name)


def of(target: str, store: Path, machine: str) -> Target:
    """Returns the destination for a directory or URL. ``store`` is the object storage settings file.

    Raises: TargetError, OSError.
    """
    if not target.startswith(bucket.SCHEME):
        return DirectoryTarget(Path(target), machine)
    try:
        place = msgspec.json.decode(store.read_bytes(), type=bucket.Location)
        if place.credentials == signature.Credentials():
            place = msgspec.structs.replace(place, credentials=credentials.of_machine())
        return BucketTarget(msgspec.structs.replace(place, url=target))
    except (ValueError, credentials.NoCredentials) as error:
        raise TargetError(f"{target}: {error}") from error
