"""Copies a directory tree in a separate process: ``copier FROM TO MOST``.

It prints the bytes used on disk and fails if they exceed MOST. Untrusted pods may write to FROM meanwhile, so
every step is relative to an open directory and never follows symlinks. Otherwise a pod could swap a directory
for a symlink and get a copy of the node's files. Files that disappear are skipped. Reflinks are used where
possible.

Source: ioctl_ficlone(2), lseek(2) (SEEK_DATA), path_resolution(7).
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import resource
import stat
import sys
from typing import Final, NamedTuple

_SHARE: Final = 0x40049409
_CANNOT_SHARE: Final = frozenset({errno.EOPNOTSUPP, errno.EXDEV, errno.EINVAL, errno.ENOTTY, errno.ENOSYS})
_VANISHED: Final = frozenset({errno.ENOENT, errno.ELOOP, errno.ENOTDIR, errno.ENXIO})
_READ: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC | os.O_NONBLOCK
_DIRECTORY_FLAGS: Final = _READ | os.O_DIRECTORY
_CHUNK_SIZE: Final = 1 << 26
_BLOCK: Final = 512


class _Level(NamedTuple):
    """A directory being copied. ``names`` are its remaining entries, and ``path`` is relative to TO."""

    source: int
    target: int
    names: list[str]
    path: str


class Copier:
    """Copies a tree, counting the bytes ``used`` against the limit ``most``."""

    def __init__(self, most: int) -> None:
        self.most = most
        self.used = 0
        self._linked: dict[tuple[int, int], str] = {}

    def copy(self, source: str, target: str) -> None:
        """Copies the contents of ``source`` into the existing directory ``target``.

        Raises: OSError.
        """
        top = os.open(target, _DIRECTORY_FLAGS)
        levels = [self._level(os.open(source, _DIRECTORY_FLAGS), os.dup(top), "")]
        while levels:
            level = levels[-1]
            if level.names:
                below = self._copy(level, level.names.pop(), top)
                if below is not None:
                    levels.append(below)
                continue
            _copy_metadata(level.source, level.target)
            os.close(level.source)
            os.close(level.target)
            levels.pop()
        os.close(top)

    def _level(self, source: int, target: int, path: str) -> _Level:
        self.used += os.fstat(source).st_blocks * _BLOCK
        return _Level(source, target, os.listdir(source), path)

    def _copy(self, level: _Level, name: str, top: int) -> _Level | None:
        """Copies one entry. A directory is created and returned for the caller to descend into."""
        path = os.path.join(level.path, name)
        try:
            found = os.stat(name, dir_fd=level.source, follow_symlinks=False)
            if stat.S_ISDIR(found.st_mode):
                source = os.open(name, _DIRECTORY_FLAGS, dir_fd=level.source)
                os.mkdir(name, 0o700, dir_fd=level.target)
                return self._level(source, os.open(name, _DIRECTORY_FLAGS, dir_fd=level.target), path)
            if stat.S_ISREG(found.st_mode):
                self._file(level, name, path, top)
            elif stat.S_ISLNK(found.st_mode):
                os.symlink(os.readlink(name, dir_fd=level.source), name, dir_fd=level.target)
                _copy_times(found, name, level.target)
            else:
                os.mknod(name, found.st_mode, found.st_rdev, dir_fd=level.target)
                _copy_times(found, name, level.target)
        except OSError as error:
            if error.errno not in _VANISHED:
                raise
        return None

    def _file(self, level: _Level, name: str, path: str, top: int) -> None:
        source = _open_regular(name, level.source)
        if source is None:
            return
        try:
            found = os.fstat(source)
            key = (found.st_dev, found.st_ino)
            if found.st_nlink > 1 and key in self._linked:
                os.link(self._linked[key], name, src_dir_fd=top, dst_dir_fd=level.target)
                return
            if self.used + found.st_blocks * _BLOCK > self.most:
                raise OSError(errno.ENOSPC, f"the files exceed the {self.most} bytes that are available")
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
            target = os.open(name, flags, 0o600, dir_fd=level.target)
            try:
                _copy_data(source, target, found.st_size)
                _copy_metadata(source, target)
                self.used += os.fstat(target).st_blocks * _BLOCK
            finally:
                os.close(target)
            if found.st_nlink > 1 and len(os.fsencode(path)) < os.pathconf("/", "PC_PATH_MAX"):
                self._linked[key] = path
        finally:
            os.close(source)


def _open_regular(name: str, parent: int) -> int | None:
    """Opens a file only if it is still regular, because opening a device can have side effects."""
    handle = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=parent)
    try:
        if not stat.S_ISREG(os.fstat(handle).st_mode):
            return None
        return os.open(f"/proc/self/fd/{handle}", _READ & ~os.O_NOFOLLOW)
    finally:
        os.close(handle)


def _copy_data(source: int, target: int, size: int) -> None:
    """Copies a file's data, by reflink if possible, and preserves holes."""
    try:
        fcntl.ioctl(target, _SHARE, source)
        return
    except OSError as error:
        if error.errno not in _CANNOT_SHARE:
            raise
    os.truncate(target, size)
    position = 0
    while position < size:
        try:
            position = os.lseek(source, position, os.SEEK_DATA)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            return  # Nothing but a hole is left.
        end = min(os.lseek(source, position, os.SEEK_HOLE), size)
        os.lseek(source, position, os.SEEK_SET)
        os.lseek(target, position, os.SEEK_SET)
        while position < end:
            copied = os.sendfile(target, source, None, min(end - position, _CHUNK_SIZE))
            if not copied:
                return  # The file was truncated meanwhile.
            position += copied


def _copy_metadata(source: int, target: int) -> None:
    """Copies owner, xattrs and ACLs, mode and times, in an order in which none resets another."""
    found = os.fstat(source)
    os.chown(target, found.st_uid, found.st_gid)
    for name in os.listxattr(source):
        try:
            os.setxattr(target, name, os.getxattr(source, name))
        except OSError as error:
            if error.errno not in (errno.ENODATA, errno.EOPNOTSUPP):
                raise
    os.chmod(target, stat.S_IMODE(found.st_mode))
    os.utime(target, ns=(found.st_atime_ns, found.st_mtime_ns))


def _copy_times(found: os.stat_result, name: str, folder: int) -> None:
    os.chown(name, found.st_uid, found.st_gid, dir_fd=folder, follow_symlinks=False)
    os.utime(name, ns=(found.st_atime_ns, found.st_mtime_ns), dir_fd=folder, follow_symlinks=False)


def main() -> None:
    source, target, room = sys.argv[1:]
    # Each directory level needs two descriptors.
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    copier = Copier(int(room))
    try:
        copier.copy(source, target)
        folder = os.open(target, _DIRECTORY_FLAGS)
        if ctypes.CDLL(None, use_errno=True).syncfs(folder) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number), target)
    except OSError as error:
        # File names in a volume are private, so the error omits them.
        sys.exit(f"{error.strerror}")
    print(copier.used)


if __name__ == "__main__":
    main()
