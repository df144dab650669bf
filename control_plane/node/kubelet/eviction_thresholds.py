"""Parses eviction thresholds, compares them with observations and formats eviction messages.

Source: kubernetes pkg/kubelet/eviction/{helpers,types}.go.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from fractions import Fraction
from typing import Final

import msgspec

from control_plane.api import quantity, v1
from control_plane.component_base.flags import UsageError
from control_plane.lib.duration import parse_duration
from control_plane.node.kubelet import pod_util

SIGNALS: Final[Mapping[str, tuple[str, str]]] = {
    "memory.available": ("MemoryPressure", "memory"),
    "allocatableMemory.available": ("MemoryPressure", "memory"),
    "nodefs.available": ("DiskPressure", "ephemeral-storage"),
    "nodefs.inodesFree": ("DiskPressure", "inodes"),
    "imagefs.available": ("DiskPressure", "ephemeral-storage"),
    "imagefs.inodesFree": ("DiskPressure", "inodes"),
    "containerfs.available": ("DiskPressure", "ephemeral-storage"),
    "containerfs.inodesFree": ("DiskPressure", "inodes"),
    "pid.available": ("PIDPressure", "pids"),
}
"""Maps each signal to its node condition and resource."""


class Threshold(msgspec.Struct, frozen=True, kw_only=True):
    """An eviction threshold with its minimum reclaim.

    Each is either an amount or a fraction of capacity. ``grace`` is in seconds, and 0 for a hard threshold.
    """

    signal: str
    amount: int = 0
    fraction: float = 0.0
    grace: float = 0.0
    hard: bool = True
    reclaim_amount: int = 0
    reclaim_fraction: float = 0.0

    def limit(self, capacity: int) -> int:
        return int(capacity * self.fraction) if self.fraction else self.amount

    def reclaim(self, capacity: int) -> int:
        return int(capacity * self.reclaim_fraction) if self.reclaim_fraction else self.reclaim_amount


class Observation(msgspec.Struct, frozen=True):
    """A measurement of one eviction signal."""

    available: int
    capacity: int


def parse(
    hard: Mapping[str, str],
    soft: Mapping[str, str],
    soft_grace: Mapping[str, str],
    reclaim: Mapping[str, str],
) -> tuple[Threshold, ...]:
    """Parses the hard and soft thresholds.

    Raises: UsageError for an invalid signal or value.
    """
    made = [_one(signal, text, reclaim, hard=True, grace=0.0) for signal, text in hard.items()]
    for signal, text in soft.items():
        if signal not in soft_grace:
            raise UsageError(
                f"evictionSoft: grace period must be specified for the soft eviction threshold {signal}"
            )
        made.append(_one(signal, text, reclaim, hard=False, grace=parse_duration(soft_grace[signal])))
    return tuple(threshold for threshold in made if threshold.amount or 0 < threshold.fraction < 1)


def of_pods(given: Iterable[Threshold]) -> Iterator[Threshold]:
    """Derives an allocatableMemory.available threshold from the hard memory.available threshold."""
    for threshold in given:
        if threshold.hard and threshold.signal == "memory.available":
            yield msgspec.structs.replace(threshold, signal="allocatableMemory.available")


def _one(signal: str, text: str, reclaim: Mapping[str, str], *, hard: bool, grace: float) -> Threshold:
    if signal not in SIGNALS:
        raise UsageError(f"eviction: unknown signal {signal!r}: {', '.join(SIGNALS)}")
    try:
        amount, fraction = _size(text)
        least, least_fraction = _size(reclaim.get(signal, "0"))
    except ValueError as error:
        raise UsageError(f"eviction: {signal}: {text!r}: {error}") from error
    return Threshold(
        signal=signal,
        amount=amount,
        fraction=fraction,
        grace=grace,
        hard=hard,
        reclaim_amount=least,
        reclaim_fraction=least_fraction,
    )


def _size(text: str) -> tuple[int, float]:
    """Parses a quantity or percentage into an amount and a fraction.

    Raises: ValueError.
    """
    return (0, float(text[:-1]) / 100) if text.endswith("%") else (quantity.value(text), 0.0)


def met(
    thresholds: Collection[Threshold],
    seen: Mapping[str, Observation],
    already: Collection[Threshold] = (),
) -> tuple[Threshold, ...]:
    """Returns the thresholds that are met. Those in ``already`` stay met until the minimum is reclaimed."""
    crossed = []
    for threshold in thresholds:
        observation = seen.get(threshold.signal)
        if observation is None or observation.capacity <= 0:
            continue
        extra = threshold.reclaim(observation.capacity) if threshold in already else 0
        if observation.available < threshold.limit(observation.capacity) + extra:
            crossed.append(threshold)
    return tuple(crossed)


def message(resource: str, threshold: Threshold, seen: Observation) -> str:
    text = f"The node was low on resource: {resource}. "
    limit = threshold.limit(seen.capacity)
    amounts = _amount(limit, resource), _amount(seen.available, resource)
    return f"{text}Threshold quantity: {amounts[0]}, available: {amounts[1]}. "


def offenders(pod: v1.Pod, resource: str, usage: Mapping[str, int]) -> str:
    """Names the containers that use more than they request."""
    text = ""
    for container in pod_util.containers(pod):
        name, used = container["name"], usage.get(container["name"], 0)
        request = ((container.get("resources") or {}).get("requests") or {}).get(resource, "0")
        if used > quantity.value(request):
            numbers = f"was using {_amount(used, resource)}, request is {request}"
            text += f"Container {name} {numbers}, has larger consumption of {resource}. "
    return text


def _amount(number: int, resource: str) -> str:
    counted = resource in ("inodes", "pids")
    return quantity.render(
        Fraction(number), quantity.Format.DECIMAL_SI if counted else quantity.Format.BINARY_SI
    )
