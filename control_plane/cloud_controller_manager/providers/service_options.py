"""Parses the load balancer settings of a Service that are common to all clouds."""

import ipaddress
from collections.abc import Mapping
from typing import Literal

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError

_SOURCE_RANGES = "service.beta.kubernetes.io/load-balancer-source-ranges"

type Protocol = Literal["TCP", "UDP"]
_PROTOCOLS: Mapping[str, Protocol] = {"TCP": "TCP", "UDP": "UDP"}


class Port(msgspec.Struct, frozen=True, kw_only=True):
    """A Service port. ``node_port`` is 0 if none is allocated."""

    port: int
    protocol: Protocol
    node_port: int


def load_balancer_name(service: Object) -> str:
    """Returns the name of the Service's load balancer and related resources."""
    return ("a" + meta.uid_of(service).replace("-", ""))[:32]


def namespaced_name(service: Object) -> str:
    return f"{meta.namespace_of(service)}/{meta.name_of(service)}"


def parse_ports(service: Object, cloud: str) -> tuple[Port, ...]:
    """Returns the ports. Raises: CloudError if there are none, or one is neither TCP nor UDP."""
    entries = (service.get("spec") or {}).get("ports") or ()
    if not entries:
        raise CloudError("requested load balancer with no ports")
    parsed_ports = []
    for entry in entries:
        protocol = _PROTOCOLS.get(entry.get("protocol") or "TCP")
        if protocol is None:
            raise CloudError(f"{cloud} load balancers support TCP and UDP, not {entry['protocol']}")
        parsed_ports.append(Port(port=entry["port"], protocol=protocol, node_port=entry.get("nodePort") or 0))
    return tuple(parsed_ports)


def health_check_node_port(service: Object) -> int:
    """Returns healthCheckNodePort for externalTrafficPolicy Local, and 0 otherwise."""
    spec = service.get("spec") or {}
    return int(spec.get("healthCheckNodePort") or 0) if spec.get("externalTrafficPolicy") == "Local" else 0


def has_client_ip_affinity(service: Object) -> bool:
    """Whether the Service has ClientIP affinity. Raises: CloudError for an unknown value."""
    affinity = (service.get("spec") or {}).get("sessionAffinity") or "None"
    if affinity not in ("None", "ClientIP"):
        raise CloudError(f"unsupported load balancer affinity: {affinity}")
    return bool(affinity == "ClientIP")


def require_ipv4(service: Object, cloud: str) -> None:
    """Rejects an IPv6-only Service. Raises: CloudError."""
    families = (service.get("spec") or {}).get("ipFamilies") or ["IPv4"]
    if "IPv4" not in families:
        raise CloudError(f"{cloud} load balancers with IPv6 addresses are not supported")


def source_ranges(service: Object, *, also: str = "") -> tuple[str, ...]:
    """Returns the allowed client CIDRs, or none if all clients are allowed.

    The spec field overrides the annotations. ``also`` names a cloud-specific annotation.

    Raises: CloudError if a value is not an IPv4 CIDR.
    """
    annotations = meta.annotations_of(service)
    cidrs = list((service.get("spec") or {}).get("loadBalancerSourceRanges") or ())
    for name in (_SOURCE_RANGES, also):
        if not cidrs and name:
            cidrs = split_comma_list(annotations.get(name, ""))
    try:
        networks = {str(ipaddress.IPv4Network(text.strip())) for text in cidrs}
    except ValueError as error:
        raise CloudError(f"loadBalancerSourceRanges: {error}") from error
    return () if "0.0.0.0/0" in networks else tuple(sorted(networks))


def split_comma_list(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


def boolean_annotation(annotations: Mapping[str, str], name: str) -> bool:
    """Parses a boolean annotation, which defaults to false.

    Raises: CloudError.
    """
    text = annotations.get(name, "false")
    if text not in ("true", "false"):
        raise CloudError(f"annotation {name}: {text!r} is neither true nor false")
    return text == "true"
