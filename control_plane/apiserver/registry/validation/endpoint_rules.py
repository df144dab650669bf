"""Validation of Endpoints, and of addresses that traffic is sent to.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateEndpoints, ValidateEndpointIP).
"""

from __future__ import annotations

import ipaddress
from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found


def endpoints(obj: Object) -> list[FieldError]:
    found: Found = []
    for index, subset in enumerate(obj.get("subsets") or ()):
        path = f"subsets[{index}]"
        if not subset.get("addresses") and not subset.get("notReadyAddresses"):
            text = "must specify `addresses` or `notReadyAddresses`"
            found.append(errors.field_required(path, text))
        for field in ("addresses", "notReadyAddresses"):
            for number, address in enumerate(subset.get(field) or ()):
                _address(address, f"{path}.{field}[{number}]", found)
        ports = subset.get("ports") or ()
        for number, port in enumerate(ports):
            _port(port, len(ports) > 1, f"{path}.ports[{number}]", found)
    return found


def endpoints_update(new: Object, old: Object) -> list[FieldError]:
    return [] if new.get("subsets") == old.get("subsets") else common.only_new(endpoints, new, old)


def _address(address: Object, path: str, found: Found) -> None:
    text = address.get("ip") or ""
    common.ip_address(text, f"{path}.ip", found)
    if address.get("hostname"):
        common.label(address["hostname"], f"{path}.hostname", found)
    if address.get("nodeName") is not None:
        common.subdomain(address["nodeName"], f"{path}.nodeName", found)
    endpoint_address(text, f"{path}.ip", found)


def _port(port: Object, named: bool, path: str, found: Found) -> None:
    name, number = port.get("name") or "", port.get("port") or 0
    if name:
        common.label(name, f"{path}.name", found)
    elif named:
        found.append(errors.field_required(f"{path}.name"))
    for message in validation_names.is_port_number(number):
        found.append(errors.field_invalid(f"{path}.port", number, message))
    common.one_of(port.get("protocol"), common.PROTOCOLS, f"{path}.protocol", found)
    if port.get("appProtocol") is not None:
        common.qualified_name(port["appProtocol"], f"{path}.appProtocol", found)


_LOCAL_MULTICAST: Final = ipaddress.ip_network("224.0.0.0/24")


def endpoint_address(text: str, path: str, found: Found) -> None:
    """Validates an endpoint IP, which must not be unspecified, loopback or link-local."""
    address = validation_names.parse_ip(text)
    if address is None:
        found.append(errors.field_invalid(path, text, "must be a valid IP address"))
        return
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    for wrong, message in (
        (address.is_unspecified, f"may not be unspecified ({text})"),
        (address.is_loopback, "may not be in the loopback range (127.0.0.0/8, ::1/128)"),
        (address.is_link_local, "may not be in the link-local range (169.254.0.0/16, fe80::/10)"),
        (
            _is_local_multicast(address),
            "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)",
        ),
    ):
        if wrong:
            found.append(errors.field_invalid(path, text, message))


def _is_local_multicast(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> bool:
    if isinstance(address, ipaddress.IPv4Address):
        return address in _LOCAL_MULTICAST
    return address.packed[0] == 0xFF and address.packed[1] & 0x0F == 2
