"""Validation of ResourceClaim status: consumers, allocation and device status.

Source: kubernetes/kubernetes pkg/apis/resource/validation/validation.go (ValidateResourceClaimStatusUpdate).
"""

import ipaddress
import re
from typing import Final

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, conditions, scheduling
from control_plane.apiserver.registry.validation.common import FieldErrors
from control_plane.apiserver.registry.validation.devices import (
    MAX_PARAMETERS,
    validate_device_configuration,
    validate_json_object,
    validate_list_items,
    validate_pool_name,
    validate_request_name_ref,
    validate_request_names,
    validate_toleration,
    validate_unique_items,
)

_MAX_RESERVED: Final = 256
_SOURCES: Final = ("FromClaim", "FromClass")
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def validate_resource_claim_status_update(new: Object, old: Object) -> list[FieldError]:
    """Validates a status update. An allocation is immutable, and can only be cleared when unused."""
    field_errors: FieldErrors = []
    status, old_status = new.get("status") or {}, old.get("status") or {}
    users, old_users = status.get("reservedFor") or [], old_status.get("reservedFor") or []
    path = "status.reservedFor"
    validate_list_items(users, _MAX_RESERVED, _validate_consumer_reference, path, field_errors)
    if len(users) <= _MAX_RESERVED:
        validate_unique_items((user.get("uid") or "" for user in users), path, field_errors)
    allocation, old_allocation = status.get("allocation"), old_status.get("allocation")
    _validate_device_statuses(status, field_errors)
    if users and allocation is None:
        field_errors.append(errors.field_forbidden(path, "may not be specified when `allocated` is not set"))
    is_deleting = allocation is not None and (new.get("metadata") or {}).get("deletionTimestamp")
    if is_deleting and [user for user in users if user not in old_users]:
        text = "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set"
        field_errors.append(errors.field_forbidden(path, text))
    if old_allocation is not None and allocation is not None:
        type_name = "*resource.AllocationResult"
        common.validate_immutable(allocation, old_allocation, "status.allocation", field_errors, type_name)
    elif allocation is not None:
        _validate_allocation(allocation, new.get("spec") or {}, "status.allocation", field_errors)
    for index, device in enumerate(status.get("devices") or ()):
        _validate_share_id(device, f"status.devices[{index}]", field_errors)
    return field_errors


def _validate_share_id(device: Object, path: str, field_errors: FieldErrors) -> None:
    text = device.get("shareID")
    if text is not None and not _UUID.fullmatch(text):
        message = "must be a lowercase UUID in 8-4-4-4-12 format"
        field_errors.append(errors.field_invalid(f"{path}.shareID", text, message))


def _validate_interface_address(text: str, path: str, field_errors: FieldErrors) -> None:
    """Validates an interface address in CIDR notation."""
    try:
        address = ipaddress.ip_interface(text) if "/" in text else None
    except ValueError:
        address = None
    if address is None:
        message = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)"
        field_errors.append(errors.field_invalid(path, text, message))
    elif str(address) != text:
        field_errors.append(errors.field_invalid(path, text, f'must be in canonical form ("{address}")'))


def _device_id(device: Object) -> Object:
    id_fields = (("Driver", "driver"), ("Pool", "pool"), ("Device", "device"), ("ShareID", "shareID"))
    return {name: device.get(field) or "" for name, field in id_fields}


def _validate_device_statuses(status: Object, field_errors: FieldErrors) -> None:
    """Validates the device statuses that drivers report."""
    results = ((status.get("allocation") or {}).get("devices") or {}).get("results") or ()
    allocated_ids = [_device_id(result) for result in results]
    seen: set[tuple[str, ...]] = set()
    for index, device in enumerate(status.get("devices") or ()):
        path, identity = f"status.devices[{index}]", _device_id(device)
        common.validate_driver_name(identity["Driver"], f"{path}.driver", field_errors)
        validate_pool_name(identity["Pool"], f"{path}.pool", field_errors)
        common.validate_dns_label(identity["Device"], f"{path}.device", field_errors)
        if identity not in allocated_ids:
            text = "must be an allocated device in the claim"
            field_errors.append(errors.field_invalid(path, identity, text))
        conditions.validate_conditions(device.get("conditions"), f"{path}.conditions", field_errors)
        if device.get("data") is not None:
            validate_json_object(device["data"], MAX_PARAMETERS, f"{path}.data", field_errors)
        for number, text in enumerate((device.get("networkData") or {}).get("ips") or ()):
            _validate_interface_address(text, f"{path}.networkData.ips[{number}]", field_errors)
        key = tuple(identity.values())
        if key in seen:
            field_errors.append(errors.field_duplicate(path, identity))
        seen.add(key)


def _validate_consumer_reference(user: Object, path: str, field_errors: FieldErrors) -> None:
    for field in ("resource", "name", "uid"):
        if not user.get(field):
            field_errors.append(errors.field_required(f"{path}.{field}"))


def _validate_allocation(allocation: Object, spec: Object, path: str, field_errors: FieldErrors) -> None:
    requests = (spec.get("devices") or {}).get("requests") or ()
    names = {item.get("name") or "" for item in requests}
    for item in requests:
        names |= {
            f"{item.get('name')}/{subrequest.get('name')}" for subrequest in item.get("firstAvailable") or ()
        }
    devices = allocation.get("devices") or {}
    declarative_errors: FieldErrors = []  # Declarative errors are reported last.
    for index, result in enumerate(devices.get("results") or ()):
        item_path = f"{path}.devices.results[{index}]"
        validate_request_name_ref(result.get("request") or "", names, f"{item_path}.request", field_errors)
        common.validate_dns_label(result.get("device") or "", f"{item_path}.device", field_errors)
        common.validate_driver_name_declarative(
            result.get("driver") or "", f"{item_path}.driver", declarative_errors
        )
        validate_pool_name(result.get("pool") or "", f"{item_path}.pool", declarative_errors, "segment {}: ")
        for number, item in enumerate(result.get("tolerations") or ()):
            validate_toleration(item, f"{item_path}.tolerations[{number}]", declarative_errors)
        _validate_share_id(result, item_path, declarative_errors)
    for index, item in enumerate(devices.get("config") or ()):
        item_path = f"{path}.devices.config[{index}]"
        validate_request_names(item.get("requests") or (), names, f"{item_path}.requests", field_errors)
        validate_device_configuration(item, item_path, field_errors)
        common.validate_required_enum(item.get("source"), _SOURCES, f"{item_path}.source", declarative_errors)
    if allocation.get("nodeSelector") is not None:
        scheduling.validate_node_selector(allocation["nodeSelector"], f"{path}.nodeSelector", field_errors)
    field_errors += declarative_errors
