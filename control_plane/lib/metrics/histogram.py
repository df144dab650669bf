"""The histogram for busy code paths, and the metric family that exposes it.

prometheus_client's own histogram takes two locks for each observation, and builds an object for each bucket
when it is collected. Here an observation updates two numbers, and collecting copies one list per series.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import NamedTuple

from prometheus_client.core import Metric
from prometheus_client.samples import Sample


def exponential_buckets(first_bound: float, factor: float, count: int) -> tuple[float, ...]:
    return tuple(first_bound * factor**step for step in range(count))


class Histogram:
    """Counts observations by bucket. The last count is of those above all ``bounds``.

    Only the event loop may update it.
    """

    __slots__ = ("bucket_bounds", "bucket_counts", "observed_sum")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bucket_bounds = bounds
        self.bucket_counts = [0] * (len(bounds) + 1)
        self.observed_sum = 0.0

    @property
    def count(self) -> int:
        return sum(self.bucket_counts)

    def observe(self, value: float) -> None:
        self.bucket_counts[bisect_left(self.bucket_bounds, value)] += 1
        self.observed_sum += value

    def add(self, bucket: int, count: int, total: float) -> None:
        """Records ``count`` observations whose bucket is known, and whose values add up to ``total``."""
        self.bucket_counts[bucket] += count
        self.observed_sum += total

    def with_unrecorded(self, total_count: int, value: float = 0.0) -> Histogram:
        """Returns a copy in which observations of ``value`` make up the difference to ``total_count``."""
        result, missing = Histogram(self.bucket_bounds), max(0, total_count - self.count)
        result.bucket_counts, result.observed_sum = self.bucket_counts.copy(), self.observed_sum
        result.add(bisect_left(self.bucket_bounds, value), missing, missing * value)
        return result

    def cumulative_buckets(self) -> list[tuple[str, float]]:
        return cumulative_buckets(self.bucket_bounds, self.bucket_counts)


def cumulative_buckets(bounds: Sequence[float], row: Sequence[float]) -> list[tuple[str, float]]:
    """Returns each bucket's ``le`` label and cumulative count. ``row`` starts with the counts by bucket."""
    return list(zip((*map(str, bounds), "+Inf"), map(float, accumulate(row)), strict=False))


class Series(NamedTuple):
    """A copy of a histogram, with its labels."""

    labels: dict[str, str]
    bounds: Sequence[float]
    bucket_counts: list[int]
    observed_sum: float


class HistogramFamily(Metric):
    """Collected histograms. They stay compact in ``series`` until somebody reads ``samples``."""

    series: list[Series]

    def __init__(self, name: str, documentation: str, labels: Sequence[str] = ()) -> None:
        super().__init__(name, documentation, "histogram")
        self._label_names = labels

    def add_histogram(self, label_values: Iterable[str], histogram: Histogram) -> None:
        labels = dict(zip(self._label_names, label_values, strict=True))
        self.series.append(
            Series(labels, histogram.bucket_bounds, histogram.bucket_counts.copy(), histogram.observed_sum)
        )

    @property
    def samples(self) -> list[Sample]:
        for labels, bounds, counts, total in self.series:
            self._samples += [
                Sample(f"{self.name}_bucket", {**labels, "le": bound}, count)
                for bound, count in cumulative_buckets(bounds, counts)
            ]
            self._samples.append(Sample(f"{self.name}_count", labels, float(sum(counts))))
            self._samples.append(Sample(f"{self.name}_sum", labels, total))
        self.series = []
        return self._samples

    @samples.setter
    def samples(self, samples: list[Sample]) -> None:
        self._samples = samples
        self.series = []


class LabeledHistograms(dict[tuple[str, ...], Histogram]):
    """A collector of histograms by their label values. A lookup creates a missing one."""

    # The registry keeps collectors in a dictionary.
    __hash__ = object.__hash__  # type: ignore[assignment]
    __eq__ = object.__eq__

    def __init__(self, name: str, documentation: str, labels: Sequence[str], bounds: Sequence[float]) -> None:
        self._name, self._documentation, self._label_names, self._bounds = name, documentation, labels, bounds

    def __missing__(self, label_values: tuple[str, ...]) -> Histogram:
        histogram = self[label_values] = Histogram(self._bounds)
        return histogram

    def family(self) -> HistogramFamily:
        family = HistogramFamily(self._name, self._documentation, self._label_names)
        # The copy is for components that render their metrics in a thread.
        for label_values, histogram in self.copy().items():
            family.add_histogram(label_values, histogram)
        return family

    def collect(self) -> Iterable[Metric]:
        return [self.family()]
