"""Opens paths in places where a pod can write.

A pod can replace any name there, at any moment, with a symlink to a host file, a FIFO that blocks its reader,
or a device node whose mere opening has effects. So names are resolved once, with O_PATH and O_NOFOLLOW, and
everything else is done through the descriptor.

Source: open(2) (O_PATH), kubernetes pkg/volume/util/subpath/subpath_linux.go (doSafeOpen, doSafeMakeDir).
"""

import contextlib
import errno
import os
import stat
from collections.abc import Iterator
from typing import BinaryIO, Final

from control_plane.node.kubelet import limits

_HANDLE: Final = os.O_PATH | os.O_NOFOLLOW


def descriptor_path(handle: int) -> str:
    """A path to exactly this file, for system calls that do not accept an O_PATH descriptor."""
    return f"/proc/self/fd/{handle}"


def check_path_size(path: str) -> None:
    """Raises OSError if a relative path is too long or too deep. Resolving it would take quadratic time."""
    if len(path) > limits.PATH_LENGTH or path.count("/") >= limits.PATH_DEPTH:
        text = f"the path has more than {limits.PATH_LENGTH} characters or {limits.PATH_DEPTH} levels"
        raise OSError(errno.ENAMETOOLONG, text, f"{path[:64]}...")


@contextlib.contextmanager
def open_no_follow(name: str, parent: int | None = None) -> Iterator[int]:
    """An O_PATH descriptor of ``name`` itself, even if that is a symlink. Raises OSError."""
    handle = os.open(name, _HANDLE, dir_fd=parent)
    try:
        yield handle
    finally:
        os.close(handle)


@contextlib.contextmanager
def open_beneath(root: str, path: str, *, create: bool = False) -> Iterator[int]:
    """An O_PATH descriptor of ``path`` in the volume ``root``. Symlinks may not lead out of the volume.

    ``create``: missing directories are created with the mode of ``root``. Raises OSError.
    """
    check_path_size(path)
    root = os.path.realpath(root)
    try:
        real_path = os.path.realpath(os.path.join(root, path))
    except RecursionError as error:
        raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path) from error
    if os.path.commonpath((root, real_path)) != root:
        raise OSError(errno.EXDEV, "the path leads out of the volume", path)
    current_fd = os.open(root, _HANDLE)
    try:
        mode = stat.S_IMODE(os.fstat(current_fd).st_mode) | stat.S_IXUSR if create else None
        for component in filter(None, real_path.removeprefix(root).split("/")):
            parent, current_fd = current_fd, _open_component(current_fd, component, mode)
            os.close(parent)
            if stat.S_ISLNK(os.fstat(current_fd).st_mode):
                raise OSError(errno.ELOOP, "the path changed into a symlink", path)
        yield current_fd
    finally:
        os.close(current_fd)


def _open_component(parent: int, name: str, mode: int | None) -> int:
    try:
        return os.open(name, _HANDLE, dir_fd=parent)
    except FileNotFoundError:
        if mode is None:
            raise
    try:
        os.mkdir(name, 0o750, dir_fd=parent)
    except FileExistsError:
        return os.open(name, _HANDLE, dir_fd=parent)
    created_fd = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
    try:
        os.fchmod(created_fd, mode)
    except OSError:
        os.close(created_fd)
        raise
    return created_fd


def open_regular_file(handle: int, *, write: bool = False) -> BinaryIO:
    """Opens the file behind ``handle``. Raises OSError unless it is a regular file."""
    if not stat.S_ISREG(os.fstat(handle).st_mode):
        raise OSError(errno.EINVAL, "not a regular file")
    # Without O_NONBLOCK a lease (fcntl(2)) that the pod holds would block the open for 45 seconds.
    descriptor = os.open(descriptor_path(handle), (os.O_RDWR if write else os.O_RDONLY) | os.O_NONBLOCK)
    return open(descriptor, "r+b") if write else open(descriptor, "rb")
