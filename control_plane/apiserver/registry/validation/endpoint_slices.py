"""Validation of endpoint slices.

Source: kubernetes/kubernetes pkg/apis/discovery/validation/validation.go.
"""

from collections.abc import Sequence
from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, endpoint_rules, objectmeta
from control_plane.apiserver.registry.validation.common import FieldErrors

_ADDRESS_TYPES: Final = ("FQDN", "IPv4", "IPv6")
_MAX_ENDPOINTS: Final = 1000
_MAX_ADDRESSES: Final = 100
_MAX_PORTS: Final = 20_000
_MAX_TOPOLOGY_LABELS: Final = 16
_MAX_HINTS: Final = 8


def validate_endpoint_slice(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    common.validate_required_enum(obj.get("addressType"), _ADDRESS_TYPES, "addressType", field_errors)
    _validate_ports(obj.get("ports") or (), field_errors)
    _validate_endpoints(obj.get("endpoints") or (), obj.get("addressType") or "", field_errors)
    return field_errors


def validate_endpoint_slice_update(new: Object, old: Object) -> list[FieldError]:
    field_errors = common.newly_introduced_errors(validate_endpoint_slice, new, old)
    common.validate_immutable(new.get("addressType"), old.get("addressType"), "addressType", field_errors)
    return field_errors


def _validate_ports(ports: Sequence[Object], field_errors: FieldErrors) -> None:
    if len(ports) > _MAX_PORTS:
        field_errors.append(errors.field_too_many("ports", len(ports), _MAX_PORTS))
        return
    names: set[str] = set()
    for index, port in enumerate(ports):
        path, name = f"ports[{index}]", port.get("name") or ""
        if name:
            common.validate_dns_label(name, f"{path}.name", field_errors)
        if name in names:
            field_errors.append(errors.field_duplicate(f"{path}.name", name))
        names.add(name)
        common.validate_enum(port.get("protocol"), common.PROTOCOLS, f"{path}.protocol", field_errors)
        if port.get("appProtocol") is not None:
            common.validate_qualified_name(port["appProtocol"], f"{path}.appProtocol", field_errors)


def _validate_endpoints(endpoints: Sequence[Object], address_type: str, field_errors: FieldErrors) -> None:
    if len(endpoints) > _MAX_ENDPOINTS:
        field_errors.append(errors.field_too_many("endpoints", len(endpoints), _MAX_ENDPOINTS))
        return
    for index, endpoint in enumerate(endpoints):
        path = f"endpoints[{index}]"
        _validate_addresses(endpoint.get("addresses") or (), address_type, f"{path}.addresses", field_errors)
        if endpoint.get("nodeName") is not None:
            common.validate_dns_subdomain(endpoint["nodeName"], f"{path}.nodeName", field_errors)
        if topology := endpoint.get("deprecatedTopology"):
            field_path = f"{path}.deprecatedTopology"
            if len(topology) > _MAX_TOPOLOGY_LABELS:
                field_errors.append(errors.field_too_many(field_path, len(topology), _MAX_TOPOLOGY_LABELS))
            objectmeta.validate_labels(topology, field_path, field_errors)
        if endpoint.get("hostname") is not None:
            common.validate_dns_label(endpoint["hostname"], f"{path}.hostname", field_errors)
        if endpoint.get("hints"):
            _validate_hints(endpoint["hints"], f"{path}.hints", field_errors)


def _validate_addresses(
    addresses: Sequence[str], address_type: str, path: str, field_errors: FieldErrors
) -> None:
    if not addresses:
        field_errors.append(errors.field_required(path, "must contain at least 1 address"))
    elif len(addresses) > _MAX_ADDRESSES:
        field_errors.append(errors.field_too_many(path, len(addresses), _MAX_ADDRESSES))
    for index, address in enumerate(addresses):
        if address_type and address_type == validation_names.ordinary_ip_family(address or ""):
            continue
        item_path = f"{path}[{index}]"
        if address_type == "FQDN":
            for message in validation_names.is_fully_qualified_domain_name(address):
                field_errors.append(errors.field_invalid(item_path, address, message))
        elif address_type in _ADDRESS_TYPES:
            _validate_ip_address(address, address_type, path, item_path, field_errors)


def _validate_ip_address(
    address: str, address_type: str, path: str, item_path: str, field_errors: FieldErrors
) -> None:
    old_error_count = len(field_errors)
    check = common.validate_ip_address if address_type == "IPv4" else common.validate_canonical_ip
    check(address, item_path, field_errors)
    if len(field_errors) > old_error_count:
        return
    parsed_ip = validation_names.parse_ip(address)
    if parsed_ip is None or f"IPv{parsed_ip.version}" != address_type:
        field_errors.append(errors.field_invalid(path, address, f"must be an {address_type} address"))
    endpoint_rules.validate_endpoint_ip(address, item_path, field_errors)


def _validate_hints(hints: Object, path: str, field_errors: FieldErrors) -> None:
    for field, check in (
        ("forZones", validation_names.is_label_value),
        ("forNodes", validation_names.is_dns1123_subdomain),
    ):
        items = hints.get(field) or ()
        if len(items) > _MAX_HINTS:
            field_errors.append(errors.field_too_many(f"{path}.{field}", len(items), _MAX_HINTS))
            return
        names: set[str] = set()
        for index, item in enumerate(items):
            field_path, name = f"{path}.{field}[{index}].name", item.get("name") or ""
            if name in names:
                field_errors.append(errors.field_duplicate(field_path, name))
            names.add(name)
            field_errors += [errors.field_invalid(field_path, name, message) for message in check(name)]
