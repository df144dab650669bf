"""Parses the requests of ResourceClaims once for all nodes, and builds their allocation status.

Source: k8s.io/dynamic-resource-allocation/structured (allocator).
"""

from collections.abc import Callable, Container, Mapping, Sequence
from typing import Any, Final, cast

import msgspec

from control_plane.api import v1
from control_plane.api.meta import Object, key_of, name_of, new_uid
from control_plane.scheduler.devices import capacity
from control_plane.scheduler.devices.slices import Device

#: The maximum number of devices in a ResourceClaim.
MAX_DEVICES_PER_CLAIM: Final = 32
#: The maximum number of alternatives in a request.
_MAX_ALTERNATIVES: Final = 8


class FatalReason(str):
    """A filter reason that fails the whole scheduling attempt, not only the affected nodes."""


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

    def applies_to(self, subrequest: SubRequest) -> bool:
        return not self.requests or subrequest.name in self.requests or subrequest.request in self.requests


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
        min_devices = 0
        for request in devices.get("requests") or ():
            subrequests = []
            for spec in request.get("firstAvailable") or (request["exactly"],):
                name = f"{request['name']}/{spec['name']}" if "name" in spec else request["name"]
                class_object = device_class(spec["deviceClassName"])
                if class_object is None:
                    return f"request {name}: device class {spec['deviceClassName']} does not exist"
                subrequests.append(_parse_sub_request(claim, request["name"], name, spec, class_object))
            requests.append(Request(number, tuple(subrequests)))
            count = min(subrequest.count for subrequest in subrequests)
            if count > MAX_DEVICES_PER_CLAIM - min_devices:
                text = (
                    f"adding {count} devices exceeds the claim limit of {MAX_DEVICES_PER_CLAIM}, "
                    f"with {min_devices}"
                )
                return FatalReason(
                    f"claim {key_of(claim)}, request {request['name']}: {text} already accounted for"
                )
            min_devices += count
        constraints.append(
            tuple(
                Constraint(
                    frozenset(item.get("requests") or ()),
                    item.get("matchAttribute") or item["distinctAttribute"],
                    not item.get("matchAttribute"),
                )
                for item in devices.get("constraints") or ()
            )
        )
    return ClaimRequests(tuple(claims), tuple(requests), tuple(constraints))


def _parse_sub_request(
    claim: Object, request: str, name: str, spec: Object, device_class: Object
) -> SubRequest:
    all_selectors = [
        *((f"class {name_of(device_class)}", *item) for item in _selector_expressions(device_class["spec"])),
        *((f"claim {key_of(claim)}", *item) for item in _selector_expressions(spec)),
    ]
    return SubRequest(
        name=name,
        request=request,
        count=0 if spec.get("allocationMode") == "All" else int(spec.get("count") or 1),
        admin=bool(spec.get("adminAccess")),
        selectors=tuple((f"{source}: selector #{index}", text) for source, index, text in all_selectors),
        tolerations=spec.get("tolerations") or (),
        capacity=(spec.get("capacity") or {}).get("requests") or {},
        device_class=device_class,
    )


def _selector_expressions(spec: Object) -> list[tuple[int, str]]:
    return [(number, item["cel"]["expression"]) for number, item in enumerate(spec.get("selectors") or ())]


# --- allocation results


def build_allocation(claim: Object, picks: Sequence[ChosenDevice], node: str) -> Object:
    """Builds the ``status.allocation`` of a ResourceClaim."""
    devices: Object = {"results": [_allocation_result(chosen_device) for chosen_device in picks]}
    config = _allocation_config(claim, picks)
    if config:
        devices["config"] = config
    result: Object = {"devices": devices}
    selector = _node_selector(picks, node)
    if selector:
        result["nodeSelector"] = selector
    return result


def _allocation_result(chosen_device: ChosenDevice) -> Object:
    device, subrequest = chosen_device.device, chosen_device.wish
    result: Object = {
        "request": subrequest.name,
        "driver": device.id.driver,
        "pool": device.id.pool,
        "device": device.id.name,
    }
    if subrequest.admin:
        result["adminAccess"] = True
    if subrequest.tolerations:
        result["tolerations"] = subrequest.tolerations
    if device.shared:
        result["shareID"] = new_uid()
        if chosen_device.amounts:
            result["consumedCapacity"] = capacity.format_amounts(device, chosen_device.amounts)
    for field in ("bindingConditions", "bindingFailureConditions"):
        if device.spec.get(field):
            result[field] = device.spec[field]
    return result


def _allocation_config(claim: Object, chosen_devices: Sequence[ChosenDevice]) -> list[Object]:
    """Collects the configuration for the chosen devices: each class's once, then the claim's own."""
    spec = claim["spec"].get("devices") or {}
    by_name = {chosen_device.wish.name: chosen_device.wish for chosen_device in chosen_devices}
    classes: dict[str, list[SubRequest]] = {}
    for subrequest in by_name.values():
        classes.setdefault(name_of(subrequest.device_class), []).append(subrequest)
    entries: list[tuple[str, list[str], Any]] = [
        ("FromClass", [subrequest.name for subrequest in subrequests], item)
        for subrequests in classes.values()
        for item in subrequests[0].device_class["spec"].get("config") or ()
    ]
    request_names = {*by_name, *(subrequest.request for subrequest in by_name.values())}
    for item in spec.get("config") or ():
        requests = item.get("requests") or []
        if not requests or request_names.intersection(requests):
            entries.append(("FromClaim", requests, item))
    configs = []
    for source, requests, item in entries:
        entry = {"source": source, "opaque": item["opaque"]}
        covered_requests = {
            subrequest.request
            for subrequest in by_name.values()
            if {subrequest.request, subrequest.name}.intersection(requests)
        }
        if requests and len(covered_requests) < len(spec["requests"]):
            entry["requests"] = requests
        configs.append(entry)
    return configs


def has_alternatives(claim: Object) -> bool:
    """Returns whether any request lists alternatives."""
    return any(
        "firstAvailable" in item for item in (claim["spec"].get("devices") or {}).get("requests") or ()
    )


def alternatives_score(claim: Object, chosen_names: Container[str]) -> int:
    """Scores the chosen alternatives. The first alternative of a request scores highest."""
    return sum(
        _MAX_ALTERNATIVES - rank
        for request in (claim["spec"].get("devices") or {}).get("requests") or ()
        for rank, alternative in enumerate(request.get("firstAvailable") or ())
        if f"{request['name']}/{alternative['name']}" in chosen_names
    )


def _node_selector(chosen_devices: Sequence[ChosenDevice], node: str) -> v1.NodeSelector | None:
    """Returns the selector for the nodes that can use the devices, or None if all nodes can."""
    term: Object = {}
    for chosen_device in chosen_devices:
        node_access = chosen_device.device.place
        if node_access.get("nodeName") or chosen_device.device.spec.get("bindsToNode"):
            by_node_name: v1.NodeSelectorRequirement = {
                "key": "metadata.name",
                "operator": "In",
                "values": [node],
            }
            return {"nodeSelectorTerms": [{"matchFields": [by_node_name]}]}
        for selector_term in (node_access.get("nodeSelector") or {}).get("nodeSelectorTerms") or ():
            for field in ("matchFields", "matchExpressions"):
                existing_requirements = term.setdefault(field, [])
                existing_requirements += [
                    item for item in selector_term.get(field) or () if item not in existing_requirements
                ]
    term = {field: items for field, items in term.items() if items}
    return {"nodeSelectorTerms": [cast("v1.NodeSelectorTerm", term)]} if term else None
