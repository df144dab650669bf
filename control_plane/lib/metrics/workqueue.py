"""Metrics for work queues.

Source: k8s.io/component-base/metrics/prometheus/workqueue.
"""

from collections.abc import Hashable
from typing import Final

from prometheus_client import Counter, Gauge, Histogram

from control_plane.lib.clock import Clock

_BUCKETS: Final = tuple(10.0**exponent for exponent in range(-8, 2))
_DEPTH: Final = Gauge("workqueue_depth", "Current depth of workqueue", ["name"])
_ADDS: Final = Counter("workqueue_adds", "Total number of adds handled by workqueue", ["name"])
_RETRIES: Final = Counter("workqueue_retries", "Total number of retries handled by workqueue", ["name"])
_LATENCY: Final = Histogram(
    "workqueue_queue_duration_seconds",
    "How long in seconds an item stays in workqueue before being requested.",
    ["name"],
    buckets=_BUCKETS,
)
_WORK_DURATION: Final = Histogram(
    "workqueue_work_duration_seconds",
    "How long in seconds processing an item from workqueue takes.",
    ["name"],
    buckets=_BUCKETS,
)
_UNFINISHED: Final = Gauge(
    "workqueue_unfinished_work_seconds",
    "How many seconds of work has been done that is in progress and hasn't been observed by work_duration.",
    ["name"],
)
_LONGEST_RUNNING: Final = Gauge(
    "workqueue_longest_running_processor_seconds",
    "How many seconds has the longest running processor for workqueue been running.",
    ["name"],
)


class QueueMetrics:
    """Records the depth, latency and retries of one work queue."""

    def __init__(self, name: str, clock: Clock) -> None:
        self._monotonic_time = clock.monotonic
        self._added_at: dict[Hashable, float] = {}
        self._started_at: dict[Hashable, float] = {}
        self._depth_gauge = _DEPTH.labels(name)
        self._adds_counter = _ADDS.labels(name)
        self._retries_counter = _RETRIES.labels(name)
        self._latency_histogram = _LATENCY.labels(name)
        self._work_duration = _WORK_DURATION.labels(name)
        _UNFINISHED.labels(name).set_function(lambda: sum(self._running_durations()))
        _LONGEST_RUNNING.labels(name).set_function(lambda: max(self._running_durations(), default=0.0))

    def _running_durations(self) -> list[float]:
        now = self._monotonic_time()
        return [now - start_time for start_time in list(self._started_at.values())]

    def add(self, key: Hashable) -> None:
        """Records a key, unless it is waiting already."""
        if key not in self._added_at:
            self._adds_counter.inc()
            self._depth_gauge.inc()
            self._added_at[key] = self._monotonic_time()

    def count_retry(self) -> None:
        self._retries_counter.inc()

    def get(self, key: Hashable) -> None:
        now = self._started_at[key] = self._monotonic_time()
        self._depth_gauge.dec()
        self._latency_histogram.observe(now - self._added_at.pop(key, now))

    def done(self, key: Hashable) -> None:
        start_time = self._started_at.pop(key, None)
        if start_time is not None:
            self._work_duration.observe(self._monotonic_time() - start_time)
