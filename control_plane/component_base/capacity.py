"""The CPUs and memory that this process may use, after CPU affinity and cgroup limits.

Source: the kernel's admin-guide/cgroup-v2, scheduler/sched-bwc and admin-guide/cgroup-v1/memory.
"""

import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

_ROOT = Path("/")


def cpus(root: Path = _ROOT) -> float:
    count: float = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    for group in _cgroup_directories(root, "cpu"):
        match _read_cgroup_limits(group, "cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"):
            case [quota, period]:
                count = min(count, quota / period)
    return count


def memory(root: Path = _ROOT) -> int:
    """Returns the usable memory in bytes."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for group in _cgroup_directories(root, "memory"):
        limits += _read_cgroup_limits(group, "memory.max", "memory.high", "memory.limit_in_bytes")
    return min(limits)


def _cgroup_directories(root: Path, controller: str) -> Iterator[Path]:
    """The directories of this process's cgroup and its ancestors, whose limits all apply."""
    for line in _read_or_empty(root / "proc/self/cgroup").splitlines():
        _, controllers, name = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            path = PurePosixPath(name.lstrip("/"))
            yield from (root / "sys/fs/cgroup" / controllers / group for group in (path, *path.parents))


def _read_cgroup_limits(group: Path, *files: str) -> list[int]:
    """Skips ``max`` and ``-1``, which mean that there is no limit."""
    return [
        int(token) for name in files for token in _read_or_empty(group / name).split() if token.isdecimal()
    ]


def _read_or_empty(path: Path) -> str:
    try:
        return path.read_text()
    except OSError:
        return ""
