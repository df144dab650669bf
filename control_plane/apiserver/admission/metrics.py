"""Latency metrics for the two admission phases.

Individual plugins are not timed, because that would cost as much as running most of them.

Source: k8s.io/apiserver/pkg/admission/metrics/metrics.go.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable

from prometheus_client import REGISTRY
from prometheus_client.core import HistogramMetricFamily, Metric

BUCKETS = (0.005, 0.025, 0.1, 0.5, 1.0, 2.5)


class StepMetrics:
    """Collects the phase latencies in plain lists, which is fast enough for two calls per write."""

    def __init__(self) -> None:
        self._latency_histograms: dict[tuple[str, str, str], list[float]] = {}

    def observe(self, step: str, operation: str, seconds: float, *, rejected: bool) -> None:
        key = (step, operation, "true" if rejected else "false")
        row = self._latency_histograms.get(key)
        if row is None:
            row = self._latency_histograms[key] = [0.0] * (len(BUCKETS) + 2)
        row[bisect_left(BUCKETS, seconds)] += 1
        row[-1] += seconds

    def collect(self) -> Iterable[Metric]:
        family = HistogramMetricFamily(
            "apiserver_admission_step_admission_duration_seconds",
            "Admission sub-step latency histogram in seconds, broken out for each operation and API resource "
            "and step type (validate or admit).",
            labels=("type", "operation", "rejected"),
        )
        for key, row in self._latency_histograms.items():
            family.add_metric(key, cumulative_buckets(BUCKETS, row), row[-1])
        yield family


def cumulative_buckets(bounds: tuple[float, ...], row: list[float]) -> list[tuple[str, float]]:
    """Returns cumulative histogram buckets. The last element of ``row`` is the sum."""
    result: list[tuple[str, float]] = []
    total = 0.0
    for upper_bound, count in zip((*map(str, bounds), "+Inf"), row, strict=False):
        total += count
        result.append((upper_bound, total))
    return result


METRICS = StepMetrics()
REGISTRY.register(METRICS)
