"""Returns memory to the system after a burst of work.

Python releases memory in arenas of 1 MiB, and only when every object in one is gone. The entries that small
caches gained during a burst are spread over all arenas, so a few megabytes of them hold on to the whole peak.
The C library also keeps free memory until it is asked to return it.
"""

import asyncio
import contextlib
import ctypes
import gc
import logging
import os
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from control_plane.api import memo
from control_plane.component_base import frozen_cycles, garbage_collection

log = logging.getLogger(__name__)

#: The middle generation is collected often, because each object passes through it only once, and the stall
#: grows with the number that have gathered there. ``garbage_collection`` takes care of the oldest one.
GC_THRESHOLDS: Final = (20_000, 1, 400)
INTERVAL: Final = 60.0
#: Seconds before each release in which the process must be idle too, because a burst may have just begun.
_LAST_MOMENT: Final = 1.0
#: The share of the time spent on a CPU or waiting for one, below which the process can refill its caches.
_IDLE_CPU_SHARE: Final = 0.1
#: By how much the number of objects must have changed, so that a steady process keeps its caches.
_MIN_OBJECT_COUNT_CHANGE: Final = 0.02
#: A process that is never idle releases memory after this many intervals, or it would grow for hours.
_MAX_BUSY_INTERVALS: Final = 10
#: After this many intervals, a collection is due even without new objects: a few can hold large buffers.
_MAX_UNCOLLECTED_INTERVALS: Final = 10
#: The intervals between two full collections, which free frozen cycles and cost CPU time: in an idle
#: process, in any process, and in one that has grown by ``_SUSPICIOUS_GROWTH`` since it settled.
_FULL_WHEN_IDLE, _FULL_AT_THE_LATEST, _FULL_WHEN_GROWN = 6 * 60, 24 * 60, 60
_SUSPICIOUS_GROWTH: Final = 1.5
#: The intervals after its start or a full collection in which a process fills its caches.
_SETTLING_INTERVALS: Final = 10
_SECONDS_BETWEEN_STEPS: Final = 0.001
_malloc_trim: Final = getattr(ctypes.CDLL(None), "malloc_trim", None)


def trim_malloc_heap() -> None:
    """Returns the C library's free memory, if that is glibc."""
    if _malloc_trim is not None:
        _malloc_trim(0)


def enable_malloc_buffer_reuse() -> None:
    """Makes glibc keep up to 4 MiB of freed buffers, instead of faulting in new pages for each large read.

    Freeing one large block raises its thresholds for mmap and for trimming. Unlike with ``mallopt``, they can
    still rise further. Source: mallopt(3), M_MMAP_THRESHOLD.
    """
    bytes(2 << 20)


def _seconds_waited_for_cpu() -> float:
    """Returns how long the main thread has been ready to run without getting a CPU. Source: sched-stats."""
    try:
        return int(Path("/proc/self/schedstat").read_text().split()[1]) / 1e9
    except OSError:
        return 0.0  # The kernel was built without these statistics.


def _runnable_threads_per_cpu() -> float:
    """Returns the machine's load at this moment, including the caller."""
    try:
        runnable_count = int(Path("/proc/loadavg").read_text().split()[3].partition("/")[0])
    except OSError:
        return 1.0  # A sandbox can hide the file.
    return runnable_count / (os.cpu_count() or 1)


class IdleMemoryReleaser:
    """Releases memory when idle. A process that uses little CPU time because it gets little is not idle.

    ``cpu_clock`` and ``wait_clock`` return the seconds spent on a CPU and waiting for one, ``objects`` the
    allocation count, and ``machine_load`` the number of threads that compete for each CPU.
    """

    def __init__(
        self,
        cpu_clock: Callable[[], float] = time.process_time,
        objects: Callable[[], int] = sys.getallocatedblocks,
        wait_clock: Callable[[], float] = _seconds_waited_for_cpu,
        machine_load: Callable[[], float] = _runnable_threads_per_cpu,
    ) -> None:
        self._cpu_clock, self._wait_clock = cpu_clock, wait_clock
        self._count_allocations, self._machine_load = objects, machine_load
        self._last_busy_seconds, self._last_object_count = self._busy_seconds(), objects()
        self._settled_object_count = self._last_object_count
        self._pause_limiter = garbage_collection.PauseLimiter()
        self._busy_seconds_before_last_moment: float | None = None
        self._busy_intervals = self._uncollected_intervals = self._intervals_since_full_collection = 0

    def _busy_seconds(self) -> float:
        return self._cpu_clock() + self._wait_clock()

    def begin_last_moment(self) -> None:
        """Called shortly before ``release_if_idle``."""
        self._busy_seconds_before_last_moment = self._busy_seconds()

    def _was_idle(self) -> bool:
        now, before_last_moment = self._busy_seconds(), self._busy_seconds_before_last_moment
        busy_seconds, self._last_busy_seconds = now - self._last_busy_seconds, now
        self._busy_seconds_before_last_moment = None
        # Half of the last moment is allowed, so that a periodic task cannot postpone the release forever.
        is_busy_now = before_last_moment is not None and now - before_last_moment > _LAST_MOMENT / 2
        return busy_seconds <= _IDLE_CPU_SHARE * INTERVAL and not is_busy_now

    def release_if_idle(self) -> None:
        """Clears caches and frees memory if the process was idle or long busy. Called once per interval."""
        self._uncollected_intervals += 1
        was_idle = self._was_idle()
        self._collect_everything_if_due(was_idle)
        if not was_idle:
            self._last_object_count = -1  # The count is always 0 with PYTHONMALLOC=malloc.
            self._busy_intervals += 1
            if self._busy_intervals < _MAX_BUSY_INTERVALS:
                return
        self._busy_intervals = 0
        objects = self._count_allocations()
        has_changed = abs(objects - self._last_object_count) > _MIN_OBJECT_COUNT_CHANGE * objects
        if has_changed:
            memo.clear_all_caches()
        if has_changed or self._uncollected_intervals >= _MAX_UNCOLLECTED_INTERVALS:
            gc.collect()
            self._uncollected_intervals, self._last_object_count = 0, self._count_allocations()
        trim_malloc_heap()

    def _collect_everything_if_due(self, was_idle: bool) -> None:
        intervals = self._intervals_since_full_collection = self._intervals_since_full_collection + 1
        if intervals == _SETTLING_INTERVALS:
            self._settled_object_count = self._count_allocations()
        if intervals < _FULL_WHEN_GROWN or not self._pause_limiter.has_frozen_objects:
            return
        # A collection takes as many times longer as there are threads for each CPU.
        is_convenient = was_idle and self._machine_load() <= 1
        has_grown = self._count_allocations() > _SUSPICIOUS_GROWTH * self._settled_object_count
        if has_grown or intervals >= (_FULL_WHEN_IDLE if is_convenient else _FULL_AT_THE_LATEST):
            self._continue_collection(frozen_cycles.collect_in_steps())
            self._intervals_since_full_collection = 0

    def _continue_collection(self, steps: Iterator[None], longest_seconds: float = 0.0) -> None:
        started_at = time.thread_time()
        is_finished = next(steps, True)
        longest_seconds = max(longest_seconds, time.thread_time() - started_at)
        if is_finished:
            log.info("A full garbage collection paused for at most %.0f ms.", longest_seconds * 1e3)
        else:
            loop = asyncio.get_running_loop()
            loop.call_later(_SECONDS_BETWEEN_STEPS, self._continue_collection, steps, longest_seconds)

    def collect_if_due(self) -> None:
        """See ``PauseLimiter.collect_if_due``."""
        self._pause_limiter.collect_if_due()

    @contextlib.contextmanager
    def release_periodically(self) -> Iterator[None]:
        """Releases memory, and keeps garbage collections short, within the block."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def begin_last_moment() -> None:
            nonlocal timer
            timer = loop.call_later(_LAST_MOMENT, release_and_reschedule)
            self.begin_last_moment()

        def release_and_reschedule() -> None:
            nonlocal timer
            timer = loop.call_later(INTERVAL - _LAST_MOMENT, begin_last_moment)
            self.release_if_idle()

        timer = loop.call_later(INTERVAL - _LAST_MOMENT, begin_last_moment)
        try:
            with self._pause_limiter.limit_pauses():
                yield
        finally:
            timer.cancel()
