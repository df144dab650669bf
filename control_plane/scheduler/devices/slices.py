"""Devices as their drivers publish them: pools, put together out of ResourceSlices, and who reaches what.

A pool counts in its newest generation, and only once all of its slices are there.

Source: k8s.io/dynamic-resource-allocation/structured (pools).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from fractions import Fraction
from typing import Any, Final, NamedTuple

import msgspec

from control_plane.api import device_taints, quantity, v1
from control_plane.api.meta import Object, ObjectKey, key_of, name_of, resource_version_of, uid_of
from control_plane.api.node_affinity import matches_term

Counters = dict[tuple[str, str], Fraction]
INVALID: Final = "invalid"


class DeviceId(NamedTuple):
    driver: str
    pool: str
    name: str

    def __str__(self) -> str:
        return "/".join(self)


def full_name(name: str, driver: str) -> str:
    """Names of attributes and capacities without a domain have the driver's."""
    return name if "/" in name else f"{driver}/{name}"


class Device(msgspec.Struct, eq=False):
    """``place``: what says on which nodes it is, the device itself or its slice. Attributes and capacities go
    by their full names; a capacity comes with the name that it was published under."""

    id: DeviceId
    spec: Object
    place: Object
    taints: tuple[Object, ...]
    attributes: Mapping[str, tuple[str, Any]]
    capacity: Mapping[str, tuple[str, Object]]
    counters: Counters
    shared: bool
    _variable: Any = None
    _selected: dict[str, bool | str] = msgspec.field(default_factory=dict)

    def selected(self, expression: str) -> bool | str:
        """Whether a selector wants it, or why nobody can tell. It is asked once."""
        found = self._selected.get(expression)
        if found is None:
            found = self._selected[expression] = self._select(expression)
        return found

    def _select(self, expression: str) -> bool | str:
        # Only now: a scheduler of a cluster without devices does without expressions.
        from control_plane.lib.cel import devices as selectors
        from control_plane.lib.cel.errors import CompileError, EvaluationError

        try:
            if self._variable is None:
                self._variable = selectors.variable(self.id.driver, self.spec)
            return selectors.selects(expression, self._variable)
        except CompileError as error:
            return f"CEL compile error: {error}"
        except EvaluationError as error:
            return f"CEL runtime error: {error}"


class Pool(msgspec.Struct, eq=False):
    """``consumers``: its devices that take from the counters. ``problem``: why none is given away."""

    name: str
    counters: Counters
    consumers: Sequence[Device]
    problem: str


class Part(msgspec.Struct, frozen=True):
    """What one node reaches of a pool."""

    pool: Pool
    devices: tuple[Device, ...]
    problem: str


def _counters(sets: Iterable[Object], name: str) -> Counters:
    return {
        (one[name], counter): quantity.parse(value["value"])
        for one in sets
        for counter, value in (one.get("counters") or {}).items()
    }


def _reaches(place: Object, node: v1.Node) -> bool:
    """Whether a slice, or a device, is there for a node."""
    if place.get("nodeName"):
        return bool(place["nodeName"] == name_of(node))
    terms = (place.get("nodeSelector") or {}).get("nodeSelectorTerms") or ()
    return bool(place.get("allNodes")) or any(matches_term(term, node) for term in terms)


def read_devices(slice_: Object, rules: Iterable[Object] = ()) -> tuple[Device, ...]:
    spec = slice_["spec"]
    driver, pool = spec["driver"], spec["pool"]["name"]
    found = []
    for device in spec.get("devices") or ():
        id_ = DeviceId(driver, pool, device["name"])
        taints = [rule["spec"]["taint"] for rule in rules if device_taints.selects(rule, *id_)]
        # What names the driver's domain itself counts more than the short form.
        attributes, capacity = (
            sorted((device.get(field) or {}).items(), key=lambda item: "/" in item[0])
            for field in ("attributes", "capacity")
        )
        found.append(
            Device(
                id=id_,
                spec=device,
                place=device if spec.get("perDeviceNodeSelection") else spec,
                taints=(*(device.get("taints") or ()), *taints),
                attributes={
                    full_name(name, driver): next(iter(value.items())) for name, value in attributes if value
                },
                capacity={full_name(name, driver): (name, value) for name, value in capacity},
                counters=_counters(device.get("consumesCounters") or (), "counterSet"),
                shared=bool(device.get("allowMultipleAllocations")),
            )
        )
    return tuple(found)


class Slices:
    """What all nodes reach. Slices that did not change are not read again."""

    def __init__(
        self, slices: Callable[[], Iterable[Object]] = tuple, rules: Callable[[], Iterable[Object]] = tuple
    ) -> None:
        self._slices, self._rules = slices, rules
        self._read: dict[ObjectKey, tuple[tuple[str, str], tuple[Device, ...]]] = {}
        self._is_current = False
        self._version = -1
        #: Devices by their slice, with their pool; those of one node by its name, and those of several.
        self._local: dict[str, list[tuple[int, Pool, tuple[Device, ...]]]] = {}
        self._wide: list[tuple[int, Pool, tuple[Device, ...]]] = []
        self._parts: dict[str, tuple[Part, ...]] = {}

    def changed(self, *, rules: bool = False) -> None:
        """``rules``: it was a rule about taints, not a slice."""
        self._is_current = False
        if rules:
            self._read.clear()

    def at(self, node: v1.Node, version: int) -> tuple[Part, ...]:
        """``version``: of the nodes' labels. Pools that have to prepare devices first come last."""
        if not self._is_current:
            self._gather()
        if version != self._version or not self._is_current:
            self._parts.clear()
            self._version, self._is_current = version, True
        name = name_of(node)
        found = self._parts.get(name)
        if found is None:
            found = self._parts[name] = self._parts_of(node)
        return found

    def _gather(self) -> None:
        rules = tuple(self._rules())
        newest: dict[tuple[str, str], list[Object]] = {}
        for one in self._slices():
            spec = one["spec"]
            known = newest.setdefault((spec["driver"], spec["pool"]["name"]), [])
            ahead = _generation(one) - _generation(known[0]) if known else 0
            if ahead > 0:
                known.clear()
            if ahead >= 0:
                known.append(one)
        read = {}
        pools: list[tuple[bool, str, list[tuple[Object, tuple[Device, ...]]]]] = []
        for (driver, name), members in newest.items():
            parts = []
            for one in sorted(members, key=name_of):
                stamp = uid_of(one), resource_version_of(one)
                known_devices = self._read.get(key_of(one))
                if known_devices is None or known_devices[0] != stamp:
                    known_devices = stamp, read_devices(one, rules)
                read[key_of(one)] = known_devices
                parts.append((one, known_devices[1]))
            slow = any(device.spec.get("bindingConditions") for _, devices in parts for device in devices)
            pools.append((slow, f"{driver}/{name}", parts))
        self._read = read
        self._local, self._wide = {}, []
        for number, (_, name, parts) in enumerate(sorted(pools, key=lambda pool: pool[:2])):
            pool = _pool(name, parts)
            for one, devices in parts:
                node = one["spec"].get("nodeName")
                where = self._local.setdefault(node, []) if node else self._wide
                where.append((number, pool, devices))

    def _parts_of(self, node: v1.Node) -> tuple[Part, ...]:
        reached: dict[int, tuple[Pool, list[Device]]] = {}
        for number, pool, devices in (*self._local.get(name_of(node), ()), *self._wide):
            here = [device for device in devices if _reaches(device.place, node)]
            if here:
                reached.setdefault(number, (pool, []))[1].extend(here)
        found = []
        for _, (pool, all_devices) in sorted(reached.items(), key=lambda item: item[0]):
            twice = len({device.id for device in all_devices}) < len(all_devices)
            found.append(Part(pool, tuple(all_devices), pool.problem or (INVALID if twice else "")))
        return tuple(found)


def _generation(one: Object) -> int:
    return int(one["spec"]["pool"].get("generation") or 0)


def _pool(name: str, parts: Sequence[tuple[Object, tuple[Device, ...]]]) -> Pool:
    sets = [one for slice_, _ in parts for one in slice_["spec"].get("sharedCounters") or ()]
    counters = _counters(sets, "name")
    consumers = [device for _, devices in parts for device in devices if device.counters]
    names = [one["name"] for one in sets]
    known = all(device.counters.keys() <= counters.keys() for device in consumers)
    problem = "" if known and len(set(names)) == len(names) else INVALID
    if len(parts) != int(parts[0][0]["spec"]["pool"].get("resourceSliceCount") or 0):
        problem = "being updated"
    return Pool(name, counters, consumers, problem)
