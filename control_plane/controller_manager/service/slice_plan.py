"""Distributes a Service's endpoints over EndpointSlices. It does no I/O.

Endpoints stay in their current slice so that a change touches few slices. Slices with outdated ports are
updated instead of recreated, because proxies would briefly see no endpoints.

Source: k8s.io/endpointslice/reconciler.go.
"""

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from control_plane.api import v1
from control_plane.api.meta import owner_references, uid_of
from control_plane.controller_manager.service import pod_endpoints
from control_plane.controller_manager.service.topology_hints import Slot

MAX_ENDPOINTS: Final = 100

#: The desired endpoints by port set, then by pod UID.
type Endpoints = Mapping[tuple[pod_endpoints.Port, ...], Mapping[str, v1.Endpoint]]


class Plan(msgspec.Struct, frozen=True):
    """The slices to write and to delete. A slot without an ``item`` is a new slice."""

    slots: list[Slot]
    gone: list[v1.EndpointSlice]


def plan_slices(
    service: v1.Service, desired: Endpoints, existing: Iterable[v1.EndpointSlice], most: int = MAX_ENDPOINTS
) -> Plan:
    """Plans the slices for one IP family, with at most ``most`` endpoints in each."""
    slots: list[Slot] = []
    to_delete: list[v1.EndpointSlice] = []
    free_slices: list[v1.EndpointSlice] = []
    by_ports: dict[tuple[pod_endpoints.Port, ...], list[v1.EndpointSlice]] = {}
    for item in existing:
        if any(owner.get("uid") == uid_of(service) for owner in owner_references(item)):
            by_ports.setdefault(ports_of(item), []).append(item)
        else:
            # The slice belongs to an earlier Service with this name and is about to be garbage collected.
            to_delete.append(item)
    for ports, endpoints in desired.items():
        slots += _fill_slices_for_ports(ports, endpoints, by_ports.pop(ports, []), free_slices, most)
    free_slices += [item for items in by_ports.values() for item in items]
    if not slots:
        # An empty slice lets clients distinguish "no endpoints" from "not reconciled yet".
        slots.append(Slot(None, (), []))
    for slot in slots:
        if slot.item is None and free_slices:
            slot.item = free_slices.pop(0)
    return Plan(slots, to_delete + free_slices)


def _fill_slices_for_ports(
    ports: tuple[pod_endpoints.Port, ...],
    desired_endpoints: Mapping[str, v1.Endpoint],
    items: Iterable[v1.EndpointSlice],
    free_slices: list[v1.EndpointSlice],
    max_endpoints: int,
) -> list[Slot]:
    """Fills the slots for one port set, and appends slices that become empty to ``free_slices``."""
    remaining_endpoints = dict(desired_endpoints)
    slots = []
    for item in items:
        uids = [(endpoint.get("targetRef") or {}).get("uid") for endpoint in item.get("endpoints") or ()]
        slots.append(
            Slot(item, ports, [remaining_endpoints.pop(uid) for uid in uids if uid in remaining_endpoints])
        )
    unplaced_endpoints = list(remaining_endpoints.values())
    # Slices that are written anyway are filled first. Another one changes only if it takes all the rest.
    changed_slots = [slot for slot in slots if has_slice_changed(slot)] if unplaced_endpoints else []
    for slot in sorted(changed_slots, key=lambda slot: -len(slot.endpoints)):
        free_space = max(max_endpoints - len(slot.endpoints), 0)
        slot.endpoints, unplaced_endpoints = (
            slot.endpoints + unplaced_endpoints[:free_space],
            unplaced_endpoints[free_space:],
        )
    if remainder := len(unplaced_endpoints) % max_endpoints:
        candidates = [slot for slot in slots if len(slot.endpoints) + remainder <= max_endpoints]
        if candidates:
            max(candidates, key=lambda slot: len(slot.endpoints)).endpoints += unplaced_endpoints[-remainder:]
            del unplaced_endpoints[-remainder:]
    free_slices += [slot.item for slot in slots if slot.item is not None and not slot.endpoints]
    chunks = [
        unplaced_endpoints[start : start + max_endpoints]
        for start in range(0, len(unplaced_endpoints), max_endpoints)
    ]
    return [slot for slot in slots if slot.endpoints] + [Slot(None, ports, chunk) for chunk in chunks]


def has_slice_changed(slot: Slot) -> bool:
    """Returns whether the existing slice has different endpoints or ports."""
    item = slot.item or {}
    return slot.endpoints != (item.get("endpoints") or []) or slot.ports != ports_of(item)


def ports_of(item: v1.EndpointSlice) -> tuple[pod_endpoints.Port, ...]:
    return tuple(
        (
            port.get("name") or "",
            port.get("protocol") or "TCP",
            int(port["port"]),
            port.get("appProtocol") or "",
        )
        for port in item.get("ports") or ()
        if port.get("port") is not None
    )
