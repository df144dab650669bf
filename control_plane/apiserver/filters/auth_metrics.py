"""Metrics for the results and latency of authentication and authorization.

Source: k8s.io/apiserver/pkg/endpoints/filters/metrics.go.
"""

from __future__ import annotations

from bisect import bisect_left

from prometheus_client.core import HistogramMetricFamily

_FIRST_BUCKET_SECONDS = 0.001
_BUCKET_BOUNDS = tuple(_FIRST_BUCKET_SECONDS * 2**index for index in range(15))


class _LatencyHistogram:
    __slots__ = ("bucket_counts", "total_seconds")

    def __init__(self) -> None:
        self.bucket_counts = [0] * (len(_BUCKET_BOUNDS) + 1)
        self.total_seconds = 0.0


class ResultMetrics:
    """Attempts and how long they took, by result."""

    def __init__(self, subject: str, text: str) -> None:
        """Takes ``authentication`` or ``authorization`` and the histogram's help text."""
        self._metric_subject = subject
        self._help_text = text
        self._histograms_by_result: dict[str, _LatencyHistogram] = {}

    def observe(self, result: str, seconds: float) -> None:
        histogram = self._histograms_by_result.get(result)
        if histogram is None:
            histogram = self._histograms_by_result[result] = _LatencyHistogram()
        histogram.total_seconds += seconds
        # Nearly all take less than a millisecond.
        histogram.bucket_counts[
            0 if seconds <= _FIRST_BUCKET_SECONDS else bisect_left(_BUCKET_BOUNDS, seconds)
        ] += 1

    @property
    def counts_by_result(self) -> dict[str, int]:
        return {
            result: sum(histogram.bucket_counts) for result, histogram in self._histograms_by_result.items()
        }

    def duration_histogram(self) -> HistogramMetricFamily:
        name = f"{self._metric_subject}_duration_seconds"
        family = HistogramMetricFamily(name, self._help_text, labels=("result",))
        for result, histogram in self._histograms_by_result.items():
            buckets: list[tuple[str, float]] = []
            cumulative_count = 0
            for upper_bound, count in zip(
                (*map(str, _BUCKET_BOUNDS), "+Inf"), histogram.bucket_counts, strict=True
            ):
                cumulative_count += count
                buckets.append((upper_bound, float(cumulative_count)))
            family.add_metric((result,), buckets, histogram.total_seconds)
        return family
