"""Measures the memory of HAProxy's processes, and what its unit's limit leaves for a new one.

Source: the kernel's filesystems/proc, admin-guide/cgroup-v2 and admin-guide/cgroup-v1/memory.
"""

import asyncio
import contextlib
import os
import re
import resource
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from control_plane.component_base import capacity, subprocesses

_ROOT = Path("/")
#: The rest of HAProxy's limit is left for new connections.
_UNIT_SHARE = 0.9
#: The share of the gateway's own limit that it can use together with ``haproxy -c``.
_CHECK_SHARE = 0.95
#: A reload needs more than ``haproxy -c``: the new process starts threads, and copies pages of the master.
_RELOAD_FACTOR, _RELOAD_BYTES = 1.25, 8 << 20
_SAMPLE_SECONDS = 0.005
#: For cgroup v2 and v1: the files with the limit and the usage, and the reclaimable parts in memory.stat.
_CGROUP_FILES = (
    ("memory.max", "memory.current", ("active_file", "inactive_file", "slab_reclaimable")),
    ("memory.limit_in_bytes", "memory.usage_in_bytes", ("total_active_file", "total_inactive_file")),
)


class UnitMemory(NamedTuple):
    """A cgroup's limit, and the bytes in use that the kernel cannot reclaim."""

    limit: int
    used: int

    @property
    def available(self) -> int:
        return int(_UNIT_SHARE * self.limit) - self.used

    @property
    def largest_process(self) -> int:
        """The most that ``haproxy -c`` may use, so that its process can later be replaced by an equal one."""
        return int((_UNIT_SHARE * self.limit / 2 - _RELOAD_BYTES) / _RELOAD_FACTOR)


def unit_memory(pid: str, root: Path = _ROOT) -> UnitMemory | None:
    """Returns the memory of a process's cgroup, or None if that has no limit or cannot be read."""
    for line in _read_or_empty(root / f"proc/{pid}/cgroup").splitlines():
        _, controllers, name = line.split(":", 2)
        group = root / "sys/fs/cgroup" / controllers / name.lstrip("/")
        for limit_file, usage_file, reclaimable in _CGROUP_FILES:
            limit, usage = (_read_or_empty(group / file).strip() for file in (limit_file, usage_file))
            if limit.isdecimal() and usage.isdecimal():
                parts = dict(map(str.split, _read_or_empty(group / "memory.stat").splitlines()))
                return UnitMemory(int(limit), int(usage) - sum(int(parts.get(key, 0)) for key in reclaimable))
    return None


def private_bytes(pid: int | str) -> int:
    """Returns the memory that a process's exit would free, or 0 if it has exited."""
    return _status_bytes(pid).get("RssAnon", 0)


def _peak_bytes(pid: int) -> int:
    """Returns the most memory that a process has had, apart from its program, or 0 if it has exited."""
    sizes = _status_bytes(pid)
    return sizes.get("VmHWM", 0) - sizes.get("RssFile", 0)


def available_for_check() -> int:
    """Returns the bytes that ``haproxy -c`` can use, which runs in the gateway's own unit."""
    return int(_CHECK_SHARE * capacity.memory()) - private_bytes("self")


def needed_for_reload(check_bytes: int) -> int:
    """Returns what a new process needs, given what ``haproxy -c`` has used for its files."""
    return int(_RELOAD_FACTOR * check_bytes) + _RELOAD_BYTES


async def run_within(available: int, command: Sequence[str], timeout: float) -> int:
    """Runs a command and returns its peak memory. It is killed if that exceeds ``available`` bytes.

    The peak is sampled, because ``getrusage`` would report this process's own, which a child inherits.

    Raises: CommandError.
    """
    loop, peak = asyncio.get_running_loop(), 0
    timer: asyncio.TimerHandle | None = None

    def sample(pid: int) -> None:
        nonlocal peak, timer
        peak = max(peak, _peak_bytes(pid))
        if peak > available:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        else:
            timer = loop.call_later(_SAMPLE_SECONDS, sample, pid)

    def on_start(pid: int) -> None:
        _lift_allocation_limit(pid)
        expose_to_oom_killer(pid)
        sample(pid)

    try:
        await subprocesses.run(*command, timeout=timeout, started=on_start)
    finally:
        if timer is not None:
            timer.cancel()
    return peak


def _lift_allocation_limit(pid: int) -> None:
    """Frees a child of the memory guard's limit. HAProxy reports a failed allocation like an invalid line."""
    with contextlib.suppress(ProcessLookupError):
        hard_limit = resource.getrlimit(resource.RLIMIT_DATA)[1]
        resource.prlimit(pid, resource.RLIMIT_DATA, (hard_limit, hard_limit))


def expose_to_oom_killer(pid: int | str) -> None:
    """Makes the kernel kill this process before those that keep the unit's ``OOMScoreAdjust=-999``."""
    path = Path(f"/proc/{pid}/oom_score_adj")
    with contextlib.suppress(OSError):  # It has exited.
        path.write_text(str(max(int(path.read_text()), 0)))


def _status_bytes(pid: int | str) -> dict[str, int]:
    status = _read_or_empty(Path(f"/proc/{pid}/status"))
    return {name: int(size) << 10 for name, size in re.findall(r"^(\w+):\s+(\d+) kB$", status, re.MULTILINE)}


def _read_or_empty(path: Path) -> str:
    try:
        return path.read_text()
    except OSError:
        return ""
