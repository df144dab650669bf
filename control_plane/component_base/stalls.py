"""Measures event loop stalls, and logs what was running during a long one.

A timer on the loop measures how late it fires. A watchdog thread notices that the timer is overdue and
records what the loop and the worker threads are doing; the timer logs that when the loop runs again. In a
quiet service both wake rarely, and ``cpu_alarm`` calls them as soon as the loop has work.
"""

import asyncio
import contextlib
import logging
import math
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import PurePath
from types import FrameType
from typing import Final

from prometheus_client import Gauge, Histogram

from control_plane.component_base import cpu_alarm
from control_plane.component_base.garbage_collection import PauseLimiter

log = logging.getLogger(__name__)

#: Seconds from which a delay is counted as a stall, and from which it is logged.
MIN_COUNTED_SECONDS: Final = 0.01
MIN_LOGGED_SECONDS: Final = 0.25
#: Seconds between two timers. A stall is measured too short by at most this much.
_BUSY_INTERVAL: Final = 0.01
_IDLE_INTERVAL: Final = 0.1
_QUIET_INTERVAL: Final = 0.5
_INTERVAL_WITH_ALARM: Final = 5.0
#: The share of one CPU from which the process counts as busy.
_BUSY: Final = 0.1
#: A process is quiet if it has used less than this share for this long. Most node services are, and at the
#: idle interval the monitor would be nearly all of their CPU time.
_QUIET: Final = 0.03
_QUIET_WINDOW_SECONDS: Final = 10.0
_LOG_INTERVAL: Final = 1.0
#: For stalls that the process mostly spent waiting. On an overloaded machine every service has those all the
#: time, and logging them would add to the load.
_WAITING_LOG_INTERVAL: Final = 30.0
_MAX_LOGGED_FRAMES: Final = 4
_BUCKETS: Final = (0.025, 0.05, 0.075, 0.1, 0.15, 0.25, 0.5, 1, 2.5, 5, 10)

STALLS: Final = Histogram(
    "kubeforge_event_loop_stall_seconds",
    "Delays of the event loop of 10 ms or more, during which the service handled nothing else.",
    buckets=_BUCKETS,
)
CPU_STALLS: Final = Histogram(
    "kubeforge_event_loop_stall_cpu_seconds",
    "CPU time that the process used during each stall. It is much less if the machine is overloaded.",
    buckets=_BUCKETS,
)
TASKS: Final = Gauge(
    "kubeforge_event_loop_tasks", "Unfinished tasks of the event loop, like Go's goroutines."
)

#: The request that a task, or a thread by its identifier, is handling. `str()` of the value is logged.
requests: Final[dict[object, object]] = {}


class Monitor:
    """Monitors the running loop. `clock` and `cpu_clock` return seconds."""

    def __init__(
        self, clock: Callable[[], float] = time.monotonic, cpu_clock: Callable[[], float] = time.process_time
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._loop_thread_id = threading.get_ident()
        self._clock, self._cpu_clock = clock, cpu_clock
        self._last_heartbeat_at = self._heartbeat_due_at = clock()
        self._last_cpu_seconds = cpu_clock()
        self._window_started_at, self._window_cpu_seconds = self._last_heartbeat_at, 0.0
        self._is_quiet = False
        #: When the timer was due for which the watchdog recorded a cause, and that cause.
        self._stall_cause = (0.0, "")
        self._logged_at = -math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._alarm: cpu_alarm.CpuAlarm | None = None
        self._last_collection_count = PauseLimiter.large_collection_count

    def record_heartbeat(self) -> float:
        """Records how late this call is. Returns the seconds until the next call is due."""
        now, cpu = self._clock(), self._cpu_clock()
        delay, cpu_seconds = now - self._heartbeat_due_at, cpu - self._last_cpu_seconds
        collection_count = PauseLimiter.large_collection_count
        if delay >= MIN_COUNTED_SECONDS:
            STALLS.observe(delay)
            CPU_STALLS.observe(min(delay, cpu_seconds))
        log_interval = _LOG_INTERVAL if cpu_seconds >= MIN_LOGGED_SECONDS else _WAITING_LOG_INTERVAL
        if delay >= MIN_LOGGED_SECONDS and now - self._logged_at >= log_interval:
            self._logged_at = now
            cause_due_at, cause = self._stall_cause
            if cause_due_at != self._heartbeat_due_at or not cause:
                # The watchdog could not run either.
                cause = (
                    "; ".join(_describe_worker_threads(sys._current_frames())) or "the cause was not observed"
                )
            if collection_count != self._last_collection_count:
                # Any allocation can start one, so the code that was running may not be to blame.
                cause = f"a large garbage collection, and {cause}"
            log.warning(
                "The event loop stalled for %.3f s (%.3f s of CPU): %s", delay, min(delay, cpu_seconds), cause
            )
        self._last_collection_count = collection_count
        interval = self._next_interval(now, cpu_seconds)
        self._last_heartbeat_at, self._heartbeat_due_at, self._last_cpu_seconds = now, now + interval, cpu
        return interval

    def _next_interval(self, now: float, cpu_seconds: float) -> float:
        self._window_cpu_seconds += cpu_seconds
        if (window := now - self._window_started_at) >= _QUIET_WINDOW_SECONDS:
            self._is_quiet = self._window_cpu_seconds < _QUIET * window
            self._window_started_at, self._window_cpu_seconds = now, 0.0
        if cpu_seconds > _BUSY * (now - self._last_heartbeat_at):
            self._is_quiet = False
            return _BUSY_INTERVAL
        if not self._is_quiet:
            return _IDLE_INTERVAL
        if self._alarm is None or not self._alarm.is_supported:
            return _QUIET_INTERVAL
        self._alarm.arm()
        return _INTERVAL_WITH_ALARM

    def capture_stall_cause(self) -> float:
        """Records the cause of a stall that is under way. Returns the seconds until the next inspection."""
        due_at = self._heartbeat_due_at
        remaining_seconds = due_at + MIN_LOGGED_SECONDS / 2 - self._clock()
        if remaining_seconds > 0:
            return remaining_seconds
        if self._stall_cause[0] != due_at:
            self._stall_cause = (due_at, self._describe_running_work())
        return MIN_LOGGED_SECONDS / 2

    def _describe_running_work(self) -> str:
        frames = sys._current_frames()
        del frames[threading.get_ident()]  # This frame would keep itself and all the others alive.
        task = asyncio.current_task(self._loop)
        activity = requests.get(task) or (f"task {task.get_name()}" if task else "a callback")
        return "; ".join(
            [
                f"{activity} at {_format_stack(frames.get(self._loop_thread_id))}",
                *_describe_worker_threads(frames),
            ]
        )

    @contextlib.contextmanager
    def monitor_loop(self, on_heartbeat: Callable[[], None] = lambda: None) -> Iterator[None]:
        """Runs the timer and the watchdog within the block. ``on_heartbeat`` shares the timer."""
        inspect_event, is_stopped = threading.Event(), False

        def heartbeat_and_reschedule() -> None:
            if self._timer is not None:
                self._timer.cancel()
            if not is_stopped:
                self._timer = self._loop.call_later(self.record_heartbeat(), heartbeat_and_reschedule)
                on_heartbeat()

        def heartbeat_early(late_seconds: float) -> None:
            self._heartbeat_due_at = min(self._heartbeat_due_at, self._clock() - late_seconds)
            with contextlib.suppress(RuntimeError):  # The loop has just closed.
                self._loop.call_soon_threadsafe(heartbeat_and_reschedule)
            inspect_event.set()

        def watch_for_stalls() -> None:
            while not is_stopped:
                if inspect_event.wait(self.capture_stall_cause()):
                    inspect_event.clear()

        TASKS.set_function(lambda: len(asyncio.all_tasks(self._loop)))
        self._alarm = cpu_alarm.CpuAlarm(heartbeat_early)
        heartbeat_and_reschedule()
        threading.Thread(target=watch_for_stalls, name="stall-watchdog", daemon=True).start()
        try:
            yield
        finally:
            TASKS.set_function(lambda: 0)
            is_stopped = True
            self._alarm.close()
            inspect_event.set()
            if self._timer is not None:
                self._timer.cancel()


def _describe_worker_threads(frames: dict[int, FrameType]) -> list[str]:
    """A worker thread stalls the loop too, while it holds the GIL within one call into C."""
    return [
        f"worker thread: {request} at {_format_stack(frame)}"
        for thread, frame in frames.items()
        if (request := requests.get(thread)) is not None
    ]


def _format_stack(frame: FrameType | None) -> str:
    locations: list[str] = []
    while frame is not None and len(locations) < _MAX_LOGGED_FRAMES:
        file = "/".join(PurePath(frame.f_code.co_filename).parts[-2:])
        locations.append(f"{file}:{frame.f_lineno} {frame.f_code.co_name}")
        frame = frame.f_back
    return " < ".join(locations)
