"""Validation of endpoint slices.

Source: kubernetes/kubernetes pkg/apis/discovery/validation/validation.go.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, endpoint_rules, objectmeta
from control_plane.apiserver.registry.validation.common import Found

_ADDRESS_TYPES: Final = ("FQDN", "IPv4", "IPv6")
_MAX_ENDPOINTS: Final = 1000
_MAX_ADDRESSES: Final = 100
_MAX_PORTS: Final = 20_000
_MAX_TOPOLOGY_LABELS: Final = 16
_MAX_HINTS: Final = 8


def endpoint_slice(obj: Object) -> list[FieldError]:
    found: Found = []
    common.one_of(obj.get("addressType"), _ADDRESS_TYPES, "addressType", found)
    _ports(obj.get("ports") or (), found)
    _endpoints(obj.get("endpoints") or (), obj.get("addressType") or "", found)
    return found


def endpoint_slice_update(new: Object, old: Object) -> list[FieldError]:
    found = common.only_new(endpoint_slice, new, old)
    common.immutable(new.get("addressType"), old.get("addressType"), "addressType", found)
    return found


def _ports(ports: Sequence[Object], found: Found) -> None:
    if len(ports) > _MAX_PORTS:
        found.append(errors.field_too_many("ports", len(ports), _MAX_PORTS))
        return
    names: set[str] = set()
    for index, port in enumerate(ports):
        path, name = f"ports[{index}]", port.get("name") or ""
        if name:
            common.label(name, f"{path}.name", found)
        if name in names:
            found.append(errors.field_duplicate(f"{path}.name", name))
        names.add(name)
        common.given_one_of(port.get("protocol"), common.PROTOCOLS, f"{path}.protocol", found)
        if port.get("appProtocol") is not None:
            common.qualified_name(port["appProtocol"], f"{path}.appProtocol", found)


def _endpoints(endpoints: Sequence[Object], kind: str, found: Found) -> None:
    if len(endpoints) > _MAX_ENDPOINTS:
        found.append(errors.field_too_many("endpoints", len(endpoints), _MAX_ENDPOINTS))
        return
    for index, endpoint in enumerate(endpoints):
        path = f"endpoints[{index}]"
        _addresses(endpoint.get("addresses") or (), kind, f"{path}.addresses", found)
        if endpoint.get("nodeName") is not None:
            common.subdomain(endpoint["nodeName"], f"{path}.nodeName", found)
        topology = endpoint.get("deprecatedTopology") or {}
        if len(topology) > _MAX_TOPOLOGY_LABELS:
            where = f"{path}.deprecatedTopology"
            found.append(errors.field_too_many(where, len(topology), _MAX_TOPOLOGY_LABELS))
        objectmeta.validate_labels(topology, f"{path}.deprecatedTopology", found)
        if endpoint.get("hostname") is not None:
            common.label(endpoint["hostname"], f"{path}.hostname", found)
        if endpoint.get("hints"):
            _hints(endpoint["hints"], f"{path}.hints", found)


def _addresses(addresses: Sequence[str], kind: str, path: str, found: Found) -> None:
    if not addresses:
        found.append(errors.field_required(path, "must contain at least 1 address"))
    elif len(addresses) > _MAX_ADDRESSES:
        found.append(errors.field_too_many(path, len(addresses), _MAX_ADDRESSES))
    for index, address in enumerate(addresses):
        where = f"{path}[{index}]"
        if kind == "FQDN":
            for message in validation_names.is_fully_qualified_domain_name(address):
                found.append(errors.field_invalid(where, address, message))
        elif kind in _ADDRESS_TYPES:
            _ip_address(address, kind, path, where, found)


def _ip_address(address: str, kind: str, path: str, where: str, found: Found) -> None:
    before = len(found)
    check = common.ip_address if kind == "IPv4" else common.canonical_ip
    check(address, where, found)
    if len(found) > before:
        return
    parsed = validation_names.parse_ip(address)
    if parsed is None or f"IPv{parsed.version}" != kind:
        found.append(errors.field_invalid(path, address, f"must be an {kind} address"))
    endpoint_rules.endpoint_address(address, where, found)


def _hints(hints: Object, path: str, found: Found) -> None:
    for field, check in (
        ("forZones", validation_names.is_label_value),
        ("forNodes", validation_names.is_dns1123_subdomain),
    ):
        items = hints.get(field) or ()
        if len(items) > _MAX_HINTS:
            found.append(errors.field_too_many(f"{path}.{field}", len(items), _MAX_HINTS))
            return
        names: set[str] = set()
        for index, item in enumerate(items):
            where, name = f"{path}.{field}[{index}].name", item.get("name") or ""
            if name in names:
                found.append(errors.field_duplicate(where, name))
            names.add(name)
            found += [errors.field_invalid(where, name, message) for message in check(name)]
