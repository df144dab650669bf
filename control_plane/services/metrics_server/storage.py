"""Keeps the last two samples of each node and container, and computes usage from them.

CPU time is a counter, so there are no metrics until the same container instance has two samples.

Source: sigs.k8s.io/metrics-server/pkg/storage.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple, Protocol

import msgspec

from control_plane.api.meta import ObjectKey

#: The start of a container younger than this many seconds is not used as a sample, because the rate would be
#: inaccurate.
_FRESH = 10.0


class Point(msgspec.Struct, frozen=True):
    """A sample: ``cpu`` in core-seconds since ``started`` and ``memory`` in bytes. Times are Unix times."""

    started: float
    taken: float
    cpu: float
    memory: int


class Batch(msgspec.Struct, frozen=True):
    """The samples from one kubelet, for the node and for each pod's containers by name."""

    node: Point
    pods: Mapping[ObjectKey, Mapping[str, Point]]


class Usage(msgspec.Struct, frozen=True):
    """CPU usage in cores over the ``window`` seconds before ``taken``, and memory in bytes at that time."""

    taken: float
    window: float
    cpu: float
    memory: int


class UsageSource(Protocol):
    """The source of the usage figures that the API serves."""

    def node(self, name: str) -> Usage | None: ...

    def pod(self, key: ObjectKey) -> dict[str, Usage] | None:
        """Returns the pod's usage by container."""


class _Series(NamedTuple):
    last: Point
    previous: Point | None

    def usage(self) -> Usage | None:
        last_point, previous_point = self
        if (
            previous_point is None
            or last_point.started < previous_point.started
            or last_point.cpu < previous_point.cpu
        ):
            return None
        window = last_point.taken - previous_point.taken
        return Usage(
            last_point.taken, window, (last_point.cpu - previous_point.cpu) / window, last_point.memory
        )


def _add_point(metrics_point: Point, series: _Series | None, resolution: float) -> _Series:
    """Adds a sample. A restart resets the series, and a sample that is not newer replaces the last."""
    if _FRESH <= metrics_point.taken - metrics_point.started < resolution:
        return _Series(
            metrics_point, Point(metrics_point.started, metrics_point.started, 0.0, metrics_point.memory)
        )
    if series is None or metrics_point.started >= series.last.taken:
        return _Series(metrics_point, None)
    if metrics_point.taken > series.last.taken:
        return _Series(metrics_point, series.last)
    previous_point = series.previous
    return _Series(
        metrics_point,
        previous_point if previous_point is not None and previous_point.taken < metrics_point.taken else None,
    )


class Storage:
    """In-memory sample storage. ``resolution`` is the scrape interval in seconds."""

    def __init__(self, resolution: float) -> None:
        self._resolution_seconds = resolution
        self._series_by_node: dict[str, _Series] = {}
        self._series_by_pod: dict[ObjectKey, dict[str, _Series]] = {}

    @property
    def has_metrics(self) -> bool:
        """Whether there are metrics to serve."""
        return any(series.previous is not None for series in self._series_by_node.values())

    def store_batches(self, batches: Mapping[str, Batch]) -> None:
        """Stores one scrape, by node, and drops the nodes and pods that it does not include."""
        self._series_by_node = {
            name: _add_point(batch.node, self._series_by_node.get(name), self._resolution_seconds)
            for name, batch in batches.items()
        }
        pods: dict[ObjectKey, dict[str, _Series]] = {}
        for batch in batches.values():
            for key, containers in batch.pods.items():
                previous_series = self._series_by_pod.get(key, {})
                pods[key] = {
                    name: _add_point(metrics_point, previous_series.get(name), self._resolution_seconds)
                    for name, metrics_point in containers.items()
                }
        self._series_by_pod = pods

    def node(self, name: str) -> Usage | None:
        series = self._series_by_node.get(name)
        return series.usage() if series is not None else None

    def pod(self, key: ObjectKey) -> dict[str, Usage] | None:
        """Returns the usage by container, or None until every container has two samples.

        Partial usage would mislead autoscalers.
        """
        series = self._series_by_pod.get(key)
        if not series or any(item.previous is None for item in series.values()):
            return None
        usages = ((name, item.usage()) for name, item in series.items())
        return {name: usage for name, usage in usages if usage is not None}

    def series_counts(self) -> Iterable[tuple[str, int]]:
        """Counts the usable series for ``metrics_server_storage_points``."""
        yield "node", sum(series.previous is not None for series in self._series_by_node.values())
        yield (
            "container",
            sum(
                item.previous is not None
                for series in self._series_by_pod.values()
                for item in series.values()
            ),
        )
