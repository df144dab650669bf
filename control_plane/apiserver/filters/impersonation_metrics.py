"""Impersonation metrics, which are registered on first use.

Source: k8s.io/apiserver/pkg/endpoints/filters/impersonation/metrics.
"""

from functools import cache

from prometheus_client import Counter, Histogram

_BUCKETS = tuple(0.001 * 2**index for index in range(15))
_LABELS = ("mode", "decision")


class ImpersonationMetrics:
    """Counts and times impersonation attempts and their authorization checks."""

    def __init__(self) -> None:
        prefix = "apiserver_impersonation"
        self._attempts_counter = Counter(
            f"{prefix}_attempts",
            "Total number of impersonation attempts split by mode and decision.",
            _LABELS,
        )
        self._attempt_duration_histogram = Histogram(
            f"{prefix}_attempts_duration_seconds",
            "Latency of impersonation attempts in seconds split by mode and decision.",
            _LABELS,
            buckets=_BUCKETS,
        )
        self._authz_checks_counter = Counter(
            f"{prefix}_authorization_attempts",
            "Total number of authorization checks made by the impersonation handler split by mode and "
            "decision.",
            _LABELS,
        )
        self._authz_duration_histogram = Histogram(
            f"{prefix}_authorization_attempts_duration_seconds",
            "Latency of authorization checks made by the impersonation handler in seconds split by mode and "
            "decision.",
            _LABELS,
            buckets=_BUCKETS,
        )

    def record_attempt(self, mode: str, *, allowed: bool, seconds: float) -> None:
        labels = (mode, "allowed" if allowed else "denied")
        self._attempts_counter.labels(*labels).inc()
        self._attempt_duration_histogram.labels(*labels).observe(seconds)

    def record_authorization_check(self, mode: str, *, allowed: bool, seconds: float) -> None:
        labels = (mode, "allowed" if allowed else "denied")
        self._authz_checks_counter.labels(*labels).inc()
        self._authz_duration_histogram.labels(*labels).observe(seconds)


@cache
def get_metrics() -> ImpersonationMetrics:
    return ImpersonationMetrics()
