"""Metrics for the results and latency of authentication and authorization.

Source: k8s.io/apiserver/pkg/endpoints/filters/metrics.go.
"""

from bisect import bisect_left

from control_plane.lib.metrics.histogram import Histogram, HistogramFamily, exponential_buckets

_FIRST_BUCKET_SECONDS = 0.001
_BUCKET_BOUNDS = exponential_buckets(_FIRST_BUCKET_SECONDS, 2, 15)


class ResultMetrics:
    """Attempts and how long they took, by result."""

    def __init__(self, subject: str, text: str) -> None:
        """Takes ``authentication`` or ``authorization`` and the histogram's help text."""
        self._metric_subject = subject
        self._help_text = text
        self._histograms_by_result: dict[str, Histogram] = {}

    def observe(self, result: str, seconds: float) -> None:
        histogram = self._histograms_by_result.get(result)
        if histogram is None:
            histogram = self._histograms_by_result[result] = Histogram(_BUCKET_BOUNDS)
        histogram.observed_sum += seconds
        # Nearly all take less than a millisecond.
        histogram.bucket_counts[
            0 if seconds <= _FIRST_BUCKET_SECONDS else bisect_left(_BUCKET_BOUNDS, seconds)
        ] += 1

    @property
    def counts_by_result(self) -> dict[str, int]:
        return {result: histogram.count for result, histogram in self._histograms_by_result.items()}

    def duration_histogram(self) -> HistogramFamily:
        family = HistogramFamily(f"{self._metric_subject}_duration_seconds", self._help_text, ("result",))
        for result, histogram in self._histograms_by_result.items():
            family.add_histogram((result,), histogram)
        return family
