"""The scheduler's Prometheus metrics, with upstream's names.

Source: k8s.io/kubernetes/pkg/scheduler/metrics.
"""

from time import perf_counter

from prometheus_client import REGISTRY, Counter, Gauge, Histogram

from control_plane.lib.metrics.histogram import LabeledHistograms, exponential_buckets

ATTEMPTS = Counter(
    "scheduler_schedule_attempts", "Attempts to schedule pods, by result", ["result", "profile"]
)
ATTEMPT_DURATION = Histogram(
    "scheduler_scheduling_attempt_duration_seconds",
    "Scheduling attempt latency in seconds (scheduling algorithm + binding)",
    ["profile", "result"],
    buckets=exponential_buckets(0.001, 2, 15),
)
PENDING = Gauge("scheduler_pending_pods", "Number of pending pods, by the queue type", ["queue"])
ALGORITHM_DURATION = Histogram(
    "scheduler_scheduling_algorithm_duration_seconds",
    "Scheduling algorithm latency in seconds",
    buckets=exponential_buckets(0.001, 2, 15),
)
E2E = Histogram(
    "scheduler_pod_scheduling_sli_duration_seconds",
    "E2e latency for a pod being scheduled, from the time it entered the queue",
    ["attempts"],
    buckets=exponential_buckets(0.01, 2, 20),
)
INCOMING_PODS = Counter(
    "scheduler_queue_incoming_pods", "Pods that entered each queue, by the cause", ["queue", "event"]
)
_POD_ATTEMPTS = LabeledHistograms(
    "scheduler_pod_scheduling_attempts",
    "Attempts that it took to schedule a pod",
    (),
    exponential_buckets(1.0, 2, 5),
)
POD_ATTEMPTS = _POD_ATTEMPTS[()]
_EXTENSION_POINTS = LabeledHistograms(
    "scheduler_framework_extension_point_duration_seconds",
    "Time spent in all plugins of an extension point",
    ("extension_point", "status", "profile"),
    exponential_buckets(0.0001, 2, 12),
)
REGISTRY.register(_POD_ATTEMPTS)
REGISTRY.register(_EXTENSION_POINTS)


def record_extension_point(name: str, profile: str, seconds: float, status: str = "Success") -> None:
    _EXTENSION_POINTS[name, status, profile].observe(seconds)


class ExtensionPoint:
    """Times a block as an extension point. ``status`` becomes ``Error`` if it raises without setting one."""

    __slots__ = ("_name", "_profile", "_started_at", "status")

    def __init__(self, name: str, profile: str) -> None:
        self._name, self._profile, self.status = name, profile, "Success"
        self._started_at = perf_counter()

    def __enter__(self) -> ExtensionPoint:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        status = "Error" if error_type is not None and self.status == "Success" else self.status
        record_extension_point(self._name, self._profile, perf_counter() - self._started_at, status)
