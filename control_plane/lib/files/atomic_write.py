"""Writes state files so that a crash or power cut leaves either the old or the new contents.

The order is always: temporary file in the same directory, fsync, rename, fsync of the directory. Without the
first fsync the file can be empty after a power cut; without the second the rename can be lost.

Every function blocks until the disk has the data, and raises OSError. Imports only the standard library.

Source: rename(2), fsync(2).
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from typing import BinaryIO

_SUFFIX = ".tmp"
_NAME_PREFIX_LENGTH = 50
"""Characters of a file's name that its temporary name repeats, which keeps that within NAME_MAX."""

StrPath = str | os.PathLike[str]


def write(path: StrPath, data: bytes, *, mode: int = 0o600, owner: tuple[int, int] | None = None) -> None:
    """Replaces ``path`` with ``data``. ``mode`` does not depend on the umask; ``owner`` is (uid, gid).

    A symlink at ``path`` is replaced, not followed.
    """
    with open_for_writing(path, mode=mode, owner=owner) as file:
        file.write(data)


@contextlib.contextmanager
def open_for_writing(
    path: StrPath, *, mode: int = 0o600, owner: tuple[int, int] | None = None
) -> Iterator[BinaryIO]:
    """Like ``write``, for streamed contents. If the block raises, ``path`` is left unchanged."""
    temp_path = _temporary_path(path)
    try:
        descriptor = os.open(temp_path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
    except OSError as error:
        raise OSError(error.errno, error.strerror, os.fspath(path)) from error
    try:
        with open(descriptor, "wb") as file:
            yield file
            file.flush()
            if owner is not None:
                os.fchown(descriptor, *owner)
            os.fchmod(descriptor, mode)
            os.fsync(descriptor)
        os.replace(temp_path, path)
    except BaseException:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temp_path)
        raise
    sync(os.path.dirname(path) or ".")


def _temporary_path(path: StrPath) -> str:
    """Returns an unpredictable path next to ``path``. Importing ``tempfile`` costs a service 0.4 MiB."""
    directory, name = os.path.split(os.fspath(path))
    return os.path.join(directory, f".{name[:_NAME_PREFIX_LENGTH]}.{os.urandom(8).hex()}{_SUFFIX}")


def replace(source: StrPath, path: StrPath) -> None:
    """Durably renames a finished file, for callers that validate it first or let a program write it."""
    sync(source)
    os.replace(source, path)
    sync(os.path.dirname(path) or ".")


def symlink(target: StrPath, path: StrPath) -> None:
    """Durably points the symlink ``path`` at ``target``, which the caller has already synced."""
    temp_path = _temporary_path(path)
    os.symlink(target, temp_path)
    try:
        os.replace(temp_path, path)
    except BaseException:
        os.unlink(temp_path)
        raise
    sync(os.path.dirname(path) or ".")


def sync(path: StrPath) -> None:
    """Flushes a file's contents, or a directory's entries, to the disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def is_temporary_file(name: str) -> bool:
    """Whether a file name is that of a temporary file, which a crash can leave behind."""
    return name.startswith(".") and name.endswith(_SUFFIX)
