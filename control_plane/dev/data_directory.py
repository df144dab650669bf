"""The development cluster's data directory, which is either persistent or temporary.

A killed process leaves its temporary directory behind. The next process sees that it is unlocked and removes
it.
"""

import contextlib
import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

from control_plane.component_base.flags import UsageError

_PREFIX = "kubeforge-dev-"
_LOCK = "lock"


@contextlib.contextmanager
def open_data_directory(persistent_path: str) -> Iterator[Path]:
    """Locks and yields the directory ``persistent_path``, or a temporary one if that is empty.

    Raises: UsageError if the directory is unusable or in use by another process.
    """
    if persistent_path:
        path = Path(persistent_path).absolute()
        try:
            path.mkdir(parents=True, exist_ok=True, mode=0o700)
            lock = _try_lock(path)
        except OSError as error:
            raise UsageError(f"cannot use {path} (--data-dir): {error.strerror}") from error
        if lock is None:
            raise UsageError(f"{path} (--data-dir) is in use by another cluster")
        try:
            yield path
        finally:
            os.close(lock)
        return
    _remove_stale_directories()
    path = Path(tempfile.mkdtemp(prefix=_PREFIX))
    lock = _try_lock(path, "making")
    (path / "making").rename(path / _LOCK)  # The lock is held before other processes can see it.
    try:
        yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)
        if lock is not None:
            os.close(lock)


def _try_lock(path: Path, name: str = _LOCK) -> int | None:
    """Returns a descriptor that locks the directory, or None if another process holds the lock."""
    descriptor = os.open(path / name, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        return None
    return descriptor


def _remove_stale_directories() -> None:
    for path in Path(tempfile.gettempdir()).glob(f"{_PREFIX}*"):
        # A directory without a lock file is still being created.
        with contextlib.suppress(OSError):
            if path.lstat().st_uid != os.getuid() or path.is_symlink() or not (path / _LOCK).exists():
                continue
            if (lock := _try_lock(path)) is not None:
                shutil.rmtree(path, ignore_errors=True)
                os.close(lock)
