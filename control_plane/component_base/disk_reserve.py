"""How much a service may write to a disk without making this machine's kubelet evict pods."""

import contextlib
import functools
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import yaml

from control_plane.api import quantity, yaml_merges
from control_plane.component_base import kubelet_configuration

KUBELET_CONFIG: Final = "/var/lib/kubelet/config.yaml"
_IMAGE_DIRECTORIES: Final = ("/var/lib/containerd", "/var/lib/docker")
_DISK_SIGNALS: Final = ("nodefs", "imagefs", "containerfs")
_MARGIN_PERCENT: Final = 2
_MAX_MARGIN_BYTES: Final = 5 << 30
"""The margin is for what pods write, and for what a copy writes between two checks."""


def free_bytes(path: str, kubelet_config: str = KUBELET_CONFIG) -> int:
    """Returns the free bytes above the highest eviction threshold and a margin, or 0 if inodes are short.

    On a disk that no kubelet watches, only the margin is left free.

    Raises: OSError.
    """
    if are_inodes_short(path, kubelet_config):
        return 0
    disk = os.statvfs(path)
    size = disk.f_blocks * disk.f_frsize
    margin = min(size * _MARGIN_PERCENT // 100, _MAX_MARGIN_BYTES)
    threshold = _highest_threshold(disk, kubelet_config, "available", size)
    return max(0, disk.f_bavail * disk.f_frsize - threshold - margin)


def are_inodes_short(path: str, kubelet_config: str = KUBELET_CONFIG) -> bool:
    """Raises: OSError."""
    disk = os.statvfs(path)
    threshold = _highest_threshold(disk, kubelet_config, "inodesFree", disk.f_files)
    return bool(disk.f_files) and disk.f_favail < threshold + disk.f_files // 100


def _highest_threshold(disk: os.statvfs_result, kubelet_config: str, resource: str, total: int) -> int:
    is_watched = _is_watched(disk.f_blocks * disk.f_frsize, kubelet_config)
    thresholds = _thresholds(kubelet_config) if is_watched else ()
    signals = [f"{signal}.{resource}" for signal in _DISK_SIGNALS]
    return max((_amount(text, total) for signal, text in thresholds if signal in signals), default=0)


def _is_watched(size: int, kubelet_config: str) -> bool:
    """Sizes are compared, because the subvolumes of one btrfs have different device numbers."""
    try:
        os.stat(kubelet_config)
    except FileNotFoundError:
        return False  # The machine has no kubelet.
    except PermissionError:
        return True
    return size in _sizes(os.path.dirname(kubelet_config), *_IMAGE_DIRECTORIES)


def _sizes(*paths: str) -> Iterator[int]:
    for path in paths:
        with contextlib.suppress(FileNotFoundError):
            disk = os.statvfs(path)
            yield disk.f_blocks * disk.f_frsize


def _thresholds(kubelet_config: str) -> tuple[tuple[str, str], ...]:
    """Without a readable configuration, the kubelet's defaults are assumed."""
    try:
        return _parse(Path(kubelet_config).read_text())
    except OSError, ValueError, AttributeError, yaml.YAMLError:
        return _parse("{}")


@functools.lru_cache(maxsize=1)
def _parse(text: str) -> tuple[tuple[str, str], ...]:
    """The other fields are not validated, because the file may be for upstream's kubelet."""
    document, defaults = (
        yaml_merges.safe_load(text),
        kubelet_configuration.KubeletConfiguration().eviction_hard,
    )
    hard = document.get("evictionHard") or defaults
    if document.get("mergeDefaultEvictionSettings"):
        hard = defaults | hard
    return (*hard.items(), *(document.get("evictionSoft") or {}).items())


def _amount(threshold: str, total: int) -> int:
    if threshold == "100%":  # This turns a signal off.
        return 0
    return int(total * float(threshold[:-1]) / 100) if threshold.endswith("%") else quantity.value(threshold)
