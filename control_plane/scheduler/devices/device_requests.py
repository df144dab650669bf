"""Parses the requests of ResourceClaims once for all nodes, and builds their allocation status.

Source: k8s.io/dynamic-resource-allocation/structured (allocator).
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping, Sequence
from typing import Any, Final, cast

import msgspec

from control_plane.api import v1
from control_plane.api.meta import Object, key_of, name_of, new_uid
from control_plane.scheduler.devices import capacity
from control_plane.scheduler.devices.slices import Device

#: The maximum number of devices in a ResourceClaim.
MOST: Final = 32
#: The maximum number of alternatives in a request.
_MAX_ALTERNATIVES: Final = 8


class SubRequest(msgspec.Struct, eq=False):
    """An exact device request, or one alternative of a request.

    A ``count`` of 0 means all matching devices. Each selector is a label for messages and a CEL expression.
    """

    name: str
    request: str
    count: int
    admin: bool
    selectors: tuple[tuple[str, str], ...]
    tolerations: Sequence[Object]
    capacity: Mapping[str, str]
    device_class: Object


class Request(msgspec.Struct, frozen=True):
    """A request with its alternatives. ``claim`` is the index of its ResourceClaim."""

    claim: int
    alternatives: tuple[SubRequest, ...]


class Constraint(msgspec.Struct, frozen=True):
    """Requires devices to have matching or distinct values of an attribute.

    It applies to all requests if ``requests`` is empty.
    """

    requests: frozenset[str]
    attribute: str
    distinct: bool

    def is_about(self, wish: SubRequest) -> bool:
        return not self.requests or wish.name in self.requests or wish.request in self.requests


class ClaimRequests(msgspec.Struct, frozen=True):
    """The parsed requests and constraints of ResourceClaims that are allocated together."""

    claims: tuple[Object, ...]
    requests: tuple[Request, ...]
    constraints: tuple[tuple[Constraint, ...], ...]


class ChosenDevice(msgspec.Struct, frozen=True):
    """A device that was chosen for a request.

    ``amounts`` is the consumed capacity of a shared device. ``counted`` says whether it consumed the pool's
    counters.
    """

    wish: SubRequest
    device: Device
    amounts: capacity.Amounts
    counted: bool


def read(claims: Sequence[Object], device_class: Callable[[str], Object | None]) -> ClaimRequests | str:
    """Parses ResourceClaims, or returns why they cannot be allocated on any node."""
    requests, constraints = [], []
    for number, claim in enumerate(claims):
        devices = claim["spec"].get("devices") or {}
        least = 0
        for request in devices.get("requests") or ():
            wishes = []
            for spec in request.get("firstAvailable") or (request["exactly"],):
                name = f"{request['name']}/{spec['name']}" if "name" in spec else request["name"]
                found = device_class(spec["deviceClassName"])
                if found is None:
                    return f"request {name}: device class {spec['deviceClassName']} does not exist"
                wishes.append(_sub_request(claim, request["name"], name, spec, found))
            requests.append(Request(number, tuple(wishes)))
            count = min(wish.count for wish in wishes)
            if count > MOST - least:
                text = f"adding {count} devices exceeds the claim limit of {MOST}, with {least}"
                return f"claim {key_of(claim)}, request {request['name']}: {text} already accounted for"
            least += count
        constraints.append(
            tuple(
                Constraint(
                    frozenset(one.get("requests") or ()),
                    one.get("matchAttribute") or one["distinctAttribute"],
                    not one.get("matchAttribute"),
                )
                for one in devices.get("constraints") or ()
            )
        )
    return ClaimRequests(tuple(claims), tuple(requests), tuple(constraints))


def _sub_request(claim: Object, request: str, name: str, spec: Object, device_class: Object) -> SubRequest:
    asked = [
        *((f"class {name_of(device_class)}", *one) for one in _selectors(device_class["spec"])),
        *((f"claim {key_of(claim)}", *one) for one in _selectors(spec)),
    ]
    return SubRequest(
        name=name,
        request=request,
        count=0 if spec.get("allocationMode") == "All" else int(spec.get("count") or 1),
        admin=bool(spec.get("adminAccess")),
        selectors=tuple((f"{whose}: selector #{number}", text) for whose, number, text in asked),
        tolerations=spec.get("tolerations") or (),
        capacity=(spec.get("capacity") or {}).get("requests") or {},
        device_class=device_class,
    )


def _selectors(spec: Object) -> list[tuple[int, str]]:
    return [(number, one["cel"]["expression"]) for number, one in enumerate(spec.get("selectors") or ())]


# --- allocation results


def allocation(claim: Object, given: Sequence[ChosenDevice], node: str) -> Object:
    """Builds the ``status.allocation`` of a ResourceClaim."""
    devices: Object = {"results": [_result(one) for one in given]}
    config = _config(claim, given)
    if config:
        devices["config"] = config
    made: Object = {"devices": devices}
    selector = _node_selector(given, node)
    if selector:
        made["nodeSelector"] = selector
    return made


def _result(given: ChosenDevice) -> Object:
    device, wish = given.device, given.wish
    made: Object = {
        "request": wish.name,
        "driver": device.id.driver,
        "pool": device.id.pool,
        "device": device.id.name,
    }
    if wish.admin:
        made["adminAccess"] = True
    if wish.tolerations:
        made["tolerations"] = wish.tolerations
    if device.shared:
        made["shareID"] = new_uid()
        if given.amounts:
            made["consumedCapacity"] = capacity.format_amounts(device, given.amounts)
    for field in ("bindingConditions", "bindingFailureConditions"):
        if device.spec.get(field):
            made[field] = device.spec[field]
    return made


def _config(claim: Object, given: Sequence[ChosenDevice]) -> list[Object]:
    """Collects the configuration for the chosen devices: each class's once, then the claim's own."""
    spec = claim["spec"].get("devices") or {}
    chosen = {one.wish.name: one.wish for one in given}
    classes: dict[str, list[SubRequest]] = {}
    for wish in chosen.values():
        classes.setdefault(name_of(wish.device_class), []).append(wish)
    found: list[tuple[str, list[str], Any]] = [
        ("FromClass", [wish.name for wish in wishes], one)
        for wishes in classes.values()
        for one in wishes[0].device_class["spec"].get("config") or ()
    ]
    meant = {*chosen, *(wish.request for wish in chosen.values())}
    for one in spec.get("config") or ():
        requests = one.get("requests") or []
        if not requests or meant.intersection(requests):
            found.append(("FromClaim", requests, one))
    made = []
    for source, requests, one in found:
        entry = {"source": source, "opaque": one["opaque"]}
        about = {wish.request for wish in chosen.values() if {wish.request, wish.name}.intersection(requests)}
        if requests and len(about) < len(spec["requests"]):
            entry["requests"] = requests
        made.append(entry)
    return made


def has_alternatives(claim: Object) -> bool:
    """Returns whether any request lists alternatives."""
    return any("firstAvailable" in one for one in (claim["spec"].get("devices") or {}).get("requests") or ())


def preference(claim: Object, chosen: Container[str]) -> int:
    """Scores the chosen alternatives. The first alternative of a request scores highest."""
    return sum(
        _MAX_ALTERNATIVES - place
        for request in (claim["spec"].get("devices") or {}).get("requests") or ()
        for place, one in enumerate(request.get("firstAvailable") or ())
        if f"{request['name']}/{one['name']}" in chosen
    )


def _node_selector(given: Sequence[ChosenDevice], node: str) -> v1.NodeSelector | None:
    """Returns the selector for the nodes that can use the devices, or None if all nodes can."""
    term: Object = {}
    for one in given:
        place = one.device.place
        if place.get("nodeName") or one.device.spec.get("bindsToNode"):
            only: v1.NodeSelectorRequirement = {"key": "metadata.name", "operator": "In", "values": [node]}
            return {"nodeSelectorTerms": [{"matchFields": [only]}]}
        for part in (place.get("nodeSelector") or {}).get("nodeSelectorTerms") or ():
            for field in ("matchFields", "matchExpressions"):
                known = term.setdefault(field, [])
                known += [item for item in part.get(field) or () if item not in known]
    term = {field: items for field, items in term.items() if items}
    return {"nodeSelectorTerms": [cast("v1.NodeSelectorTerm", term)]} if term else None
