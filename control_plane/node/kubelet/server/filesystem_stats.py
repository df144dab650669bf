"""Reads the capacity, usage and I/O counters of the node's local filesystems, for /metrics/cadvisor.

Source: google/cadvisor metrics/prometheus.go (names, units); the kernel's admin-guide/iostats; proc(5).
"""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import PurePath
from typing import Final

import msgspec

from control_plane.node.kubelet import machine
from control_plane.node.kubelet.server.kernel_stats import Sample

#: Network filesystems are left out, because measuring one blocks while its server is unavailable.
_LOCAL_TYPES: Final = frozenset({"btrfs", "ext2", "ext3", "ext4", "f2fs", "xfs", "zfs"})
#: The kubelet mounts volumes below these directories. They have metrics of their own.
_VOLUME_DIRECTORIES: Final = re.compile(r"/pods/[^/]+/volume|/plugins/kubernetes\.io/")
_ESCAPE: Final = re.compile(r"\\([0-7]{3})")
#: The counters of /proc/diskstats in order, each with the number of its units in the metric's unit.
_DISK_COUNTERS: Final = (
    ("reads_total", 1),
    ("reads_merged_total", 1),
    ("sector_reads_total", 1),
    ("read_seconds_total", 1000),
    ("writes_total", 1),
    ("writes_merged_total", 1),
    ("sector_writes_total", 1),
    ("write_seconds_total", 1000),
    ("io_current", 1),
    ("io_time_seconds_total", 1000),
    ("io_time_weighted_seconds_total", 1000),
)


class Mount(msgspec.Struct, frozen=True):
    """A mounted filesystem. ``number`` is its device's, such as ``8:1``."""

    device: str
    number: str
    path: str
    type: str


def parse_mountinfo(mountinfo: str) -> list[Mount]:
    """Parses /proc/self/mountinfo."""
    parsed_mounts = []
    for line in filter(None, mountinfo.split("\n")):
        mount, _, filesystem = line.partition(" - ")
        fields, (fs_type, source, *_) = mount.split(" "), filesystem.split(" ")
        parsed_mounts.append(Mount(_unescape(source), fields[2], _unescape(fields[4]), fs_type))
    return parsed_mounts


def read_mounts() -> list[Mount]:
    with open("/proc/self/mountinfo", encoding="utf-8", errors="replace", newline="\n") as table:
        return parse_mountinfo(table.read())


def _unescape(text: str) -> str:
    return _ESCAPE.sub(lambda match: chr(int(match[1], 8)), text)


def device_for_path(path: str, mounted: Sequence[Mount]) -> str:
    """The device that holds ``path``. Of several mounts on one directory, the last is visible."""
    resolved_path = PurePath(os.path.realpath(path))
    parents = [mount for mount in reversed(mounted) if resolved_path.is_relative_to(mount.path)]
    return max(parents, key=lambda mount: len(mount.path)).device if parents else ""


def node_samples(mounted: Sequence[Mount], diskstats: str) -> Iterator[Sample]:
    """Yields the metrics of each local filesystem once, however often it is mounted."""
    counters = {f"{row[0]}:{row[1]}": row[3:] for row in map(str.split, diskstats.splitlines())}
    reported_devices: set[str] = set()
    for mount in mounted:
        if (
            mount.type not in _LOCAL_TYPES
            or mount.device in reported_devices
            or _VOLUME_DIRECTORIES.search(mount.path)
        ):
            continue
        try:
            disk = machine.disk(mount.path)
        except OSError:  # It has been unmounted since.
            continue
        reported_devices.add(mount.device)
        labels: Mapping[str, str] = {"device": mount.device}
        yield "fs_limit_bytes", labels, disk.capacity
        yield "fs_usage_bytes", labels, disk.used
        yield "fs_inodes_total", labels, disk.inodes
        yield "fs_inodes_free", labels, disk.inodes_free
        for (name, units), value in zip(_DISK_COUNTERS, counters.get(mount.number, ()), strict=False):
            yield f"fs_{name}", labels, int(value) / units
