"""Parses eviction thresholds, compares them with observations and formats eviction messages.

Source: kubernetes pkg/kubelet/eviction/{helpers,types}.go.
"""

import logging
import struct
from collections.abc import Collection, Iterable, Iterator, Mapping
from fractions import Fraction
from typing import Final

import msgspec

from control_plane.api import meta, quantity, v1
from control_plane.component_base.flags import UsageError
from control_plane.lib.duration import parse_duration
from control_plane.node.kubelet import pod_util

log = logging.getLogger(__name__)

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
_DISABLED: Final = ("0%", "100%")
"""These values turn a threshold off, so a soft one needs no grace period."""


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
    format: quantity.Format = quantity.Format.BINARY_SI

    def threshold_quantity(self, capacity: int) -> int:
        return int(capacity * self.fraction) if self.fraction else self.amount

    def minimum_reclaim(self, capacity: int) -> int:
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
    thresholds = [
        _parse_threshold(signal, text, reclaim, hard=True, grace=0.0) for signal, text in hard.items()
    ]
    for signal, text in soft.items():
        if text in _DISABLED and signal in SIGNALS:
            continue
        if signal not in soft_grace:
            raise UsageError(
                f"evictionSoft: grace period must be specified for the soft eviction threshold {signal}"
            )
        grace = parse_duration(soft_grace[signal])
        thresholds.append(_parse_threshold(signal, text, reclaim, hard=not grace, grace=grace))
    return tuple(threshold for threshold in thresholds if threshold.amount > 0 or 0 < threshold.fraction < 1)


def allocatable_memory_thresholds(thresholds: Iterable[Threshold]) -> Iterator[Threshold]:
    """Derives an allocatableMemory.available threshold from the hard memory.available threshold."""
    for threshold in thresholds:
        if threshold.hard and threshold.signal == "memory.available":
            yield msgspec.structs.replace(threshold, signal="allocatableMemory.available")


def _parse_threshold(
    signal: str, text: str, min_reclaims: Mapping[str, str], *, hard: bool, grace: float
) -> Threshold:
    if signal not in SIGNALS:
        raise UsageError(f"eviction: unknown signal {signal!r}: {', '.join(SIGNALS)}")
    try:
        amount, fraction = _parse_quantity_or_percent(text)
        min_reclaim, least_fraction = _parse_quantity_or_percent(min_reclaims.get(signal, "0"))
    except ValueError as error:
        raise UsageError(f"eviction: {signal}: {text!r}: {error}") from error
    if amount < 0 or not 0 <= fraction <= 1:
        log.warning("eviction: %s: ignoring %r: expected a positive quantity or 0%% to 100%%", signal, text)
    return Threshold(
        format=quantity.Format.BINARY_SI if text.endswith("%") else quantity.format_of(text),
        signal=signal,
        amount=amount,
        fraction=fraction,
        grace=grace,
        hard=hard,
        reclaim_amount=min_reclaim,
        reclaim_fraction=least_fraction,
    )


def _parse_quantity_or_percent(text: str) -> tuple[int, float]:
    """Parses a quantity or percentage into an amount and a fraction.

    Raises: ValueError.
    """
    if not text.endswith("%"):
        return quantity.value(text), 0.0
    # Upstream computes in single precision, which shows in a node's allocatable ephemeral storage.
    return 0, _single_precision(_single_precision(float(text[:-1])) / 100)


def _single_precision(value: float) -> float:
    return float(struct.unpack("f", struct.pack("f", value))[0])


def thresholds_met(
    thresholds: Collection[Threshold],
    observations: Mapping[str, Observation],
    already: Collection[Threshold] = (),
) -> tuple[Threshold, ...]:
    """Returns the thresholds that are met. Those in ``already`` stay met until the minimum is reclaimed."""
    met_thresholds = []
    for threshold in thresholds:
        observation = observations.get(threshold.signal)
        if observation is None or observation.capacity <= 0:
            continue
        min_reclaim = threshold.minimum_reclaim(observation.capacity) if threshold in already else 0
        if observation.available < threshold.threshold_quantity(observation.capacity) + min_reclaim:
            met_thresholds.append(threshold)
    return tuple(met_thresholds)


def eviction_message(resource: str, threshold: Threshold, observed: Observation) -> str:
    text = f"The node was low on resource: {resource}. "
    limit = threshold.threshold_quantity(observed.capacity)
    amounts = quantity.render(Fraction(limit), threshold.format), _format_amount(observed.available, resource)
    return f"{text}Threshold quantity: {amounts[0]}, available: {amounts[1]}. "


def offending_containers_message(pod: v1.Pod, resource: str, usage: Mapping[str, int]) -> str:
    """Names the containers that use more than they request."""
    return "".join(
        _consumption_message(f"Container {name}", used_amount, request, resource)
        for name, used_amount, request in _containers_above_request(pod, resource, usage)
    )


def pod_consumption_message(pod: v1.Pod, resource: str, used: int) -> str:
    """Compares a pod's memory usage with its pod-level request, if it has one."""
    request = _pod_level_request(pod, resource)
    return _consumption_message(f"Pod {meta.name_of(pod)}", used, request, resource) if request else ""


def event_annotations(pod: v1.Pod, resource: str, used: int, usage: Mapping[str, int]) -> dict[str, str]:
    """Returns the annotations of an Evicted Event. ``used`` is for the pod, ``usage`` by container."""
    containers = list(_containers_above_request(pod, resource, usage))
    result = {
        "offending_containers": ",".join(name for name, _, _ in containers),
        "offending_containers_usage": ",".join(
            _format_amount(amount, resource) for _, amount, _ in containers
        ),
        "starved_resource": resource,
    }
    if _pod_level_request(pod, resource):
        result |= {"offending_pod": meta.name_of(pod), "offending_pod_usage": _format_amount(used, resource)}
    return result


def _pod_level_request(pod: v1.Pod, resource: str) -> str | None:
    return ((pod_util.spec_of(pod).get("resources") or {}).get("requests") or {}).get(resource)


def _containers_above_request(
    pod: v1.Pod, resource: str, usage: Mapping[str, int]
) -> Iterator[tuple[str, int, str]]:
    for container in (*pod_util.containers(pod), *pod_util.init_containers(pod)):
        used_amount = usage.get(container["name"], 0)
        request = ((container.get("resources") or {}).get("requests") or {}).get(resource, "0")
        if used_amount > quantity.value(request):
            yield container["name"], used_amount, request


def _consumption_message(subject: str, used_amount: int, request: str, resource: str) -> str:
    usage_text = f"was using {_format_amount(used_amount, resource)}, request is {request}"
    return f"{subject} {usage_text}, has larger consumption of {resource}. "


def _format_amount(amount: int, resource: str) -> str:
    is_count = resource in ("inodes", "pids")
    return quantity.render(
        Fraction(amount), quantity.Format.DECIMAL_SI if is_count else quantity.Format.BINARY_SI
    )
