"""Metrics for the results and latency of authentication and authorization.

Source: k8s.io/apiserver/pkg/endpoints/filters/metrics.go.
"""

from __future__ import annotations

from bisect import bisect_left

from prometheus_client.core import HistogramMetricFamily

_FIRST = 0.001
_BOUNDS = tuple(_FIRST * 2**index for index in range(15))


class _Seconds:
    __slots__ = ("buckets", "total")

    def __init__(self) -> None:
        self.buckets = [0] * (len(_BOUNDS) + 1)
        self.total = 0.0


class Outcomes:
    """Attempts and how long they took, by result."""

    def __init__(self, subject: str, text: str) -> None:
        """Takes ``authentication`` or ``authorization`` and the histogram's help text."""
        self._subject = subject
        self._text = text
        self._by_result: dict[str, _Seconds] = {}

    def observe(self, result: str, seconds: float) -> None:
        found = self._by_result.get(result)
        if found is None:
            found = self._by_result[result] = _Seconds()
        found.total += seconds
        # Nearly all take less than a millisecond.
        found.buckets[0 if seconds <= _FIRST else bisect_left(_BOUNDS, seconds)] += 1

    @property
    def counts(self) -> dict[str, int]:
        return {result: sum(found.buckets) for result, found in self._by_result.items()}

    def durations(self) -> HistogramMetricFamily:
        name = f"{self._subject}_duration_seconds"
        family = HistogramMetricFamily(name, self._text, labels=("result",))
        for result, found in self._by_result.items():
            shown: list[tuple[str, float]] = []
            seen = 0
            for bound, count in zip((*map(str, _BOUNDS), "+Inf"), found.buckets, strict=True):
                seen += count
                shown.append((bound, float(seen)))
            family.add_metric((result,), shown, found.total)
        return family
