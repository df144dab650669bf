"""The last two measurements of every node and container, and the use between them. Pure.

CPU is a counter, so a rate needs two points of one life of the container; whoever has only one has no
metrics yet.

Source: sigs.k8s.io/metrics-server/pkg/storage.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple, Protocol

import msgspec

from control_plane.api.meta import ObjectKey

#: A container that is younger than this (seconds) is not measured from its start: the rate would be too
#: rough.
_FRESH = 10.0


class Point(msgspec.Struct, frozen=True):
    """``cpu`` in core-seconds since ``started``, ``memory`` in bytes; times in seconds since the epoch."""

    started: float
    taken: float
    cpu: float
    memory: int


class Batch(msgspec.Struct, frozen=True):
    """What one kubelet told: the node, and its pods' containers by name."""

    node: Point
    pods: Mapping[ObjectKey, Mapping[str, Point]]


class Usage(msgspec.Struct, frozen=True):
    """``cpu`` in cores over the ``window`` (seconds) that ended at ``taken``; ``memory`` in bytes, then."""

    taken: float
    window: float
    cpu: float
    memory: int


class Measurements(Protocol):
    """What the API answers with."""

    def node(self, name: str) -> Usage | None: ...

    def pod(self, key: ObjectKey) -> dict[str, Usage] | None:
        """By container."""


class _Series(NamedTuple):
    last: Point
    previous: Point | None

    def usage(self) -> Usage | None:
        last, previous = self
        if previous is None or last.started < previous.started or last.cpu < previous.cpu:
            return None
        window = last.taken - previous.taken
        return Usage(last.taken, window, (last.cpu - previous.cpu) / window, last.memory)


def _followed(point: Point, series: _Series | None, resolution: float) -> _Series:
    """The series with a new point. A restart begins it anew; a point that is no newer replaces the last."""
    if _FRESH <= point.taken - point.started < resolution:
        return _Series(point, Point(point.started, point.started, 0.0, point.memory))
    if series is None or point.started >= series.last.taken:
        return _Series(point, None)
    if point.taken > series.last.taken:
        return _Series(point, series.last)
    previous = series.previous
    return _Series(point, previous if previous is not None and previous.taken < point.taken else None)


class Storage:
    """``resolution``: seconds between two rounds of measurements."""

    def __init__(self, resolution: float) -> None:
        self._resolution = resolution
        self._nodes: dict[str, _Series] = {}
        self._pods: dict[ObjectKey, dict[str, _Series]] = {}

    @property
    def ready(self) -> bool:
        """Whether there are metrics to answer with."""
        return any(series.previous is not None for series in self._nodes.values())

    def store(self, batches: Mapping[str, Batch]) -> None:
        """One round, by node. Who is not in it has no metrics any more."""
        self._nodes = {
            name: _followed(batch.node, self._nodes.get(name), self._resolution)
            for name, batch in batches.items()
        }
        pods: dict[ObjectKey, dict[str, _Series]] = {}
        for batch in batches.values():
            for key, containers in batch.pods.items():
                known = self._pods.get(key, {})
                pods[key] = {
                    name: _followed(point, known.get(name), self._resolution)
                    for name, point in containers.items()
                }
        self._pods = pods

    def node(self, name: str) -> Usage | None:
        series = self._nodes.get(name)
        return series.usage() if series is not None else None

    def pod(self, key: ObjectKey) -> dict[str, Usage] | None:
        """By container. None until every container has been measured twice: half a pod misleads
        autoscalers.
        """
        series = self._pods.get(key)
        if not series or any(item.previous is None for item in series.values()):
            return None
        found = ((name, item.usage()) for name, item in series.items())
        return {name: usage for name, usage in found if usage is not None}

    def counts(self) -> Iterable[tuple[str, int]]:
        """Points that can be answered with, for the metric ``metrics_server_storage_points``."""
        yield "node", sum(series.previous is not None for series in self._nodes.values())
        yield (
            "container",
            sum(item.previous is not None for series in self._pods.values() for item in series.values()),
        )
