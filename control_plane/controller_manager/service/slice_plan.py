"""Which EndpointSlices a Service is to have, from what its pods serve and the slices that are there. Pure.

Endpoints that are already in a slice stay in it, so that a change touches few slices. Slices of other ports
are written over rather than deleted and made anew: in between, proxies would see no endpoints.

Source: k8s.io/endpointslice/reconciler.go.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from control_plane.api import v1
from control_plane.api.meta import owner_references, uid_of
from control_plane.controller_manager.service import endpoints_util as util
from control_plane.controller_manager.service.topology import Slot

MAX_ENDPOINTS: Final = 100

#: By ports, then by the pod's uid.
Endpoints = Mapping[tuple[util.Port, ...], Mapping[str, v1.Endpoint]]


class Plan(msgspec.Struct, frozen=True):
    """``slots`` without an item are slices to be made; ``gone`` are those to be deleted."""

    slots: list[Slot]
    gone: list[v1.EndpointSlice]


def plan(
    service: v1.Service, wanted: Endpoints, existing: Iterable[v1.EndpointSlice], most: int = MAX_ENDPOINTS
) -> Plan:
    """For one address family; ``most``: endpoints of a slice."""
    slots: list[Slot] = []
    gone: list[v1.EndpointSlice] = []
    free: list[v1.EndpointSlice] = []
    by_ports: dict[tuple[util.Port, ...], list[v1.EndpointSlice]] = {}
    for item in existing:
        if any(owner.get("uid") == uid_of(service) for owner in owner_references(item)):
            by_ports.setdefault(ports_of(item), []).append(item)
        else:
            # Of a Service that had this name before: it is about to be collected.
            gone.append(item)
    for ports, endpoints in wanted.items():
        slots += _filled(ports, endpoints, by_ports.pop(ports, []), free, most)
    free += [item for items in by_ports.values() for item in items]
    if not slots:
        # Clients tell "no endpoints" from "not looked at yet" by an empty slice.
        slots.append(Slot(None, (), []))
    for slot in slots:
        if slot.item is None and free:
            slot.item = free.pop(0)
    return Plan(slots, gone + free)


def _filled(
    ports: tuple[util.Port, ...],
    wanted: Mapping[str, v1.Endpoint],
    items: Iterable[v1.EndpointSlice],
    free: list[v1.EndpointSlice],
    most: int,
) -> list[Slot]:
    """Slots for one set of ports; slices that have nothing left in them become ``free``."""
    left = dict(wanted)
    slots = []
    for item in items:
        uids = [(one.get("targetRef") or {}).get("uid") for one in item.get("endpoints") or ()]
        slots.append(Slot(item, ports, [left.pop(uid) for uid in uids if uid in left]))
    for slot in sorted(slots, key=lambda slot: (not is_changed(slot), -len(slot.endpoints))) if left else ():
        while left and len(slot.endpoints) < most:
            slot.endpoints.append(left.pop(next(iter(left))))
    free += [slot.item for slot in slots if slot.item is not None and not slot.endpoints]
    rest = list(left.values())
    chunks = [rest[start : start + most] for start in range(0, len(rest), most)]
    return [slot for slot in slots if slot.endpoints] + [Slot(None, ports, chunk) for chunk in chunks]


def is_changed(slot: Slot) -> bool:
    """Whether the slice that is there says something else."""
    item = slot.item or {}
    return slot.endpoints != (item.get("endpoints") or []) or slot.ports != ports_of(item)


def ports_of(item: v1.EndpointSlice) -> tuple[util.Port, ...]:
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
