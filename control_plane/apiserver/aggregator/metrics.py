"""Availability metrics for aggregated API servers.

Source: k8s.io/kube-aggregator/pkg/controllers/status/metrics/metrics.go.
"""

from collections.abc import Iterable

from prometheus_client import REGISTRY
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric


class AvailabilityMetrics:
    """Collects the current and cumulative unavailability of APIServices for Prometheus."""

    def __init__(self) -> None:
        self._unavailable_by_name: dict[str, bool] = {}
        self._unavailable_counts: dict[tuple[str, str], int] = {}

    def observe(self, name: str, *, available: bool) -> None:
        self._unavailable_by_name[name] = not available

    def record_unavailable(self, name: str, reason: str) -> None:
        """Counts an APIService that became unavailable, or failed its first check."""
        self._unavailable_counts[name, reason] = self._unavailable_counts.get((name, reason), 0) + 1

    def forget(self, name: str) -> None:
        self._unavailable_by_name.pop(name, None)

    def collect(self) -> Iterable[Metric]:
        gauge = GaugeMetricFamily(
            "aggregator_unavailable_apiservice",
            "Gauge of APIServices which are marked as unavailable broken down by APIService name.",
            labels=("name",),
        )
        for name, is_unavailable in self._unavailable_by_name.items():
            gauge.add_metric((name,), float(is_unavailable))
        yield gauge
        total = CounterMetricFamily(
            "aggregator_unavailable_apiservice",
            "Counter of APIServices which are marked as unavailable broken down by APIService name and "
            "reason.",
            labels=("name", "reason"),
        )
        for labels, count in self._unavailable_counts.items():
            total.add_metric(labels, count)
        yield total


METRICS = AvailabilityMetrics()
REGISTRY.register(METRICS)
