"""Gives the memory of deleted objects back by starting the program again, in the same process.

Python returns memory in arenas of 1 MiB and cannot move objects. After a large churn, a few thousand
long-lived objects are spread over all arenas, so nothing else returns them.
"""

import asyncio
import logging
import math
import os
import resource
import sys
import time
from pathlib import Path
from typing import Final

from control_plane.api.resources import NODES
from control_plane.client import informer

log = logging.getLogger(__name__)

INTERVAL: Final = 20.0
MIN_WASTED_BYTES: Final = 32 << 20
_MAX_REMAINING_SHARE: Final = 0.7
_IDLE_INTERVALS: Final = 30
_IDLE_CPU_SHARE: Final = 0.05
_MIN_SECONDS_BETWEEN_RESTARTS: Final = 6 * 3600
_LAST_RESTART_VARIABLE: Final = "KUBEFORGE_LAST_MEMORY_RESTART"


class Waste:
    """Compares the memory for each object with that at the time when the process had the most objects."""

    def __init__(self) -> None:
        self._most_objects, self._bytes_at_peak = 1, 0
        self._idle_intervals = 0
        self.wasted_bytes = 0

    def is_worth_a_restart(self, used_bytes: int, objects: int, *, is_idle: bool) -> bool:
        """Called once per interval. Some allocators do not count their objects, and report none."""
        if objects > self._most_objects:
            self._most_objects, self._bytes_at_peak = objects, used_bytes
        remaining_share = objects / self._most_objects
        self.wasted_bytes = int(used_bytes - remaining_share * self._bytes_at_peak)
        is_large = 0 < remaining_share <= _MAX_REMAINING_SHARE and self.wasted_bytes >= MIN_WASTED_BYTES
        self._idle_intervals = self._idle_intervals + 1 if is_large and is_idle else 0
        return self._idle_intervals >= _IDLE_INTERVALS


class Restarter:
    """Create it before the service starts, which lowers the process's limit on memory."""

    def __init__(self) -> None:
        self._data_limits = resource.getrlimit(resource.RLIMIT_DATA)
        self._is_due = False

    async def stop_when_due(self, stop: asyncio.Event) -> None:
        last_restart = float(os.environ.get(_LAST_RESTART_VARIABLE, -math.inf))
        waste, cpu_seconds = Waste(), 0.0
        while not self._is_due:
            previous, cpu_seconds = cpu_seconds, time.process_time()
            is_idle = cpu_seconds - previous < _IDLE_CPU_SHARE * INTERVAL
            if (
                waste.is_worth_a_restart(_private_bytes(), sys.getallocatedblocks(), is_idle=is_idle)
                and time.monotonic() - last_restart >= _MIN_SECONDS_BETWEEN_RESTARTS
                and not _may_have_pending_evictions()
                and not stop.is_set()
            ):
                log.info("Restarting to release %d MiB that deleted objects left.", waste.wasted_bytes >> 20)
                self._is_due = True
                stop.set()
            else:
                await asyncio.sleep(INTERVAL)

    def restart_if_due(self) -> None:
        """Call this after the service has stopped and released its Lease."""
        if self._is_due:
            resource.setrlimit(resource.RLIMIT_DATA, self._data_limits)
            os.environ[_LAST_RESTART_VARIABLE] = str(time.monotonic())
            logging.shutdown()
            if _was_started_as_a_script():
                os.execv(sys.argv[0], sys.argv)
            os.execv(sys.executable, sys.orig_argv)


def _was_started_as_a_script() -> bool:
    """The kernel names a process after the file that it executes, and keeps 15 bytes of that."""
    return Path("/proc/self/comm").read_bytes().rstrip(b"\n") == os.fsencode(Path(sys.argv[0]).name)[:15]


def _private_bytes() -> int:
    try:
        _, resident, shared, *_ = map(int, Path("/proc/self/statm").read_text().split())
    except OSError:
        return 0  # Only Linux has the file.
    return (resident - shared) * resource.getpagesize()


def _may_have_pending_evictions() -> bool:
    """A restart would start the pods' toleration periods again."""
    return any(
        taint.get("effect") == "NoExecute" and taint["key"].startswith("node.kubernetes.io/")
        for nodes in list(informer.INFORMERS)
        if nodes.resource == NODES
        for node in nodes.lister.list()
        for taint in (node.get("spec") or {}).get("taints") or ()
    )
