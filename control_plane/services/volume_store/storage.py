"""The files below ``volumes/`` in the backup target: a directory or object storage."""

import collections
import contextlib
import errno
import fcntl
import os
import shutil
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, Protocol

import msgspec

from control_plane.component_base import disk_reserve
from control_plane.lib.datastore_files import archive
from control_plane.lib.files import atomic_write
from control_plane.lib.s3 import bucket, credentials, signature

SUBDIRECTORY: Final = "volumes"
MAX_RESERVED_BYTES: Final = 20 << 30
"""A directory target keeps a tenth of its disk free, up to this, for the datastore. Pods may need more."""
_MAX_BORROWED_BYTES: Final = 1 << 30
"""What a prune may take of the reserve."""
_MAX_RESERVED_SCRATCH_BYTES: Final = 1 << 30
_UPLOADS: Final = 8
"""Concurrent uploads to object storage, each of which holds a part in memory."""
_CREDENTIAL_SECONDS: Final = 120.0
"""EC2 offers new credentials at least five minutes before the old ones expire."""
FAILURES: Final = (OSError, bucket.StoreError, credentials.NoCredentials)


class Readable(Protocol):
    def read(self, size: int, /) -> bytes: ...


class Storage(Protocol):
    """Methods raise FileNotFoundError for a missing file, and one of ``FAILURES`` otherwise."""

    def sizes(self, directory: str) -> dict[str, int]:
        """Returns the sizes of the files at any depth below a directory, by relative path."""

    def directories(self) -> list[str]: ...

    def open(self, name: str, offset: int, length: int) -> contextlib.AbstractContextManager[Readable]:
        """Opens a file, of which the caller reads ``length`` bytes from ``offset``."""

    def size(self, name: str) -> int: ...

    def write(self, name: str, chunks: Iterable[bytes]) -> None:
        """Writes a file, which appears only if ``chunks`` raises nothing."""

    def delete(self, name: str) -> None: ...

    def delete_directory(self, directory: str) -> None: ...

    def check_free_space(self, size: int) -> None:
        """Raises OSError if ``size`` more bytes of a file would take the reserve of this machine's disk."""

    def spare_bytes(self) -> int:
        """Returns how much a prune may write."""

    def delete_unfinished_files(self, directory: str) -> None:
        """Deletes what the writes of a killed process have left."""

    def lock(self, volume: str) -> contextlib.AbstractContextManager[object]:
        """Keeps others from changing which copies a volume has: other threads, and processes if possible."""


def read(storage: Storage, name: str) -> bytes:
    if not (size := storage.size(name)):
        return b""
    with storage.open(name, 0, size) as file:
        return file.read(size)


def file_name(volume: str, kind: str, file_id: str) -> str:
    """Returns where one of restic's files is stored."""
    return "/".join(filter(None, (volume, kind, file_id[:2] if kind == "data" else "", file_id)))


class DirectoryStorage:
    def __init__(self, root: Path) -> None:
        self.root = root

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

    def delete(self, name: str) -> None:
        (self.root / name).unlink(missing_ok=True)

    def delete_directory(self, directory: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(self.root / directory)

    def check_free_space(self, size: int) -> None:
        _check_free_space(str(self.root), size, MAX_RESERVED_BYTES)
        if disk_reserve.free_bytes(str(self.root)) < max(size, 1):
            raise OSError(errno.ENOSPC, f"the disk of {self.root} is nearly full")

    def spare_bytes(self) -> int:
        return spare_bytes(str(self.root))

    def delete_unfinished_files(self, directory: str) -> None:
        for path in (self.root / directory).rglob(".*"):
            if atomic_write.is_temporary_file(path.name):
                path.unlink(missing_ok=True)


def free_bytes(directory: str) -> int:
    return shutil.disk_usage(directory).free


def spare_bytes(directory: str) -> int:
    """Returns what a prune may use of a disk. It has to work once uploads have stopped at the reserve."""
    disk = shutil.disk_usage(directory)
    unreserved = min(
        disk.free - min(disk.total // 10, MAX_RESERVED_BYTES), disk_reserve.free_bytes(directory)
    )
    return max(unreserved, min(disk.free // 4, disk.total // 100, _MAX_BORROWED_BYTES))


def _check_free_space(directory: str, size: int, max_reserved_bytes: int) -> None:
    disk = os.statvfs(directory)
    reserved_bytes = min(disk.f_blocks * disk.f_frsize // 10, max_reserved_bytes)
    if disk.f_bavail * disk.f_frsize - size < reserved_bytes or disk.f_favail < disk.f_files // 20:
        raise OSError(errno.ENOSPC, f"the disk of {directory} is nearly full")


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error


class BucketStorage:
    def __init__(self, location: bucket.Location) -> None:
        self._location = location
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
                location = msgspec.structs.replace(location, credentials=credentials.from_instance_role())
            self._cached = (time.monotonic() + _CREDENTIAL_SECONDS, bucket.Bucket(location))
        return self._cached[1]

    def sizes(self, directory: str) -> dict[str, int]:
        return self._bucket.list_sizes(f"{directory}/")

    def directories(self) -> list[str]:
        return self._bucket.list_directories()

    def open(self, name: str, offset: int, length: int) -> contextlib.AbstractContextManager[Readable]:
        return self._bucket.open_range(name, offset, length)

    def size(self, name: str) -> int:
        if (size := self._bucket.size(name)) is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", self._bucket.url(name))
        return size

    def write(self, name: str, chunks: Iterable[bytes]) -> None:
        with tempfile.NamedTemporaryFile(prefix="volume-store-", dir=archive.scratch_directory()) as file:
            file.writelines(chunks)
            file.flush()
            with self._uploads:
                self._bucket.put(Path(file.name), name)

    def delete(self, name: str) -> None:
        self._bucket.delete(name)

    def delete_directory(self, directory: str) -> None:
        for name in self.sizes(directory):
            self.delete(f"{directory}/{name}")

    def check_free_space(self, size: int) -> None:
        """Object storage says so itself when it is full, but each upload passes through a temporary file."""
        _check_free_space(archive.scratch_directory(), size, _MAX_RESERVED_SCRATCH_BYTES)

    def spare_bytes(self) -> int:
        return 1 << 50

    def delete_unfinished_files(self, directory: str) -> None:
        """An object appears only when it is complete."""


def create(target: str, store: dict[str, object]) -> Storage:
    """Returns the storage for ``backup.target``. ``store`` has the fields of a ``bucket.Location``."""
    if not target.startswith(bucket.SCHEME):
        return DirectoryStorage(Path(target, SUBDIRECTORY))
    return BucketStorage(
        msgspec.convert(store | {"url": f"{target.rstrip('/')}/{SUBDIRECTORY}"}, bucket.Location)
    )
