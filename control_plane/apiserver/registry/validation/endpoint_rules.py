"""Validation of Endpoints, and of addresses that traffic is sent to.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateEndpoints, ValidateEndpointIP).
"""

import ipaddress
from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors


def validate_endpoints(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    for index, subset in enumerate(obj.get("subsets") or ()):
        path = f"subsets[{index}]"
        if not subset.get("addresses") and not subset.get("notReadyAddresses"):
            text = "must specify `addresses` or `notReadyAddresses`"
            field_errors.append(errors.field_required(path, text))
        for field in ("addresses", "notReadyAddresses"):
            for number, address in enumerate(subset.get(field) or ()):
                _validate_address(address, f"{path}.{field}[{number}]", field_errors)
        ports = subset.get("ports") or ()
        for number, port in enumerate(ports):
            _validate_port(port, len(ports) > 1, f"{path}.ports[{number}]", field_errors)
    return field_errors


def validate_endpoints_update(new: Object, old: Object) -> list[FieldError]:
    return (
        []
        if new.get("subsets") == old.get("subsets")
        else common.newly_introduced_errors(validate_endpoints, new, old)
    )


def _validate_address(address: Object, path: str, field_errors: FieldErrors) -> None:
    text = address.get("ip") or ""
    is_ordinary = validation_names.ordinary_ip_family(text)
    if not is_ordinary:
        common.validate_ip_address(text, f"{path}.ip", field_errors)
    if address.get("hostname"):
        common.validate_dns_label(address["hostname"], f"{path}.hostname", field_errors)
    if address.get("nodeName") is not None:
        common.validate_dns_subdomain(address["nodeName"], f"{path}.nodeName", field_errors)
    if not is_ordinary:
        validate_endpoint_ip(text, f"{path}.ip", field_errors)


def _validate_port(port: Object, require_name: bool, path: str, field_errors: FieldErrors) -> None:
    name, port_number = port.get("name") or "", port.get("port") or 0
    if name:
        common.validate_dns_label(name, f"{path}.name", field_errors)
    elif require_name:
        field_errors.append(errors.field_required(f"{path}.name"))
    for message in validation_names.is_port_number(port_number):
        field_errors.append(errors.field_invalid(f"{path}.port", port_number, message))
    common.validate_required_enum(port.get("protocol"), common.PROTOCOLS, f"{path}.protocol", field_errors)
    if port.get("appProtocol") is not None:
        common.validate_qualified_name(port["appProtocol"], f"{path}.appProtocol", field_errors)


_LOCAL_MULTICAST: Final = ipaddress.ip_network("224.0.0.0/24")


def validate_endpoint_ip(text: str, path: str, field_errors: FieldErrors) -> None:
    """Validates an endpoint IP, which must not be unspecified, loopback or link-local."""
    address = validation_names.parse_ip(text)
    if address is None:
        field_errors.append(errors.field_invalid(path, text, "must be a valid IP address"))
        return
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    for is_invalid, message in (
        (address.is_unspecified, f"may not be unspecified ({text})"),
        (address.is_loopback, "may not be in the loopback range (127.0.0.0/8, ::1/128)"),
        (address.is_link_local, "may not be in the link-local range (169.254.0.0/16, fe80::/10)"),
        (
            _is_local_multicast(address),
            "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)",
        ),
    ):
        if is_invalid:
            field_errors.append(errors.field_invalid(path, text, message))


def _is_local_multicast(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> bool:
    if isinstance(address, ipaddress.IPv4Address):
        return address in _LOCAL_MULTICAST
    return address.packed[0] == 0xFF and address.packed[1] & 0x0F == 2
