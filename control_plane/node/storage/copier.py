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

_FICLONE: Final = 0x40049409
_REFLINK_UNSUPPORTED_ERRORS: Final = frozenset(
    {errno.EOPNOTSUPP, errno.EXDEV, errno.EINVAL, errno.ENOTTY, errno.ENOSYS}
)
_VANISHED: Final = frozenset({errno.ENOENT, errno.ELOOP, errno.ENOTDIR, errno.ENXIO})
_READ: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC | os.O_NONBLOCK
_DIRECTORY_FLAGS: Final = _READ | os.O_DIRECTORY
_CHUNK_SIZE: Final = 1 << 26
_BLOCK: Final = 512


class _DirectoryFrame(NamedTuple):
    """A directory being copied. ``names`` are its remaining entries, and ``path`` is relative to TO."""

    source: int
    target: int
    names: list[str]
    path: str


class Copier:
    """Copies a tree, counting the bytes ``used_bytes`` against the limit ``max_bytes``."""

    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self.used_bytes = 0
        self._hard_link_paths: dict[tuple[int, int], str] = {}

    def copy_tree(self, source: str, target: str) -> None:
        """Copies the contents of ``source`` into the existing directory ``target``.

        Raises: OSError.
        """
        root_fd = os.open(target, _DIRECTORY_FLAGS)
        levels = [self._enter_directory(os.open(source, _DIRECTORY_FLAGS), os.dup(root_fd), "")]
        while levels:
            level = levels[-1]
            if level.names:
                child = self._copy_entry(level, level.names.pop(), root_fd)
                if child is not None:
                    levels.append(child)
                continue
            _copy_metadata(level.source, level.target)
            os.close(level.source)
            os.close(level.target)
            levels.pop()
        os.close(root_fd)

    def _enter_directory(self, source: int, target: int, path: str) -> _DirectoryFrame:
        self.used_bytes += os.fstat(source).st_blocks * _BLOCK
        return _DirectoryFrame(source, target, os.listdir(source), path)

    def _copy_entry(self, level: _DirectoryFrame, name: str, root_fd: int) -> _DirectoryFrame | None:
        """Copies one entry. A directory is created and returned for the caller to descend into."""
        path = os.path.join(level.path, name)
        try:
            file_stat = os.stat(name, dir_fd=level.source, follow_symlinks=False)
            if stat.S_ISDIR(file_stat.st_mode):
                source = os.open(name, _DIRECTORY_FLAGS, dir_fd=level.source)
                os.mkdir(name, 0o700, dir_fd=level.target)
                return self._enter_directory(
                    source, os.open(name, _DIRECTORY_FLAGS, dir_fd=level.target), path
                )
            if stat.S_ISREG(file_stat.st_mode):
                self._copy_file(level, name, path, root_fd)
            elif stat.S_ISLNK(file_stat.st_mode):
                os.symlink(os.readlink(name, dir_fd=level.source), name, dir_fd=level.target)
                _copy_owner_and_times(file_stat, name, level.target)
            else:
                os.mknod(name, file_stat.st_mode, file_stat.st_rdev, dir_fd=level.target)
                _copy_owner_and_times(file_stat, name, level.target)
        except OSError as error:
            if error.errno not in _VANISHED:
                raise
        return None

    def _copy_file(self, level: _DirectoryFrame, name: str, path: str, root_fd: int) -> None:
        source = _open_regular_file(name, level.source)
        if source is None:
            return
        try:
            file_stat = os.fstat(source)
            key = (file_stat.st_dev, file_stat.st_ino)
            if file_stat.st_nlink > 1 and key in self._hard_link_paths:
                os.link(self._hard_link_paths[key], name, src_dir_fd=root_fd, dst_dir_fd=level.target)
                return
            if self.used_bytes + file_stat.st_blocks * _BLOCK > self.max_bytes:
                raise OSError(errno.ENOSPC, f"the files exceed the {self.max_bytes} bytes that are available")
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
            target = os.open(name, flags, 0o600, dir_fd=level.target)
            try:
                _copy_data(source, target, file_stat.st_size)
                _copy_metadata(source, target)
                self.used_bytes += os.fstat(target).st_blocks * _BLOCK
            finally:
                os.close(target)
            if file_stat.st_nlink > 1 and len(os.fsencode(path)) < os.pathconf("/", "PC_PATH_MAX"):
                self._hard_link_paths[key] = path
        finally:
            os.close(source)


def _open_regular_file(name: str, parent: int) -> int | None:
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
        fcntl.ioctl(target, _FICLONE, source)
        return
    except OSError as error:
        if error.errno not in _REFLINK_UNSUPPORTED_ERRORS:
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
            copied_bytes = os.sendfile(target, source, None, min(end - position, _CHUNK_SIZE))
            if not copied_bytes:
                return  # The file was truncated meanwhile.
            position += copied_bytes


def _copy_metadata(source: int, target: int) -> None:
    """Copies owner, xattrs and ACLs, mode and times, in an order in which none resets another."""
    file_stat = os.fstat(source)
    os.chown(target, file_stat.st_uid, file_stat.st_gid)
    for name in os.listxattr(source):
        try:
            os.setxattr(target, name, os.getxattr(source, name))
        except OSError as error:
            if error.errno not in (errno.ENODATA, errno.EOPNOTSUPP):
                raise
    os.chmod(target, stat.S_IMODE(file_stat.st_mode))
    os.utime(target, ns=(file_stat.st_atime_ns, file_stat.st_mtime_ns))


def _copy_owner_and_times(file_stat: os.stat_result, name: str, directory: int) -> None:
    os.chown(name, file_stat.st_uid, file_stat.st_gid, dir_fd=directory, follow_symlinks=False)
    os.utime(name, ns=(file_stat.st_atime_ns, file_stat.st_mtime_ns), dir_fd=directory, follow_symlinks=False)


def main() -> None:
    source, target, max_bytes = sys.argv[1:]
    # Each directory level needs two descriptors.
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    copier = Copier(int(max_bytes))
    try:
        copier.copy_tree(source, target)
        directory = os.open(target, _DIRECTORY_FLAGS)
        if ctypes.CDLL(None, use_errno=True).syncfs(directory) != 0:
            errno_value = ctypes.get_errno()
            raise OSError(errno_value, os.strerror(errno_value), target)
    except OSError as error:
        # File names in a volume are private, so the error omits them.
        sys.exit(f"{error.strerror}")
    print(copier.used_bytes)


if __name__ == "__main__":
    main()
