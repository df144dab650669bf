"""Validation of ResourceClaim status: consumers, allocation and device status.

Source: kubernetes/kubernetes pkg/apis/resource/validation/validation.go (ValidateResourceClaimStatusUpdate).
"""

from __future__ import annotations

import ipaddress
import re
from typing import Final

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, conditions, scheduling
from control_plane.apiserver.registry.validation.common import Found
from control_plane.apiserver.registry.validation.devices import (
    MAX_PARAMETERS,
    configuration,
    each,
    json_object,
    known_request,
    pool_name,
    request_names,
    toleration,
    unique,
)

_MAX_RESERVED: Final = 256
_SOURCES: Final = ("FromClaim", "FromClass")
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def claim_status_update(new: Object, old: Object) -> list[FieldError]:
    """Validates a status update. An allocation is immutable, and can only be cleared when unused."""
    found: Found = []
    status, old_status = new.get("status") or {}, old.get("status") or {}
    users, old_users = status.get("reservedFor") or [], old_status.get("reservedFor") or []
    path = "status.reservedFor"
    each(users, _MAX_RESERVED, _user, path, found)
    if len(users) <= _MAX_RESERVED:
        unique((user.get("uid") or "" for user in users), path, found)
    allocation, old_allocation = status.get("allocation"), old_status.get("allocation")
    _reported_devices(status, found)
    if users and allocation is None:
        found.append(errors.field_forbidden(path, "may not be specified when `allocated` is not set"))
    deleting = allocation is not None and (new.get("metadata") or {}).get("deletionTimestamp")
    if deleting and [user for user in users if user not in old_users]:
        text = "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set"
        found.append(errors.field_forbidden(path, text))
    if old_allocation is not None and allocation is not None:
        kind = "*resource.AllocationResult"
        common.immutable(allocation, old_allocation, "status.allocation", found, kind)
    elif allocation is not None:
        _allocation(allocation, new.get("spec") or {}, "status.allocation", found)
    for index, device in enumerate(status.get("devices") or ()):
        _share(device, f"status.devices[{index}]", found)
    return found


def _share(device: Object, path: str, found: Found) -> None:
    text = device.get("shareID")
    if text is not None and not _UUID.fullmatch(text):
        message = "must be a lowercase UUID in 8-4-4-4-12 format"
        found.append(errors.field_invalid(f"{path}.shareID", text, message))


def _address(text: str, path: str, found: Found) -> None:
    """Validates an interface address in CIDR notation."""
    try:
        address = ipaddress.ip_interface(text) if "/" in text else None
    except ValueError:
        address = None
    if address is None:
        message = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)"
        found.append(errors.field_invalid(path, text, message))
    elif str(address) != text:
        found.append(errors.field_invalid(path, text, f'must be in canonical form ("{address}")'))


def _identity(device: Object) -> Object:
    shown = (("Driver", "driver"), ("Pool", "pool"), ("Device", "device"), ("ShareID", "shareID"))
    return {name: device.get(field) or "" for name, field in shown}


def _reported_devices(status: Object, found: Found) -> None:
    """Validates the device statuses that drivers report."""
    results = ((status.get("allocation") or {}).get("devices") or {}).get("results") or ()
    allocated = [_identity(result) for result in results]
    seen: set[tuple[str, ...]] = set()
    for index, device in enumerate(status.get("devices") or ()):
        path, identity = f"status.devices[{index}]", _identity(device)
        common.driver_name(identity["Driver"], f"{path}.driver", found)
        pool_name(identity["Pool"], f"{path}.pool", found)
        common.label(identity["Device"], f"{path}.device", found)
        if identity not in allocated:
            text = "must be an allocated device in the claim"
            found.append(errors.field_invalid(path, identity, text))
        conditions.conditions(device.get("conditions"), f"{path}.conditions", found)
        if device.get("data") is not None:
            json_object(device["data"], MAX_PARAMETERS, f"{path}.data", found)
        for number, text in enumerate((device.get("networkData") or {}).get("ips") or ()):
            _address(text, f"{path}.networkData.ips[{number}]", found)
        key = tuple(identity.values())
        if key in seen:
            found.append(errors.field_duplicate(path, identity))
        seen.add(key)


def _user(user: Object, path: str, found: Found) -> None:
    for field in ("resource", "name", "uid"):
        if not user.get(field):
            found.append(errors.field_required(f"{path}.{field}"))


def _allocation(allocation: Object, spec: Object, path: str, found: Found) -> None:
    requests = (spec.get("devices") or {}).get("requests") or ()
    names = {item.get("name") or "" for item in requests}
    for item in requests:
        names |= {f"{item.get('name')}/{sub.get('name')}" for sub in item.get("firstAvailable") or ()}
    devices = allocation.get("devices") or {}
    declared: Found = []  # Declarative errors are reported last.
    for index, result in enumerate(devices.get("results") or ()):
        base = f"{path}.devices.results[{index}]"
        known_request(result.get("request") or "", names, f"{base}.request", found)
        common.label(result.get("device") or "", f"{base}.device", found)
        common.declared_driver_name(result.get("driver") or "", f"{base}.driver", declared)
        pool_name(result.get("pool") or "", f"{base}.pool", declared, "segment {}: ")
        for number, item in enumerate(result.get("tolerations") or ()):
            toleration(item, f"{base}.tolerations[{number}]", declared)
        _share(result, base, declared)
    for index, item in enumerate(devices.get("config") or ()):
        base = f"{path}.devices.config[{index}]"
        request_names(item.get("requests") or (), names, f"{base}.requests", found)
        configuration(item, base, found)
        common.one_of(item.get("source"), _SOURCES, f"{base}.source", declared)
    if allocation.get("nodeSelector") is not None:
        scheduling.validate_node_selector(allocation["nodeSelector"], f"{path}.nodeSelector", found)
    found += declared
