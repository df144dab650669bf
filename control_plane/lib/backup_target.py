"""The files in a backup target, which is a directory or object storage.

The datastore's backups, the volume store and the installer all use this one interface.
"""

import collections
import contextlib
import errno
import fcntl
import hashlib
import os
import shutil
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final, Protocol

import msgspec

from control_plane.lib.datastore_files import archive
from control_plane.lib.files import atomic_write
from control_plane.lib.s3 import bucket, credentials, signature

_BRIEF_SECONDS: Final = 5.0
_UPLOADS: Final = 8
"""Concurrent uploads to object storage, each of which holds a part in memory."""
_CREDENTIAL_SECONDS: Final = 120.0
"""EC2 offers new credentials at least five minutes before the old ones expire."""
FAILURES: Final = (OSError, bucket.StoreError)


class Readable(Protocol):
    def read(self, size: int, /) -> bytes: ...


class Target(Protocol):
    """Methods raise one of ``FAILURES``. ``size`` raises FileNotFoundError for a missing file.

    A target ``is_local`` if it is on this machine's disk. Files pass through its ``staging_directory``.
    """

    is_local: bool
    staging_directory: Path

    def location(self, name: str) -> str:
        """Returns a file's path or URL."""

    def names(self) -> list[str]:
        """Returns the sorted names of the files at the top."""

    def sizes(self, directory: str) -> dict[str, int]:
        """Returns the sizes of the files at any depth below a directory, by relative path."""

    def directories(self) -> list[str]: ...

    def open(self, name: str, offset: int, length: int) -> contextlib.AbstractContextManager[Readable]:
        """Opens a file, of which the caller reads ``length`` bytes from ``offset``."""

    def size(self, name: str) -> int: ...

    def write(self, name: str, chunks: Iterable[bytes]) -> None:
        """Writes a file, which appears only if ``chunks`` raises nothing."""

    def move_in(self, file: Path) -> None:
        """Stores a finished file from below ``staging_directory`` under its name, without a second copy."""

    def delete(self, name: str) -> bool:
        """Returns whether the data still uses storage, as an older version in a versioned bucket."""

    def delete_directory(self, directory: str) -> None: ...

    def delete_unfinished_files(self, directory: str) -> None:
        """Deletes what the writes of a killed process have left."""

    def lock(self, volume: str) -> contextlib.AbstractContextManager[object]:
        """Keeps others from changing which copies a volume has: other threads, and processes if possible."""


def read(target: Target, name: str) -> bytes:
    if not (size := target.size(name)):
        return b""
    with target.open(name, 0, size) as file:
        return file.read(size)


class Directory:
    """A target on this machine's disk."""

    is_local = True

    def __init__(self, root: Path) -> None:
        self.root = self.staging_directory = root

    def location(self, name: str) -> str:
        return str(self.root / name)

    def names(self) -> list[str]:
        return (
            sorted(path.name for path in self.root.iterdir() if not path.is_dir())
            if self.root.exists()
            else []
        )

    def sizes(self, directory: str) -> dict[str, int]:
        top, sizes = self.root / directory, {}
        for parent, _, names in os.walk(top, onerror=_raise_unless_missing):
            for path in (Path(parent, name) for name in names if not atomic_write.is_temporary_file(name)):
                with contextlib.suppress(FileNotFoundError):
                    sizes[str(path.relative_to(top))] = path.stat().st_size
        return sizes

    def directories(self) -> list[str]:
        return os.listdir(self.root) if self.root.exists() else []

    @contextlib.contextmanager
    def open(self, name: str, offset: int, length: int) -> Iterator[Readable]:
        with (self.root / name).open("rb") as file:
            file.seek(offset)
            yield file

    def size(self, name: str) -> int:
        return (self.root / name).stat().st_size

    def write(self, name: str, chunks: Iterable[bytes]) -> None:
        self.create_directory(os.path.dirname(name))
        with atomic_write.open_for_writing(self.root / name) as file:
            file.writelines(chunks)

    def move_in(self, file: Path) -> None:
        atomic_write.replace(file, self.root / file.name)

    def create_directory(self, name: str) -> None:
        path = self.root / name
        for directory in reversed([each for each in (path, *path.parents) if not each.exists()]):
            directory.mkdir(mode=0o700, exist_ok=True)
            atomic_write.sync(directory.parent)

    @contextlib.contextmanager
    def lock(self, volume: str) -> Iterator[None]:
        self.create_directory(".locks")
        with (self.root / ".locks" / volume).open("ab") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            yield

    def delete(self, name: str) -> bool:
        (self.root / name).unlink(missing_ok=True)
        return False

    def delete_directory(self, directory: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(self.root / directory)

    def delete_unfinished_files(self, directory: str) -> None:
        for path in (self.root / directory).rglob(".*"):
            if atomic_write.is_temporary_file(path.name):
                path.unlink(missing_ok=True)


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error


class ObjectStorage:
    """A target in an S3-compatible bucket. Without credentials, it uses the machine's IAM role.

    If it ``is_brief``, it does not wait for a slow bucket.
    """

    is_local = False

    def __init__(self, location: bucket.Location, *, is_brief: bool = False) -> None:
        self.staging_directory = Path(archive.scratch_directory())
        self._location, self._is_brief = location, is_brief
        self._cached: tuple[float, bucket.Bucket] | None = None
        self._uploads = threading.Semaphore(_UPLOADS)
        self._locks: dict[str, threading.Lock] = collections.defaultdict(threading.Lock)

    def lock(self, volume: str) -> contextlib.AbstractContextManager[object]:
        return self._locks[volume]

    @property
    def _bucket(self) -> bucket.Bucket:
        if self._cached is None or time.monotonic() > self._cached[0]:
            location = self._location
            if location.credentials == signature.Credentials():
                try:
                    location = msgspec.structs.replace(location, credentials=credentials.from_instance_role())
                except credentials.NoCredentials as error:
                    raise bucket.StoreError(f"{location.url}: {error}") from error
            client = bucket.Bucket(location)
            if self._is_brief:
                client = bucket.Bucket(location, timeout=_BRIEF_SECONDS, pause=lambda _: time.sleep(0.2))
            self._cached = (time.monotonic() + _CREDENTIAL_SECONDS, client)
        return self._cached[1]

    def location(self, name: str) -> str:
        return f"{self._location.url.rstrip('/')}/{name}"

    def names(self) -> list[str]:
        return self._bucket.list_names()

    def sizes(self, directory: str) -> dict[str, int]:
        return self._bucket.list_sizes(f"{directory}/")

    def directories(self) -> list[str]:
        return self._bucket.list_directories()

    def open(self, name: str, offset: int, length: int) -> contextlib.AbstractContextManager[Readable]:
        return self._bucket.open_range(name, offset, length)

    def size(self, name: str) -> int:
        if (size := self._bucket.size(name)) is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", self.location(name))
        return size

    def write(self, name: str, chunks: Iterable[bytes]) -> None:
        with tempfile.NamedTemporaryFile(prefix="volume-store-", dir=self.staging_directory) as file:
            file.writelines(chunks)
            file.flush()
            with self._uploads:
                self._bucket.put(Path(file.name), name)

    def move_in(self, file: Path) -> None:
        """Uploads the file, and checks it by downloading it again in its place."""
        digest = _digest(file)
        self._bucket.put(file, file.name)
        self.download(file.name, file)
        if _digest(file) != digest:
            self.delete(file.name)
            raise bucket.StoreError(f"{self.location(file.name)} was read back with other contents")
        file.unlink()

    def download(self, name: str, file: Path) -> None:
        self._bucket.get(name, file)

    def delete(self, name: str) -> bool:
        return self._bucket.delete(name)

    def delete_directory(self, directory: str) -> None:
        for name in self.sizes(directory):
            self.delete(f"{directory}/{name}")

    def delete_unfinished_files(self, directory: str) -> None:
        """An object appears only when it is complete."""


def _digest(path: Path) -> bytes:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()


def create(target: str, store: Mapping[str, object] | Path, *, is_brief: bool = False) -> Target:
    """Returns the target for a directory or an ``s3://`` URL.

    ``store`` has the fields of a ``bucket.Location``, or is a JSON file with them.

    Raises: FAILURES.
    """
    if not target.startswith(bucket.SCHEME):
        return Directory(Path(target))
    try:
        if isinstance(store, Path):
            store = msgspec.json.decode(store.read_bytes(), type=dict[str, object])
        bucket.split_url(target)
        return ObjectStorage(msgspec.convert({**store, "url": target}, bucket.Location), is_brief=is_brief)
    except ValueError as error:
        raise bucket.StoreError(f"{target}: {error}") from error
