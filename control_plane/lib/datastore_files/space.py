"""Keeps backups from filling a disk, which is usually the datastore's too."""

import logging
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Final

log = logging.getLogger(__name__)

RESERVED_SHARE: Final = 0.15
"""Backups leave this share of a disk free, which is the kubelet's highest default eviction threshold."""
MAX_RESERVED_BYTES: Final = 4 << 30


class NoSpace(Exception):
    """A backup would cut into the reserve."""

    def __init__(self, directory: Path) -> None:
        usage = shutil.disk_usage(directory)
        super().__init__(
            f"it does not fit into {directory}, which has {usage.free >> 20} MiB free and must keep "
            f"{reserve(usage.total) >> 20} MiB; free some space, or set backup.target to another disk or S3"
        )


def reserve(total_bytes: int) -> int:
    """Returns the bytes that must stay free on a disk."""
    return min(int(total_bytes * RESERVED_SHARE), MAX_RESERVED_BYTES)


def available_bytes(directory: Path) -> int:
    """Returns how much may be written to a directory. It is negative if the reserve is in use."""
    usage = shutil.disk_usage(directory)
    return usage.free - reserve(usage.total)


def make_space(directory: Path, size: int, expendable: Sequence[str]) -> None:
    """Makes space for a backup of ``size`` bytes by deleting the first of the files ``expendable``.

    It aims at twice the size, so that the next snapshot fits if the datastore has grown.

    Raises: NoSpace, before it deletes anything.
    """
    sizes = {name: (directory / name).stat().st_size for name in expendable}
    available = available_bytes(directory)
    if available + sum(sizes.values()) < size:
        raise NoSpace(directory)
    for name, freed in sizes.items():
        if available >= 2 * size:
            return
        (directory / name).unlink()
        available += freed
        log.warning("removed %s early, because the disk is nearly full", name)
