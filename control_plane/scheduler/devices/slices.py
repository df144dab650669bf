"""Assembles ResourceSlices into device pools and finds the devices that each node can access.

Only the newest generation of a pool is used, and only when all of its slices are present.

Source: k8s.io/dynamic-resource-allocation/structured (pools).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from fractions import Fraction
from typing import Any, Final, NamedTuple

import msgspec

from control_plane.api import device_taints, quantity, v1
from control_plane.api.meta import Object, ObjectKey, key_of, name_of, resource_version_of, uid_of
from control_plane.api.node_affinity import matches_term
lazy from control_plane.lib.cel import devices as selectors
lazy from control_plane.lib.cel.errors import CompileError, EvaluationError

type Counters = dict[tuple[str, str], Fraction]
INVALID_POOL: Final = "invalid"
_MISSING_KEY_HINT: Final = (
    ". consider using CEL optional chaining (.? followed by orValue()) "
    "or guarding the check with has() for optional fields"
)


class DeviceId(NamedTuple):
    """Identifies a device within the cluster."""

    driver: str
    pool: str
    name: str

    def __str__(self) -> str:
        return "/".join(self)


def qualified_name(name: str, driver: str) -> str:
    """Qualifies an attribute or capacity name with the driver's domain if it has none."""
    return name if "/" in name else f"{driver}/{name}"


class Device(msgspec.Struct, eq=False):
    """A published device, with cached selector results.

    ``place`` holds the node selection fields, from the device or its slice. Attributes and capacities are
    keyed by qualified name. Each capacity also keeps its published name.
    """

    id: DeviceId
    spec: Object
    place: Object
    taints: tuple[Object, ...]
    attributes: Mapping[str, tuple[str, Any]]
    capacity: Mapping[str, tuple[str, Object]]
    counters: Counters
    shared: bool
    _cel_variable: Any = None
    _selected: dict[str, bool | str] = msgspec.field(default_factory=dict)

    def matches_selector(self, expression: str) -> bool | str:
        """Returns whether a CEL selector matches, or an error message. The result is cached."""
        cached_match = self._selected.get(expression)
        if cached_match is None:
            cached_match = self._selected[expression] = self._evaluate_selector(expression)
        return cached_match

    def _evaluate_selector(self, expression: str) -> bool | str:
        try:
            if self._cel_variable is None:
                self._cel_variable = selectors.build_device_variable(self.id.driver, self.spec)
            return selectors.matches_device(expression, self._cel_variable)
        except CompileError as error:
            return f"CEL compile error: {error}"
        except EvaluationError as error:
            return f"CEL runtime error: {error}" + (_MISSING_KEY_HINT if "no such key:" in str(error) else "")


class Pool(msgspec.Struct, eq=False):
    """A resource pool with its shared counters and the devices that consume them.

    ``problem`` says why no device can be allocated from it, or is empty.
    """

    name: str
    counters: Counters
    consumers: Sequence[Device]
    problem: str


class NodeDevices(msgspec.Struct, frozen=True):
    """The devices of a pool that one node can access."""

    pool: Pool
    devices: tuple[Device, ...]
    problem: str


def _parse_counters(counter_sets: Iterable[Object], name: str) -> Counters:
    return {
        (counter_set[name], counter): quantity.parse(value["value"])
        for counter_set in counter_sets
        for counter, value in (counter_set.get("counters") or {}).items()
    }


def _is_available_on_node(node_access: Object, node: v1.Node) -> bool:
    """Returns whether a slice or device is available on a node."""
    if node_access.get("nodeName"):
        return bool(node_access["nodeName"] == name_of(node))
    terms = (node_access.get("nodeSelector") or {}).get("nodeSelectorTerms") or ()
    return bool(node_access.get("allNodes")) or any(matches_term(term, node) for term in terms)


def read_devices(slice_: Object, rules: Iterable[Object] = ()) -> tuple[Device, ...]:
    spec = slice_["spec"]
    driver, pool = spec["driver"], spec["pool"]["name"]
    parsed_devices = []
    for device in spec.get("devices") or ():
        id_ = DeviceId(driver, pool, device["name"])
        taints = [rule["spec"]["taint"] for rule in rules if device_taints.rule_selects_device(rule, *id_)]
        # A fully qualified name takes precedence over its short form.
        attributes, capacity = (
            sorted((device.get(field) or {}).items(), key=lambda item: "/" in item[0])
            for field in ("attributes", "capacity")
        )
        parsed_devices.append(
            Device(
                id=id_,
                spec=device,
                place=device if spec.get("perDeviceNodeSelection") else spec,
                taints=(*(device.get("taints") or ()), *taints),
                attributes={
                    qualified_name(name, driver): next(iter(value.items()))
                    for name, value in attributes
                    if value
                },
                capacity={qualified_name(name, driver): (name, value) for name, value in capacity},
                counters=_parse_counters(device.get("consumesCounters") or (), "counterSet"),
                shared=bool(device.get("allowMultipleAllocations")),
            )
        )
    return tuple(parsed_devices)


class Slices:
    """Caches the devices that each node can access. Unchanged slices are not parsed again."""

    def __init__(
        self, slices: Callable[[], Iterable[Object]] = tuple, rules: Callable[[], Iterable[Object]] = tuple
    ) -> None:
        self._list_resource_slices, self._list_device_taint_rules = slices, rules
        self._parsed_slices: dict[ObjectKey, tuple[tuple[str, str], tuple[Device, ...]]] = {}
        self._is_cache_current = False
        self._node_table_version = -1
        #: Each slice's devices and pool. Node-local slices are keyed by node name.
        self._node_local_pools: dict[str, list[tuple[int, Pool, tuple[Device, ...]]]] = {}
        self._multi_node_pools: list[tuple[int, Pool, tuple[Device, ...]]] = []
        self._devices_by_node: dict[str, tuple[NodeDevices, ...]] = {}

    def invalidate(self, *, rules: bool = False) -> None:
        """Invalidates the cache. ``rules`` means that a DeviceTaintRule changed, not a slice."""
        self._is_cache_current = False
        if rules:
            self._parsed_slices.clear()

    def devices_for_node(self, node: v1.Node, version: int) -> tuple[NodeDevices, ...]:
        """Returns a node's devices by pool. Pools with binding conditions come last.

        ``version`` must change whenever node labels do.
        """
        if not self._is_cache_current:
            self._gather_pools()
        if version != self._node_table_version or not self._is_cache_current:
            self._devices_by_node.clear()
            self._node_table_version, self._is_cache_current = version, True
        name = name_of(node)
        cached_devices = self._devices_by_node.get(name)
        if cached_devices is None:
            cached_devices = self._devices_by_node[name] = self._compute_node_devices(node)
        return cached_devices

    def _gather_pools(self) -> None:
        rules = tuple(self._list_device_taint_rules())
        newest_slices: dict[tuple[str, str], list[Object]] = {}
        for resource_slice in self._list_resource_slices():
            spec = resource_slice["spec"]
            pool_slices = newest_slices.setdefault((spec["driver"], spec["pool"]["name"]), [])
            generation_delta = (
                _pool_generation(resource_slice) - _pool_generation(pool_slices[0]) if pool_slices else 0
            )
            if generation_delta > 0:
                pool_slices.clear()
            if generation_delta >= 0:
                pool_slices.append(resource_slice)
        parsed_devices = {}
        pools: list[tuple[bool, tuple[str, str], list[tuple[Object, tuple[Device, ...]]]]] = []
        for (driver, name), members in newest_slices.items():
            parts = []
            for resource_slice in sorted(members, key=name_of):
                slice_version = uid_of(resource_slice), resource_version_of(resource_slice)
                known_devices = self._parsed_slices.get(key_of(resource_slice))
                if known_devices is None or known_devices[0] != slice_version:
                    known_devices = slice_version, read_devices(resource_slice, rules)
                parsed_devices[key_of(resource_slice)] = known_devices
                parts.append((resource_slice, known_devices[1]))
            has_binding_conditions = any(
                device.spec.get("bindingConditions") for _, devices in parts for device in devices
            )
            pools.append((has_binding_conditions, (driver, name), parts))
        self._parsed_slices = parsed_devices
        self._node_local_pools, self._multi_node_pools = {}, []
        for number, (_, pool_id, parts) in enumerate(sorted(pools, key=lambda pool: pool[:2])):
            pool = _build_pool("/".join(pool_id), parts)
            for resource_slice, devices in parts:
                node = resource_slice["spec"].get("nodeName")
                target = self._node_local_pools.setdefault(node, []) if node else self._multi_node_pools
                target.append((number, pool, devices))

    def _compute_node_devices(self, node: v1.Node) -> tuple[NodeDevices, ...]:
        accessible_pools: dict[int, tuple[Pool, list[Device]]] = {}
        for pool_index, pool, devices in (
            *self._node_local_pools.get(name_of(node), ()),
            *self._multi_node_pools,
        ):
            node_devices = [device for device in devices if _is_available_on_node(device.place, node)]
            if node_devices:
                accessible_pools.setdefault(pool_index, (pool, []))[1].extend(node_devices)
        result = []
        for _, (pool, all_devices) in sorted(accessible_pools.items(), key=lambda item: item[0]):
            has_duplicates = len({device.id for device in all_devices}) < len(all_devices)
            result.append(
                NodeDevices(
                    pool, tuple(all_devices), pool.problem or (INVALID_POOL if has_duplicates else "")
                )
            )
        return tuple(result)


def _pool_generation(resource_slice: Object) -> int:
    return int(resource_slice["spec"]["pool"].get("generation") or 0)


def _build_pool(name: str, parts: Sequence[tuple[Object, tuple[Device, ...]]]) -> Pool:
    counter_sets = [
        counter_set for slice_, _ in parts for counter_set in slice_["spec"].get("sharedCounters") or ()
    ]
    counters = _parse_counters(counter_sets, "name")
    consumers = [device for _, devices in parts for device in devices if device.counters]
    names = [counter_set["name"] for counter_set in counter_sets]
    counters_exist = all(device.counters.keys() <= counters.keys() for device in consumers)
    problem = "" if counters_exist and len(set(names)) == len(names) else INVALID_POOL
    if len(parts) != int(parts[0][0]["spec"]["pool"].get("resourceSliceCount") or 0):
        problem = "being updated"
    return Pool(name, counters, consumers, problem)
