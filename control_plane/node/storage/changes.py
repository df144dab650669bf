"""Tells which of a volume's files and directories cannot have changed, without reading them.

A file's ctime alone does not prove that. It is coarse, and a write through mmap sets it only if the page is
clean. So a ctime counts only if it is older than a *cutoff*, after which the file system was synced. That
write-protects every mapped page, and any later change gives the file a ctime after the cutoff.

Source: mmap(2), inode(7), inotify(7).
"""

import contextlib
import ctypes
import mmap
import os
import stat
import struct
import tempfile
import time
from typing import Final

from control_plane.lib.files import safe_remove
from control_plane.node.kubelet.volumes.safe_open import descriptor_path

SETTLE_SECONDS: Final = 1.1
"""More than the coarsest resolution of a ctime, which is one second on ext4 with small inodes."""
_MAX_WATCHES: Final = 4096
"""Half of the lowest default of fs.inotify.max_user_watches, which the node's other services share."""
_IN_MOVE_SELF: Final = 0x800
_IN_ONESHOT: Final = 0x80000000
_EVENT: Final = struct.Struct("iIII")
_OVERFLOW: Final = -1
_AT_SYMLINK_NOFOLLOW: Final = 0x100
_ONLY_ATIME: Final = struct.pack("llll", 0, (1 << 30) - 1, 0, (1 << 30) - 2)
"""UTIME_NOW and UTIME_OMIT."""
_libc = ctypes.CDLL(None, use_errno=True)


def sync(directory: str) -> None:
    """Syncs the file system of a directory. Raises: OSError."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if _libc.syncfs(descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), directory)
    finally:
        os.close(descriptor)


def new_cutoff(directory: str) -> int:
    """Returns a cutoff in nanoseconds. It holds for whatever is read after this call. Raises: OSError."""
    cutoff = time.time_ns() - int(SETTLE_SECONDS * 1e9)
    sync(directory)
    return cutoff


def are_times_reliable(source: str, scratch: str) -> bool:
    """Tests whether the first write through mmap after a sync sets a file's times. On tmpfs it does not.

    Raises: OSError.
    """
    if os.stat(source).st_dev != os.stat(scratch).st_dev:
        return False
    with tempfile.NamedTemporaryFile(dir=scratch, buffering=0) as file:
        file.write(b"0")
        with mmap.mmap(file.fileno(), 1) as mapping:
            mapping[0] = 1
            sync(scratch)
            os.utime(file.fileno(), (0, 0))
            mapping[0] = 2
            return os.fstat(file.fileno()).st_mtime > 0


def touch_newer(directory: str, cutoff: int) -> bool:
    """Gives a new atime, and thereby a new ctime, to the files whose ctime proves nothing.

    restic trusts any ctime, so this makes it read them again. Returns whether that has worked for all.
    """
    try:
        for entry in safe_remove.walk(directory):
            with contextlib.suppress(FileNotFoundError):
                status = os.lstat(entry.name, dir_fd=entry.parent)
                if stat.S_ISREG(status.st_mode) and status.st_ctime_ns >= cutoff:
                    _touch(entry, status.st_ctime_ns)
    except OSError:  # A directory was moved meanwhile, or a file is immutable.
        return False
    return True


def _touch(entry: safe_remove.Entry, old_ctime: int) -> None:
    for seconds in (0, 0.02, SETTLE_SECONDS):  # The clock of the file system may not have advanced.
        time.sleep(seconds)
        if _libc.utimensat(entry.parent, os.fsencode(entry.name), _ONLY_ATIME, _AT_SYMLINK_NOFOLLOW):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        if os.lstat(entry.name, dir_fd=entry.parent).st_ctime_ns != old_ctime:
            return
    raise OSError("the file system does not keep a ctime")


class Renames:
    """Notices renamed directories, even if they get their old name back. Their files keep their times."""

    def __init__(self) -> None:
        self._queue = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        self._watch_by_inode: dict[int, int] = {}
        self._fired: set[int] = set()

    def close(self) -> None:
        if self._queue >= 0:
            os.close(self._queue)

    def watch(self, directory: int) -> None:
        if len(self._watch_by_inode) < _MAX_WATCHES:
            path = descriptor_path(directory).encode()
            watch = _libc.inotify_add_watch(self._queue, path, ctypes.c_uint32(_IN_MOVE_SELF | _IN_ONESHOT))
            if watch >= 0:
                self._watch_by_inode[os.fstat(directory).st_ino] = watch

    def rules_out(self, inode: int) -> bool:
        """Whether the directory was watched, and has not been renamed since."""
        if inode not in self._watch_by_inode:
            return False
        with contextlib.suppress(BlockingIOError):
            while events := os.read(self._queue, 4096):
                self._fired.update(event[0] for event in _EVENT.iter_unpack(events))
        return self._fired.isdisjoint((self._watch_by_inode[inode], _OVERFLOW))
