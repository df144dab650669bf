"""Measures a directory that a pod controls."""

import contextlib
import logging
import os
import stat
from collections.abc import Callable

import msgspec

from control_plane.lib.files import safe_remove

log = logging.getLogger(__name__)


class DiskUsage(msgspec.Struct, frozen=True):
    """Disk usage in bytes and inodes."""

    size: int = 0
    inodes: int = 0


def directory_usage(path: str, is_cancelled: Callable[[], bool] = lambda: False) -> DiskUsage:
    """Disk usage of ``path``, without following symlinks or entering other mounts. Hard links count once."""
    size = inodes = 0
    seen_inodes: set[int] = set()
    try:
        root_stat = os.lstat(path)
        if stat.S_ISREG(root_stat.st_mode):
            return DiskUsage(root_stat.st_blocks * 512, 1)
        for entry in safe_remove.walk(path):
            if is_cancelled():
                break
            if entry.kind is safe_remove.Kind.MOUNT_POINT:
                continue
            with contextlib.suppress(FileNotFoundError):
                status = os.lstat(entry.name, dir_fd=entry.parent)
                if status.st_ino not in seen_inodes:
                    size, inodes = size + status.st_blocks * 512, inodes + 1
                if status.st_nlink > 1 and entry.kind is safe_remove.Kind.OTHER:
                    seen_inodes.add(status.st_ino)
    except FileNotFoundError:
        pass
    except OSError as error:
        log.info("the disk usage of %s is incomplete: %s", path, error)
    return DiskUsage(size, inodes)
