"""Where the volumes' files are in the backup target, and how much of this machine's disk they may take."""

import errno
import os
import shutil
from typing import Final

from control_plane.component_base import disk_reserve
from control_plane.lib import backup_target

SUBDIRECTORY: Final = "volumes"
MAX_RESERVED_BYTES: Final = 20 << 30
"""A directory target keeps a tenth of its disk free, up to this, for the datastore. Pods may need more."""
_MAX_BORROWED_BYTES: Final = 1 << 30
"""What a prune may take of the reserve."""
_MAX_RESERVED_SCRATCH_BYTES: Final = 1 << 30


def create(target: str, store: dict[str, object]) -> backup_target.Target:
    """Returns the volumes' part of ``backup.target``. See ``backup_target.create``."""
    return backup_target.create(f"{target.rstrip('/')}/{SUBDIRECTORY}", store)


def file_name(volume: str, kind: str, file_id: str) -> str:
    """Returns where one of restic's files is stored."""
    return "/".join(filter(None, (volume, kind, file_id[:2] if kind == "data" else "", file_id)))


def check_free_space(target: backup_target.Target, size: int) -> None:
    """Raises OSError if ``size`` more bytes of a file would take the reserve of this machine's disk.

    Object storage says so itself when it is full, but each upload passes through a temporary file.
    """
    directory = str(target.staging_directory)
    _check_reserve(directory, size, MAX_RESERVED_BYTES if target.is_local else _MAX_RESERVED_SCRATCH_BYTES)
    if target.is_local and disk_reserve.free_bytes(directory) < max(size, 1):
        raise OSError(errno.ENOSPC, f"the disk of {directory} is nearly full")


def prune_budget(target: backup_target.Target) -> int:
    """Returns how many bytes a prune may write."""
    return spare_bytes(str(target.staging_directory)) if target.is_local else 1 << 50


def free_bytes(directory: str) -> int:
    return shutil.disk_usage(directory).free


def spare_bytes(directory: str) -> int:
    """Returns what a prune may use of a disk. It has to work once uploads have stopped at the reserve."""
    disk = shutil.disk_usage(directory)
    unreserved = min(
        disk.free - min(disk.total // 10, MAX_RESERVED_BYTES), disk_reserve.free_bytes(directory)
    )
    return max(unreserved, min(disk.free // 4, disk.total // 100, _MAX_BORROWED_BYTES))


def _check_reserve(directory: str, size: int, max_reserved_bytes: int) -> None:
    disk = os.statvfs(directory)
    reserved_bytes = min(disk.f_blocks * disk.f_frsize // 10, max_reserved_bytes)
    if disk.f_bavail * disk.f_frsize - size < reserved_bytes or disk.f_favail < disk.f_files // 20:
        raise OSError(errno.ENOSPC, f"the disk of {directory} is nearly full")
