"""Project quotas of XFS and ext4: how large a folder may become.

A folder carries the project's number itself, with all that is made in it, so nothing has to be written down
elsewhere. On such a folder statvfs(3) tells the project's limit as the size of the file system.

Source: ioctl_fsgetxattr(2), quotactl(2), linux/dqblk_xfs.h.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import itertools
import os
import struct
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_GET_ATTRIBUTES: Final = 0x801C581F
_SET_ATTRIBUTES: Final = 0x401C5820
_ATTRIBUTES: Final = struct.Struct("<5I8s")
"""xflags, extent size, extents, project, extent size for copies, padding."""
_INHERITED: Final = 0x200
_QUOTACTL_FD: Final = 443
_PROJECT: Final = 2
_STATE: Final = 0x5805
_GET: Final = 0x800007
_SET: Final = 0x800008
_QUOTA: Final = struct.Struct("<8QI4x")
"""Hard and soft limit in KiB, bytes used, the same of files, two times, which of them count."""
_SIZE_LIMITS: Final = 1
_PROJECTS_ENFORCED: Final = 1 << 5
_BLOCK: Final = 1024
#: Where the kernel, its file system or a machine's walls have no such quotas.
_MISSING: Final = frozenset(
    {errno.ENOSYS, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL, errno.ESRCH, errno.EPERM, errno.EACCES}
)
_NUMBERS: Final = range(0x4B46_0000, 0x4B47_0000)
"""Projects of ours: container runtimes and kubelets count from one, or from 2**20."""

_libc = ctypes.CDLL(None, use_errno=True)


@contextmanager
def _opened(path: str) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _call(descriptor: int, command: int, project: int, data: ctypes.Array[ctypes.c_char]) -> None:
    """Raises: OSError."""
    if _libc.syscall(_QUOTACTL_FD, descriptor, command << 8 | _PROJECT, project, data) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"quotactl: {os.strerror(number)}")


def is_enforced(folder: str) -> bool:
    """Tell whether the folder's file system keeps projects within their limits. Raises: OSError."""
    data = ctypes.create_string_buffer(256)
    with _opened(folder) as descriptor:
        try:
            _call(descriptor, _STATE, 0, data)
        except OSError as error:
            if error.errno in _MISSING:
                return False
            raise
    flags: int = struct.unpack_from("<H", data, 2)[0]
    return bool(flags & _PROJECTS_ENFORCED)


def project_of(folder: str) -> int:
    """Return a folder's project, 0 where it has none of ours. Raises: OSError."""
    with _opened(folder) as descriptor:
        project = _attributes(descriptor)[3]
    return project if project in _NUMBERS else 0


def free_project(name: str, taken: set[int]) -> int:
    """Return one for a volume, by its name: XFS still counts what was just removed, so the number of the last
    one to go would be a bad choice. Raises: OSError when all are taken."""
    begin = zlib.crc32(name.encode()) % len(_NUMBERS)
    for number in itertools.chain(_NUMBERS[begin:], _NUMBERS[:begin]):
        if number not in taken:
            return number
    raise OSError(errno.ENOSPC, f"all {len(_NUMBERS)} project quota IDs are in use", name)


def _attributes(descriptor: int) -> list[int]:
    return list(_ATTRIBUTES.unpack(fcntl.ioctl(descriptor, _GET_ATTRIBUTES, bytes(_ATTRIBUTES.size))))


def limit(folder: str, project: int, size: int) -> None:
    """Let the folder, with all that will be in it, have ``size`` bytes. Raises: OSError."""
    data = ctypes.create_string_buffer(
        _QUOTA.pack(-(-size // _BLOCK), 0, 0, 0, 0, 0, 0, 0, _SIZE_LIMITS), _QUOTA.size
    )
    with _opened(folder) as descriptor:
        # The limit first: a folder that has its project has its size too.
        _call(descriptor, _SET, project, data)
        attributes = _attributes(descriptor)
        if attributes[3] != project or not attributes[0] & _INHERITED:
            attributes[0] |= _INHERITED
            attributes[3] = project
            fcntl.ioctl(descriptor, _SET_ATTRIBUTES, _ATTRIBUTES.pack(*attributes))


def forget(folder: str, project: int) -> None:
    """Take a project's limit away; ``folder`` is any of its file system. Raises: OSError."""
    data = ctypes.create_string_buffer(_QUOTA.pack(0, 0, 0, 0, 0, 0, 0, 0, _SIZE_LIMITS), _QUOTA.size)
    with _opened(folder) as descriptor:
        _call(descriptor, _SET, project, data)


def used(folder: str, project: int) -> int:
    """Return the bytes of a project. Raises: OSError."""
    data = ctypes.create_string_buffer(_QUOTA.size)
    with _opened(folder) as descriptor:
        try:
            _call(descriptor, _GET, project, data)
        except FileNotFoundError:  # XFS, of a project that nothing belongs to
            return 0
    return int(_QUOTA.unpack(data.raw)[2])
