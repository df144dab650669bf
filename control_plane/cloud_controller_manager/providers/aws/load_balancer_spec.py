"""Parses a Service's spec and annotations into the desired AWS load balancer.

Source: github.com/kubernetes/cloud-provider-aws docs/service_controller.md, pkg/providers/v1/aws.go.
"""

import hashlib
import ipaddress
from typing import Literal

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError

PREFIX = "service.beta.kubernetes.io/aws-load-balancer-"
_SUPPORTED_ANNOTATIONS = (
    "internal",
    "subnets",
    "cross-zone-load-balancing-enabled",
    "additional-resource-tags",
    "eip-allocations",
    "healthcheck-healthy-threshold",
    "healthcheck-unhealthy-threshold",
    "healthcheck-interval",
    "healthcheck-timeout",
    "healthcheck-port",
    "healthcheck-protocol",
    "healthcheck-path",
    "target-node-labels",
)
#: Annotation values of upstream and the AWS Load Balancer Controller that match our fixed behaviour.
_IMPLIED_ANNOTATIONS = {
    "type": ("nlb", "external"),
    "nlb-target-type": ("instance",),
    "backend-protocol": ("tcp",),
}
_SCHEMES = {"internal": "true", "internet-facing": "false"}

type Protocol = Literal["TCP", "UDP", "TCP_UDP"]
_PROTOCOLS: dict[str, Protocol] = {"TCP": "TCP", "UDP": "UDP"}


class HealthCheck(msgspec.Struct, frozen=True, kw_only=True):
    """A target group's health check. ``port`` is a number or ``traffic-port``; times are in seconds."""

    protocol: str
    port: str
    path: str = ""
    interval: int = 30
    timeout: int = 10
    healthy: int = 3
    unhealthy: int = 3


class Listener(msgspec.Struct, frozen=True, kw_only=True):
    """A load balancer port and the node port that it forwards to."""

    port: int
    protocol: Protocol
    node_port: int


class LoadBalancerSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The desired load balancer. ``sources`` are the client CIDRs; ``sticky`` is client IP affinity."""

    name: str
    service: str
    internal: bool
    subnets: tuple[str, ...]
    cross_zone: bool
    addresses: tuple[str, ...]
    tags: dict[str, str]
    listeners: tuple[Listener, ...]
    health: HealthCheck
    sources: tuple[str, ...]
    sticky: bool
    node_labels: dict[str, str]

    def target_group_name(self, listener: Listener) -> str:
        """Returns a target group name of at most 32 characters that changes with its immutable settings."""
        key = f"{self.name} {listener.port} {listener.protocol} {listener.node_port}"
        digest = hashlib.sha256(key.encode()).hexdigest()[:10]
        return target_group_prefix(self.service) + digest


def target_group_prefix(service: str) -> str:
    """Return how the target group names of a Service (``namespace/name``) begin."""
    namespace, _, name = service.partition("/")
    readable_name = "".join(letter for letter in f"{namespace[:8]}{name[:8]}" if letter.isalnum())
    return f"k8s-{readable_name}-"


def load_balancer_name(service: Object) -> str:
    return ("a" + meta.uid_of(service).replace("-", ""))[:32]


def read(service: Object) -> LoadBalancerSpec:
    """Builds the spec for a Service. Raises: CloudError for an unsupported annotation or field."""
    spec = service.get("spec") or {}
    annotations = {
        key.removeprefix(PREFIX): value
        for key, value in meta.annotations_of(service).items()
        if key.startswith(PREFIX)
    }
    for name, values in _IMPLIED_ANNOTATIONS.items():
        text = annotations.pop(name, values[0])
        if text.lower() not in values:
            raise CloudError(f"annotation {PREFIX}{name}: only {values[0]} is supported, not {text}")
    if scheme := annotations.pop("scheme", ""):
        if scheme not in _SCHEMES:
            raise CloudError(f"annotation {PREFIX}scheme: {scheme!r} is neither internal nor internet-facing")
        annotations["internal"] = _SCHEMES[scheme]
    unknown_annotations = sorted(set(annotations) - set(_SUPPORTED_ANNOTATIONS))
    if unknown_annotations:
        raise CloudError(f"annotation {PREFIX}{unknown_annotations[0]} is not supported")
    if spec.get("loadBalancerIP"):
        raise CloudError("LoadBalancerIP cannot be specified for AWS NLB")
    affinity = spec.get("sessionAffinity") or "None"
    if affinity not in ("None", "ClientIP"):
        raise CloudError(f"unsupported load balancer affinity: {affinity}")
    if not spec.get("ports"):
        raise CloudError("requested load balancer with no ports")
    return LoadBalancerSpec(
        name=load_balancer_name(service),
        service=f"{meta.namespace_of(service)}/{meta.name_of(service)}",
        internal=_parse_bool(annotations.get("internal", "false"), "internal", ("0.0.0.0/0",)),
        subnets=_parse_comma_list(annotations.get("subnets", "")),
        cross_zone=_parse_bool(annotations.get("cross-zone-load-balancing-enabled", "false"), "cross-zone"),
        addresses=_parse_comma_list(annotations.get("eip-allocations", "")),
        tags=_parse_key_value_pairs(annotations.get("additional-resource-tags", "")),
        listeners=_build_listeners(spec),
        health=_build_health_check(spec, annotations),
        sources=_source_ranges(service, spec),
        sticky=affinity == "ClientIP",
        node_labels=_parse_key_value_pairs(annotations.get("target-node-labels", "")),
    )


def _parse_bool(text: str, name: str, also_true: tuple[str, ...] = ()) -> bool:
    if text in ("true", *also_true):
        return True
    if text in ("false", ""):
        return False
    raise CloudError(f"annotation {PREFIX}{name}: {text!r} is neither true nor false")


def _parse_comma_list(text: str) -> tuple[str, ...]:
    return tuple(item.strip() for item in text.split(",") if item.strip())


def _parse_key_value_pairs(text: str) -> dict[str, str]:
    return {
        key.strip(): value.strip()
        for key, _, value in (pair.partition("=") for pair in _parse_comma_list(text))
    }


def _build_listeners(spec: Object) -> tuple[Listener, ...]:
    by_port: dict[int, Listener] = {}
    for port in spec["ports"]:
        protocol = _PROTOCOLS.get(port.get("protocol") or "TCP")
        if protocol is None:
            name = port["protocol"]
            raise CloudError(f"Only TCP and UDP LoadBalancers are supported for AWS NLB, not {name}")
        if not port.get("nodePort"):
            raise CloudError("a Service without node ports cannot have an AWS NLB with instances as targets")
        listener = Listener(port=port["port"], protocol=protocol, node_port=port["nodePort"])
        existing_listener = by_port.get(listener.port)
        if existing_listener is not None:
            # One listener takes both protocols when they lead to the same node port.
            if existing_listener.node_port != listener.node_port:
                raise CloudError(f"port {listener.port} is listed twice, with different node ports")
            listener = msgspec.structs.replace(listener, protocol="TCP_UDP")
        by_port[listener.port] = listener
    return tuple(by_port.values())


def _build_health_check(spec: Object, annotations: dict[str, str]) -> HealthCheck:
    """Builds the health check: healthCheckNodePort for the Local policy, otherwise the traffic port."""
    if spec.get("externalTrafficPolicy") == "Local":
        check = HealthCheck(
            protocol="HTTP",
            port=str(spec.get("healthCheckNodePort") or ""),
            path="/healthz",
            interval=10,
            healthy=2,
            unhealthy=2,
        )
    else:
        check = HealthCheck(protocol="TCP", port="traffic-port")
    changes: dict[str, object] = {}
    for name, field in (
        ("interval", "interval"),
        ("timeout", "timeout"),
        ("healthy-threshold", "healthy"),
        ("unhealthy-threshold", "unhealthy"),
    ):
        text = annotations.get(f"healthcheck-{name}")
        if text is not None:
            if not text.isdigit():
                raise CloudError(f"annotation {PREFIX}healthcheck-{name}: {text!r} is not a number")
            changes[field] = int(text)
    for name in ("port", "path"):
        if annotations.get(f"healthcheck-{name}"):
            changes[name] = annotations[f"healthcheck-{name}"]
    if annotations.get("healthcheck-protocol"):
        protocol = annotations["healthcheck-protocol"].upper()
        if protocol not in ("TCP", "HTTP", "HTTPS"):
            raise CloudError(f"annotation {PREFIX}healthcheck-protocol: {protocol} is not TCP, HTTP or HTTPS")
        changes["protocol"] = protocol
    check = msgspec.structs.replace(check, **changes)
    if check.protocol != "TCP" and not check.path:
        check = msgspec.structs.replace(check, path="/")
    return check if check.protocol != "TCP" else msgspec.structs.replace(check, path="")


def _source_ranges(service: Object, spec: Object) -> tuple[str, ...]:
    ranges = list(spec.get("loadBalancerSourceRanges") or ())
    if not ranges:
        text = meta.annotations_of(service).get("service.beta.kubernetes.io/load-balancer-source-ranges", "")
        ranges = list(_parse_comma_list(str(text)))
    try:
        networks = {str(ipaddress.ip_network(text.strip())) for text in ranges}
    except ValueError as error:
        raise CloudError(f"loadBalancerSourceRanges: {error}") from error
    return tuple(sorted(networks)) or ("0.0.0.0/0",)
