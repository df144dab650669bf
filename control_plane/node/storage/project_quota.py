"""Limits directory sizes with XFS and ext4 project quotas.

The project ID is stored on the directory and inherited by its contents. ``project_ids`` records whose it is.
statvfs(3) on the directory reports the limit as the file system size.

Source: ioctl_fsgetxattr(2), quotactl(2), linux/dqblk_xfs.h.
"""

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
"""struct fsxattr: xflags, extent size, extents, project ID, copy-on-write extent size and padding."""
_PROJECT_INHERIT_FLAG: Final = 0x200
_QUOTACTL_FD: Final = 443
_PROJECT_QUOTA_TYPE: Final = 2
_GET_QUOTA_STATE: Final = 0x5805
_GET_QUOTA: Final = 0x800007
_SET_QUOTA: Final = 0x800008
_QUOTA: Final = struct.Struct("<8QI4x")
"""struct if_dqblk: hard and soft limit in KiB, bytes used, the same for inodes, two times, valid flags."""
_SIZE_LIMITS: Final = 1
_PROJECTS_ENFORCED: Final = 1 << 5
_BLOCK: Final = 1024
#: These errors mean that the kernel, file system or sandbox does not support project quotas.
_UNSUPPORTED_ERRNOS: Final = frozenset(
    {errno.ENOSYS, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL, errno.ESRCH, errno.EPERM, errno.EACCES}
)
_PROJECT_IDS: Final = range(0x4B46_0000, 0x4B47_0000)
"""Our project IDs. Container runtimes and kubelets count from 1 or 2**20."""

_libc = ctypes.CDLL(None, use_errno=True)


@contextmanager
def _open_directory(path: str) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _quotactl(descriptor: int, command: int, project: int, data: ctypes.Array[ctypes.c_char]) -> None:
    """Calls quotactl_fd(2) for a project.

    Raises: OSError.
    """
    if _libc.syscall(_QUOTACTL_FD, descriptor, command << 8 | _PROJECT_QUOTA_TYPE, project, data) != 0:
        errno_value = ctypes.get_errno()
        raise OSError(errno_value, f"quotactl: {os.strerror(errno_value)}")


def is_quota_enforced(directory: str) -> bool:
    """Whether the directory's file system enforces project quotas.

    Raises: OSError.
    """
    data = ctypes.create_string_buffer(256)
    with _open_directory(directory) as descriptor:
        try:
            _quotactl(descriptor, _GET_QUOTA_STATE, 0, data)
        except OSError as error:
            if error.errno in _UNSUPPORTED_ERRNOS:
                return False
            raise
    flags: int = struct.unpack_from("<H", data, 2)[0]
    return bool(flags & _PROJECTS_ENFORCED)


def project_id(directory: str) -> int:
    """Returns a directory's project ID, or 0 if it is not one of ours.

    Raises: OSError.
    """
    with _open_directory(directory) as descriptor:
        project = _read_fs_attributes(descriptor)[3]
    return project if project in _PROJECT_IDS else 0


def unused_project_id(name: str, in_use: set[int]) -> int:
    """Picks a free project ID from a hash of the volume name.

    This avoids reusing the last freed ID, for which XFS may still count deleted files.

    Raises: OSError when all are taken.
    """
    start_index = zlib.crc32(name.encode()) % len(_PROJECT_IDS)
    for project_id in itertools.chain(_PROJECT_IDS[start_index:], _PROJECT_IDS[:start_index]):
        if project_id not in in_use:
            return project_id
    raise OSError(errno.ENOSPC, f"all {len(_PROJECT_IDS)} project quota IDs are in use", name)


def _read_fs_attributes(descriptor: int) -> list[int]:
    return list(_ATTRIBUTES.unpack(fcntl.ioctl(descriptor, _GET_ATTRIBUTES, bytes(_ATTRIBUTES.size))))


def set_limit(directory: str, project: int, size: int) -> None:
    """Limits a directory and its future contents to ``size`` bytes.

    Raises: OSError.
    """
    data = ctypes.create_string_buffer(
        _QUOTA.pack(-(-size // _BLOCK), 0, 0, 0, 0, 0, 0, 0, _SIZE_LIMITS), _QUOTA.size
    )
    with _open_directory(directory) as descriptor:
        # Set the limit first, so that a directory with a project ID always has one.
        _quotactl(descriptor, _SET_QUOTA, project, data)
        attributes = _read_fs_attributes(descriptor)
        if attributes[3] != project or not attributes[0] & _PROJECT_INHERIT_FLAG:
            attributes[0] |= _PROJECT_INHERIT_FLAG
            attributes[3] = project
            fcntl.ioctl(descriptor, _SET_ATTRIBUTES, _ATTRIBUTES.pack(*attributes))


def remove_limit(directory: str, project: int) -> None:
    """Removes a project's limit. ``directory`` is any directory on the file system.

    Raises: OSError.
    """
    data = ctypes.create_string_buffer(_QUOTA.pack(0, 0, 0, 0, 0, 0, 0, 0, _SIZE_LIMITS), _QUOTA.size)
    with _open_directory(directory) as descriptor:
        _quotactl(descriptor, _SET_QUOTA, project, data)


def used_bytes(directory: str, project: int) -> int:
    """Return the bytes of a project. Raises: OSError."""
    data = ctypes.create_string_buffer(_QUOTA.size)
    with _open_directory(directory) as descriptor:
        try:
            _quotactl(descriptor, _GET_QUOTA, project, data)
        except FileNotFoundError:  # XFS reports this for a project without files.
            return 0
    return int(_QUOTA.unpack(data.raw)[2])
