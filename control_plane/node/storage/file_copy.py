"""Copies the data and the metadata of one open file.

Source: ioctl_ficlone(2), lseek(2) (SEEK_DATA).
"""

import contextlib
import errno
import fcntl
import os
import stat
from collections.abc import Callable, Iterator
from typing import Final

from control_plane.node.kubelet.volumes.safe_open import descriptor_path

_FICLONE: Final = 0x40049409
_REFLINK_UNSUPPORTED_ERRORS: Final = frozenset(
    {errno.EOPNOTSUPP, errno.EXDEV, errno.EINVAL, errno.ENOTTY, errno.ENOSYS}
)
_CHUNK_SIZE: Final = 1 << 18


def reflink(source: int, target: int) -> bool:
    """Makes ``target`` share the blocks of ``source``. Returns whether the file system can do that."""
    try:
        os.truncate(target, min(os.fstat(source).st_size, os.fstat(target).st_size))
        fcntl.ioctl(target, _FICLONE, source)
    except OSError as error:
        if error.errno not in _REFLINK_UNSUPPORTED_ERRORS:
            raise
        return False
    return True


def update_data(source: int, target: int, size: int, tick: Callable[[], None]) -> None:
    """Writes the parts of ``target`` that differ, and preserves holes. ``tick`` can stop it with an error."""
    old_size, position = os.fstat(target).st_size, 0
    os.truncate(target, size)

    def update(start: int, end: int) -> None:
        for offset in range(start, end, _CHUNK_SIZE):
            tick()
            data = os.pread(source, min(_CHUNK_SIZE, end - offset), offset)
            if offset >= old_size or data != os.pread(target, len(data), offset):
                written = 0
                while written < len(data):
                    written += os.pwrite(target, data[written:], offset + written)

    def clear_hole(start: int, end: int) -> None:
        for extent in _extents(target, start, min(end, old_size)):
            update(*extent)

    for start, end in _extents(source, 0, size):
        clear_hole(position, start)
        update(start, end)
        position = end
    clear_hole(position, size)


def wait_for_writers(source: int) -> None:
    """A write sets the times first, and can then take long. This needs the lock that it holds meanwhile."""
    with contextlib.suppress(OSError):
        os.lseek(source, 0, os.SEEK_DATA)


def _extents(file: int, position: int, end: int) -> Iterator[tuple[int, int]]:
    """Yields the ranges that are not holes."""
    while position < end:
        try:
            start = os.lseek(file, position, os.SEEK_DATA)
            position = min(os.lseek(file, start, os.SEEK_HOLE), end)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            return  # Nothing but a hole is left, or the file was truncated meanwhile.
        if start < end:
            yield start, position


def copy_metadata(source_handle: int, target_handle: int, file_stat: os.stat_result) -> None:
    """Copies owner, xattrs and ACLs, mode and times, in an order in which none resets another."""
    source, target = descriptor_path(source_handle), descriptor_path(target_handle)
    os.chown(target, file_stat.st_uid, file_stat.st_gid)
    names = os.listxattr(source)
    # The target may have inherited an ACL, or have attributes from an earlier round.
    for name in set(os.listxattr(target)) - {*names, "security.selinux"}:
        with _ignoring_missing_attribute():
            os.removexattr(target, name)
    for name in names:
        with _ignoring_missing_attribute():
            os.setxattr(target, name, os.getxattr(source, name))
    if not stat.S_ISLNK(file_stat.st_mode):
        os.chmod(target, stat.S_IMODE(file_stat.st_mode))
    os.utime(target, ns=(file_stat.st_atime_ns, file_stat.st_mtime_ns))


@contextlib.contextmanager
def _ignoring_missing_attribute() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.EOPNOTSUPP):
            raise
