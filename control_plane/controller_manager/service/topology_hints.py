"""Computes the topology hints that tell proxies which endpoints to use for a node or zone.

``trafficDistribution`` keeps traffic local regardless of load. The ``topology-mode: Auto`` annotation
distributes endpoints in proportion to each zone's CPU, and sets no hints if that would overload an endpoint.

Source: k8s.io/endpointslice (trafficdist, topologycache), KEP-2433, KEP-3015, KEP-4444.
"""

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from control_plane.api import quantity, v1
from control_plane.api.meta import annotations_of, is_condition_true, labels_of

ZONE: Final = "topology.kubernetes.io/zone"
#: The older annotation takes precedence.
_MODES: Final = ("service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode")
_CONTROL_PLANE: Final = ("node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master")
_DISTRIBUTIONS: Final = ("PreferClose", "PreferSameZone", "PreferSameNode")
#: The fraction by which an endpoint's load may exceed an even share.
_OVERLOAD: Final = 0.2

ENABLED: Final = "Topology Aware Hints has been enabled"
DISABLED: Final = "Topology Aware Hints has been disabled"
_NO_NODE_INFO: Final = (
    "Insufficient Node information: allocatable CPU or zone not specified on one or more nodes"
)
_NO_ZONE: Final = "One or more endpoints do not have a zone specified"
_NOTHING: Final = "No hints allocated for zones"
_TOO_FEW: Final = "Insufficient number of endpoints"
_OVERLOADED: Final = (
    "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold"
)


class Slot(msgspec.Struct):
    """The desired contents of one EndpointSlice. ``item`` is the existing slice, if any."""

    item: v1.EndpointSlice | None
    ports: tuple[tuple[str, str, int, str], ...]
    endpoints: list[v1.Endpoint]


class _Share(msgspec.Struct, frozen=True):
    """The desired and maximum number of endpoints for a zone."""

    wanted: float
    most: int


def has_auto_topology_mode(service: v1.Service) -> bool:
    annotations = annotations_of(service)
    mode = next((annotations[name] for name in _MODES if name in annotations), "")
    return mode in ("Auto", "auto")


def node_capacity_key(node: v1.Node) -> tuple[object, ...]:
    """Returns the node properties that ``zone_cpu_shares`` depends on."""
    allocatable = (node.get("status") or {}).get("allocatable") or {}
    return is_condition_true(node, "Ready"), allocatable.get("cpu"), labels_of(node)


def set_distribution_hints(slots: Iterable[Slot], distribution: str | None) -> None:
    """Sets the hints for ``spec.trafficDistribution``. An unknown value sets none."""
    for endpoint in _ready_endpoints(slots) if distribution in _DISTRIBUTIONS else ():
        hints: v1.EndpointHints = {}
        if endpoint.get("zone"):
            hints["forZones"] = [{"name": endpoint["zone"]}]
        if endpoint.get("nodeName") and distribution == "PreferSameNode":
            hints["forNodes"] = [{"name": endpoint["nodeName"]}]
        if hints:
            endpoint["hints"] = hints


def zone_cpu_shares(nodes: Iterable[v1.Node]) -> dict[str, float]:
    """Returns each zone's share of CPU, or nothing for one zone or a node without zone or CPU data."""
    cpu_by_zone: Counter[str] = Counter()
    for node in nodes:
        labels = labels_of(node)
        if any(name in labels for name in _CONTROL_PLANE) or not is_condition_true(node, "Ready"):
            continue
        allocatable = (node.get("status") or {}).get("allocatable") or {}
        cpu = quantity.milli_value(allocatable.get("cpu") or 0)
        if not labels.get(ZONE) or not cpu:
            return {}
        cpu_by_zone[labels[ZONE]] += cpu
    return (
        {zone: cpu / cpu_by_zone.total() for zone, cpu in cpu_by_zone.items()} if len(cpu_by_zone) > 1 else {}
    )


def set_auto_hints(slots: list[Slot], shares: Mapping[str, float]) -> str:
    """Sets hints in proportion to zone CPU. Returns why that is impossible, or an empty string.

    Otherwise unchanged slices keep their hints while those remain valid.
    """
    desired_shares = _allocate_endpoints_to_zones(len(list(_ready_endpoints(slots))), shares)
    if isinstance(desired_shares, str):
        return desired_shares
    assigned_by_zone: Counter[str] = Counter()
    free_slots = [slot for slot in slots if not _try_reuse_hints(slot, assigned_by_zone, desired_shares)]
    for endpoint in _ready_endpoints(free_slots):
        if not endpoint.get("zone"):
            _clear_hints(slots)
            return _NO_ZONE
        assigned_by_zone[endpoint["zone"]] += 1
        endpoint["hints"] = {"forZones": [{"name": endpoint["zone"]}]}
    _redistribute_hints(free_slots, assigned_by_zone, desired_shares)
    return "" if assigned_by_zone else _NOTHING


def _ready_endpoints(slots: Iterable[Slot]) -> Iterable[v1.Endpoint]:
    return (item for slot in slots for item in slot.endpoints if item["conditions"].get("ready"))


def _clear_hints(slots: Iterable[Slot]) -> None:
    for endpoint in _ready_endpoints(slots):
        endpoint.pop("hints", None)


def _allocate_endpoints_to_zones(endpoints: int, cpu_shares: Mapping[str, float]) -> dict[str, _Share] | str:
    if not cpu_shares:
        return _NO_NODE_INFO
    counts_text = f"({endpoints} endpoints, {len(cpu_shares)} zones)"
    if len(cpu_shares) > endpoints:
        return f"{_TOO_FEW} {counts_text}"
    minimums = {
        zone: math.ceil(cpu_share * endpoints / (1 + _OVERLOAD)) for zone, cpu_share in cpu_shares.items()
    }
    spare_endpoints = endpoints - sum(minimums.values())
    if spare_endpoints < 0:
        return f"{_OVERLOADED} {counts_text}"
    return {
        zone: _Share(max(cpu_share * endpoints, minimums[zone]), minimums[zone] + spare_endpoints)
        for zone, cpu_share in cpu_shares.items()
    }


def _try_reuse_hints(
    slot: Slot, assigned_by_zone: Counter[str], desired_shares: Mapping[str, _Share]
) -> bool:
    """Reuses a slice's existing hints if its endpoints are unchanged and the hints are still valid."""
    old_endpoints = (slot.item or {}).get("endpoints") or []
    bare_endpoints = [
        {name: value for name, value in item.items() if name != "hints"} for item in old_endpoints
    ]
    if not old_endpoints or bare_endpoints != slot.endpoints:
        return False
    hint_counts = Counter(
        zone["name"]
        for item in old_endpoints
        if item["conditions"].get("ready")
        for zone in (item.get("hints") or {}).get("forZones") or [{"name": ""}]
    )
    if any(
        zone not in desired_shares or assigned_by_zone[zone] + count > desired_shares[zone].most
        for zone, count in hint_counts.items()
    ):
        return False
    assigned_by_zone.update(hint_counts)
    slot.endpoints = [item.copy() for item in old_endpoints]
    return True


def _redistribute_hints(
    slots: Iterable[Slot], assigned_by_zone: Counter[str], desired_shares: Mapping[str, _Share]
) -> None:
    """Reassigns endpoints from zones that have too many to zones that have too few."""
    excess_by_zone = {zone: assigned_by_zone[zone] - share.wanted for zone, share in desired_shares.items()}
    zone_moves: list[tuple[str, str]] = []
    while True:
        donor_zone, receiver = (
            max(sorted(excess_by_zone), key=excess_by_zone.__getitem__),
            min(sorted(excess_by_zone), key=excess_by_zone.__getitem__),
        )
        surplus, deficit = excess_by_zone[donor_zone], -excess_by_zone[receiver]
        if min(surplus, deficit) < 0.5 or max(surplus, deficit) < 1:
            break
        excess_by_zone[donor_zone] -= 1
        excess_by_zone[receiver] += 1
        zone_moves.append((donor_zone, receiver))
    for endpoint in _ready_endpoints(slots):
        zone_move = next((zone_move for zone_move in zone_moves if zone_move[0] == endpoint["zone"]), None)
        if zone_move is not None:
            zone_moves.remove(zone_move)
            endpoint["hints"] = {"forZones": [{"name": zone_move[1]}]}
            assigned_by_zone[zone_move[0]] -= 1
            assigned_by_zone[zone_move[1]] += 1
