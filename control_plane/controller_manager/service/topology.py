"""Hints that tell proxies which endpoints are meant for their node or zone. Pure.

``trafficDistribution`` keeps traffic near, whatever that does to single endpoints. The annotation
``topology-mode: Auto`` shares the endpoints out by the zones' processors, or gives no hints where that would
overload one.

Source: k8s.io/endpointslice (trafficdist, topologycache), KEP-2433, KEP-3015, KEP-4444.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from control_plane.api import quantity, v1
from control_plane.api.meta import annotations_of, is_condition_true, labels_of

ZONE: Final = "topology.kubernetes.io/zone"
#: The older annotation comes first.
_MODES: Final = ("service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode")
_CONTROL_PLANE: Final = ("node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master")
_DISTRIBUTIONS: Final = ("PreferClose", "PreferSameZone", "PreferSameNode")
#: By how much of its share an endpoint may have more to do than the others.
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
    """The endpoints that one slice is to have. ``item``: the slice that is there, if any."""

    item: v1.EndpointSlice | None
    ports: tuple[tuple[str, str, int, str], ...]
    endpoints: list[v1.Endpoint]


class _Share(msgspec.Struct, frozen=True):
    """How many endpoints a zone is to be given."""

    wanted: float
    most: int


def is_auto(service: v1.Service) -> bool:
    annotations = annotations_of(service)
    mode = next((annotations[name] for name in _MODES if name in annotations), "")
    return mode in ("Auto", "auto")


def capacity_of(node: v1.Node) -> tuple[object, ...]:
    """What of a node matters to ``cpu_shares``."""
    allocatable = (node.get("status") or {}).get("allocatable") or {}
    return is_condition_true(node, "Ready"), allocatable.get("cpu"), labels_of(node)


def keep_near(slots: Iterable[Slot], distribution: str | None) -> None:
    """Hints for ``spec.trafficDistribution``; none for what it does not know."""
    for endpoint in _ready(slots) if distribution in _DISTRIBUTIONS else ():
        hints: v1.EndpointHints = {}
        if endpoint.get("zone"):
            hints["forZones"] = [{"name": endpoint["zone"]}]
        if endpoint.get("nodeName") and distribution == "PreferSameNode":
            hints["forNodes"] = [{"name": endpoint["nodeName"]}]
        if hints:
            endpoint["hints"] = hints


def cpu_shares(nodes: Iterable[v1.Node]) -> dict[str, float]:
    """Each zone's part of the processors; empty with fewer than two zones, or when a node does not tell."""
    found: Counter[str] = Counter()
    for node in nodes:
        labels = labels_of(node)
        if any(name in labels for name in _CONTROL_PLANE) or not is_condition_true(node, "Ready"):
            continue
        allocatable = (node.get("status") or {}).get("allocatable") or {}
        cpu = quantity.milli_value(allocatable.get("cpu") or 0)
        if not labels.get(ZONE) or not cpu:
            return {}
        found[labels[ZONE]] += cpu
    return {zone: cpu / found.total() for zone, cpu in found.items()} if len(found) > 1 else {}


def share_out(slots: list[Slot], shares: Mapping[str, float]) -> str:
    """Hints by the zones' processors. Returns why there are none, or nothing.

    Slices that need no other change keep their hints as long as these do.
    """
    wanted = _shares(len(list(_ready(slots))), shares)
    if isinstance(wanted, str):
        return wanted
    given: Counter[str] = Counter()
    free = [slot for slot in slots if not _keeps_hints(slot, given, wanted)]
    for endpoint in _ready(free):
        if not endpoint.get("zone"):
            _forget(slots)
            return _NO_ZONE
        given[endpoint["zone"]] += 1
        endpoint["hints"] = {"forZones": [{"name": endpoint["zone"]}]}
    _even_out(free, given, wanted)
    return "" if given else _NOTHING


def _ready(slots: Iterable[Slot]) -> Iterable[v1.Endpoint]:
    return (item for slot in slots for item in slot.endpoints if item["conditions"].get("ready"))


def _forget(slots: Iterable[Slot]) -> None:
    for endpoint in _ready(slots):
        endpoint.pop("hints", None)


def _shares(endpoints: int, shares: Mapping[str, float]) -> dict[str, _Share] | str:
    if not shares:
        return _NO_NODE_INFO
    numbers = f"({endpoints} endpoints, {len(shares)} zones)"
    if len(shares) > endpoints:
        return f"{_TOO_FEW} {numbers}"
    least = {zone: math.ceil(share * endpoints / (1 + _OVERLOAD)) for zone, share in shares.items()}
    spare = endpoints - sum(least.values())
    if spare < 0:
        return f"{_OVERLOADED} {numbers}"
    return {
        zone: _Share(max(share * endpoints, least[zone]), least[zone] + spare)
        for zone, share in shares.items()
    }


def _keeps_hints(slot: Slot, given: Counter[str], wanted: Mapping[str, _Share]) -> bool:
    """Gives a slice's endpoints the hints they have, if nothing else changed and they still do."""
    before = (slot.item or {}).get("endpoints") or []
    plain = [{name: value for name, value in item.items() if name != "hints"} for item in before]
    if not before or plain != slot.endpoints:
        return False
    found = Counter(
        zone["name"]
        for item in before
        if item["conditions"].get("ready")
        for zone in (item.get("hints") or {}).get("forZones") or [{"name": ""}]
    )
    if any(zone not in wanted or given[zone] + count > wanted[zone].most for zone, count in found.items()):
        return False
    given.update(found)
    slot.endpoints = [item.copy() for item in before]
    return True


def _even_out(slots: Iterable[Slot], given: Counter[str], wanted: Mapping[str, _Share]) -> None:
    """Endpoints of zones that have too many are meant for zones that have too few."""
    over = {zone: given[zone] - share.wanted for zone, share in wanted.items()}
    moves: list[tuple[str, str]] = []
    while True:
        giver, taker = max(sorted(over), key=over.__getitem__), min(sorted(over), key=over.__getitem__)
        most, least = over[giver], -over[taker]
        if min(most, least) < 0.5 or max(most, least) < 1:
            break
        over[giver] -= 1
        over[taker] += 1
        moves.append((giver, taker))
    for endpoint in _ready(slots):
        move = next((move for move in moves if move[0] == endpoint["zone"]), None)
        if move is not None:
            moves.remove(move)
            endpoint["hints"] = {"forZones": [{"name": move[1]}]}
            given[move[0]] -= 1
            given[move[1]] += 1
