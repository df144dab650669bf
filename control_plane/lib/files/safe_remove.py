"""Removes and walks directory trees without following a symlink or crossing a mount point.

Every step goes from an open directory to a name in it, so a process that swaps a directory for a symlink
meanwhile gains nothing. Mounts are compared by mount ID, which also detects bind mounts on the same device.
The walk needs a constant number of descriptors and no recursion, however deep the tree is.

Symlinks in the directories *above* the given path are resolved as usual: the caller chose that path.

Linux only. Imports only the standard library, so it also runs as a script where nothing is installed:
``python3 safe_remove.py PATH...``.

Source: path_resolution(7), proc_pid_fdinfo(5) (mnt_id).
"""

from __future__ import annotations

import contextlib
import enum
import errno
import os
import stat
import sys
from collections.abc import Iterator
from typing import NamedTuple

_REPLACED_ENTRY_ERRNOS = (errno.ENOTDIR, errno.ELOOP)


class MountPointError(OSError):
    """The tree contains a mount point (``filename``), which was left untouched."""

    def __init__(self, path: str) -> None:
        super().__init__(errno.EBUSY, "refusing to remove a mount point; unmount it first", path)


class Kind(enum.Enum):
    """The type of an entry found during a walk."""

    DIRECTORY = enum.auto()
    MOUNT_POINT = enum.auto()
    """A directory on which something is mounted. The walk does not enter it."""
    OTHER = enum.auto()


class Entry(NamedTuple):
    """The entry ``name`` in the directory ``parent``. It is valid only until the walk continues."""

    parent: int
    name: str
    kind: Kind
    ancestors: list[str]

    @property
    def path(self) -> str:
        """For messages only: never open it."""
        return os.path.join(*self.ancestors, self.name)


class _Level(NamedTuple):
    """A directory being walked: its device and inode, and the (name, is a directory) pairs still to visit."""

    identity: tuple[int, int]
    pending: list[tuple[str, bool]]


def remove_tree(path: str | os.PathLike[str]) -> None:
    """Removes a file, a symlink (not its target) or a directory with its contents, if it exists.

    Raises:
        MountPointError: ``path`` is or contains a mount point. Everything outside the mounts is removed.
        OSError: something else could not be removed.
    """
    parent_path, name = os.path.split(os.fspath(path).rstrip("/"))
    if name in ("", ".", ".."):
        raise OSError(errno.EINVAL, "refusing to remove a path that does not end in a name", os.fspath(path))
    try:
        parent = os.open(parent_path or ".", os.O_PATH | os.O_DIRECTORY)
    except (FileNotFoundError, NotADirectoryError):
        return
    try:
        entry_kind, directory = _open_child(parent, name, _mount_id(parent), unlock=True)
        if directory is not None:
            _remove_all(_walk_from_descriptor(directory, os.path.join(parent_path, name), unlock=True))
        if entry_kind is not None:
            _remove_all(iter([Entry(parent, name, entry_kind, [parent_path])]))
    finally:
        os.close(parent)


def remove_contents(path: str | os.PathLike[str]) -> None:
    """Empties a directory, which may itself be a mount point but not a symlink. Raises as ``remove_tree``."""
    try:
        directory = _open_root_directory(path)
    except FileNotFoundError:
        return
    _remove_all(_walk_from_descriptor(directory, os.fspath(path), unlock=True))


def walk(path: str | os.PathLike[str]) -> Iterator[Entry]:
    """Yields everything below a directory, each directory after its contents.

    ``path`` may be a mount point but not a symlink. Raises OSError, also if a directory is moved while the
    walk is inside it.
    """
    yield from _walk_from_descriptor(_open_root_directory(path), os.fspath(path), unlock=False)


def _open_root_directory(path: str | os.PathLike[str]) -> int:
    # With a trailing slash the kernel would follow a symlink despite O_NOFOLLOW.
    return os.open(os.fspath(path).rstrip("/"), os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)


def _remove_all(entries: Iterator[Entry]) -> None:
    first_error: OSError | None = None
    for entry in entries:
        if entry.kind is Kind.MOUNT_POINT:
            first_error = first_error or MountPointError(entry.path)
            continue
        try:
            (os.rmdir if entry.kind is Kind.DIRECTORY else os.unlink)(entry.name, dir_fd=entry.parent)
        except FileNotFoundError:
            continue
        except OSError as error:
            if first_error is None and error.errno == errno.EBUSY:  # a bind-mounted file
                first_error = MountPointError(entry.path)
            first_error = first_error or OSError(error.errno, error.strerror, entry.path)
    if first_error is not None:
        raise first_error


def _walk_from_descriptor(current_fd: int, path: str, *, unlock: bool) -> Iterator[Entry]:
    """Takes ownership of the descriptor ``current_fd``."""
    try:
        mount, ancestors, levels = _mount_id(current_fd), [path], [_scan_directory(current_fd)]
        while levels[-1].pending or len(levels) > 1:
            if not levels[-1].pending:
                levels.pop()
                current_fd = _swap_descriptor(
                    current_fd, os.open("..", os.O_RDONLY | os.O_DIRECTORY, dir_fd=current_fd)
                )
                if _device_and_inode(current_fd) != levels[-1].identity or _mount_id(current_fd) != mount:
                    raise OSError(errno.EAGAIN, "the directory was moved meanwhile", os.path.join(*ancestors))
                yield Entry(current_fd, ancestors.pop(), Kind.DIRECTORY, ancestors)
                continue
            name, is_directory = levels[-1].pending.pop()
            entry_kind, child = (
                _open_child(current_fd, name, mount, unlock) if is_directory else (Kind.OTHER, None)
            )
            if child is not None:
                current_fd = _swap_descriptor(current_fd, child)
                ancestors.append(name)
                levels.append(_scan_directory(current_fd))
            elif entry_kind is not None:
                yield Entry(current_fd, name, entry_kind, ancestors)
    finally:
        os.close(current_fd)


def _swap_descriptor(old: int, new: int) -> int:
    os.close(old)
    return new


def _scan_directory(directory: int) -> _Level:
    with os.scandir(directory) as entries:
        pending_entries = [(entry.name, entry.is_dir(follow_symlinks=False)) for entry in entries]
    return _Level(_device_and_inode(directory), pending_entries)


def _device_and_inode(descriptor: int) -> tuple[int, int]:
    stat_result = os.fstat(descriptor)
    return stat_result.st_dev, stat_result.st_ino


def _open_child(parent: int, name: str, mount: int, unlock: bool) -> tuple[Kind | None, int | None]:
    """What ``name`` is now (None: gone), and its descriptor if it is a directory on the same mount."""
    try:
        handle = os.open(name, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
    except FileNotFoundError:
        return None, None
    except OSError as error:
        if error.errno in _REPLACED_ENTRY_ERRNOS:
            return Kind.OTHER, None
        raise
    try:
        if _mount_id(handle) != mount:
            return Kind.MOUNT_POINT, None
        if unlock and os.fstat(handle).st_mode & stat.S_IRWXU != stat.S_IRWXU:
            # If this fails, opening or removing reports the real problem.
            with contextlib.suppress(OSError):
                os.chmod(f"/proc/self/fd/{handle}", stat.S_IRWXU)
        return Kind.DIRECTORY, os.open(".", os.O_RDONLY | os.O_DIRECTORY, dir_fd=handle)
    except FileNotFoundError:
        return None, None
    finally:
        os.close(handle)


def _mount_id(descriptor: int) -> int:
    try:
        with open(f"/proc/self/fdinfo/{descriptor}", "rb", buffering=0) as info:
            return int(info.read().partition(b"mnt_id:")[2].split()[0])
    except (FileNotFoundError, IndexError) as error:
        raise OSError(errno.ENOSYS, "cannot detect mount points without /proc/self/fdinfo") from error


def main(paths: list[str]) -> int:
    """Removes each path and reports the failures. Returns the exit code."""
    code = 0
    for path in paths:
        try:
            remove_tree(path)
        except OSError as error:
            print(f"cannot remove {error.filename or path}: {error.strerror}", file=sys.stderr)
            code = 1
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
