"""Converts Services and EndpointSlices to the immutable ports and endpoints that this node proxies.

Source: k8s.io/kubernetes/pkg/proxy (serviceport.go, endpointslicecache.go).
"""

import ipaddress
from collections.abc import Iterable

import msgspec

from control_plane.api import v1, validation_names
from control_plane.api.endpoint_slices import usable_ports
from control_plane.api.meta import labels_of, name_of, namespace_of
from control_plane.api.validation_names import canonical_ip as canonical_ip

SERVICE_NAME = "kubernetes.io/service-name"
PROXY_NAME = "service.kubernetes.io/service-proxy-name"
HEADLESS = "service.kubernetes.io/headless"


class Endpoint(msgspec.Struct, frozen=True, order=True):
    """One endpoint of a service port. ``zones`` and ``nodes`` are its topology hints."""

    ip: str
    port: int
    ready: bool = True
    serving: bool = True
    terminating: bool = False
    node: str = ""
    zones: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()


class ServicePort(msgspec.Struct, frozen=True, kw_only=True):
    """One port of a Service that has a cluster IP, for one address family."""

    namespace: str
    name: str
    port_name: str
    protocol: str
    cluster_ip: str
    port: int
    node_port: int = 0
    external_ips: tuple[str, ...] = ()
    load_balancer_ips: tuple[str, ...] = ()
    source_ranges: tuple[str, ...] = ()
    affinity_seconds: int = 0
    external_local: bool = False
    internal_local: bool = False
    health_check_node_port: int = 0

    @property
    def key(self) -> str:
        text = f"{self.namespace}/{self.name}"
        return f"{text}:{self.port_name}" if self.port_name else text

    @property
    def has_external_address(self) -> bool:
        """Whether it has an address beside the cluster IP."""
        return bool(self.node_port or self.external_ips or self.load_balancer_ips)


class Backends(msgspec.Struct, frozen=True):
    """A port's endpoints for the Cluster and Local traffic policies.

    ``any_endpoints`` distinguishes "no local endpoints" from "no endpoints". ``known`` lists all endpoints in
    any state.
    """

    cluster: tuple[Endpoint, ...]
    local: tuple[Endpoint, ...]
    any_endpoints: bool
    known: tuple[Endpoint, ...] = ()


def count_ports_without_local_endpoints(
    services: Iterable[Iterable[tuple[ServicePort, Backends]]],
) -> dict[str, int]:
    """Counts the service ports with a Local traffic policy and only remote endpoints, by traffic type."""
    ports = [
        port
        for entries in services
        for port, backends in entries
        if backends.any_endpoints and not backends.local
    ]
    return {
        "internal": sum(port.internal_local for port in ports),
        "external": sum(port.external_local for port in ports),
    }


def canonical_ips_of_family(texts: Iterable[str], *, ipv6: bool) -> tuple[str, ...]:
    """Returns the canonical addresses of one IP family."""
    return tuple(ip for ip in map(canonical_ip, texts) if ip and (":" in ip) == ipv6)


def _canonical_source_range(text: str) -> str:
    """Returns the canonical form of a CIDR, or "" if it is invalid. An IPv4-mapped one is an IPv4 range."""
    network = validation_names.parse_cidr(text.strip())
    if isinstance(network, ipaddress.IPv6Network) and (mapped_ipv4 := network.network_address.ipv4_mapped):
        return f"{mapped_ipv4}/{network.prefixlen - 96}"
    return str(network or "")


def is_proxied(service: v1.Service) -> bool:
    """Whether a Service has a ClusterIP and is not assigned to another proxy.

    Source: proxy util ShouldSkipService.
    """
    spec = service["spec"]
    if spec.get("type") == "ExternalName" or spec.get("clusterIP") in (None, "", "None"):
        return False
    labels = labels_of(service)
    return PROXY_NAME not in labels


def service_ports(service: v1.Service, *, ipv6: bool = False) -> list[ServicePort]:
    """The ports of a Service that this family proxies."""
    if not is_proxied(service):
        return []
    spec = service["spec"]
    family_ips = canonical_ips_of_family(spec.get("clusterIPs") or [spec["clusterIP"]], ipv6=ipv6)
    if not family_ips:
        return []
    service_type = spec.get("type", "ClusterIP")
    affinity = 0
    if spec.get("sessionAffinity") == "ClientIP":
        client_ip = (spec.get("sessionAffinityConfig") or {}).get("clientIP") or {}
        affinity = int(client_ip.get("timeoutSeconds") or 10800)
    ingress = ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ()
    external_ips = canonical_ips_of_family(spec.get("externalIPs") or (), ipv6=ipv6)
    balancer_ips = [entry.get("ip") or "" for entry in ingress if entry.get("ipMode", "VIP") == "VIP"]
    load_balancer_ips = canonical_ips_of_family(
        balancer_ips if service_type == "LoadBalancer" else (), ipv6=ipv6
    )
    all_ranges = map(_canonical_source_range, spec.get("loadBalancerSourceRanges") or ())
    source_ranges = tuple(cidr for cidr in all_ranges if cidr and (":" in cidr) == ipv6)
    if any(cidr.endswith("/0") for cidr in source_ranges):
        source_ranges = ()
    ports: list[ServicePort] = []
    for item in spec.get("ports") or ():
        ports.append(
            ServicePort(
                namespace=namespace_of(service),
                name=name_of(service),
                port_name=item.get("name") or "",
                protocol=(item.get("protocol") or "TCP").lower(),
                cluster_ip=family_ips[0],
                port=int(item["port"]),
                node_port=int(item.get("nodePort") or 0)
                if service_type in ("NodePort", "LoadBalancer")
                else 0,
                external_ips=external_ips,
                load_balancer_ips=load_balancer_ips,
                source_ranges=source_ranges,
                affinity_seconds=affinity,
                external_local=spec.get("externalTrafficPolicy") == "Local",
                internal_local=spec.get("internalTrafficPolicy") == "Local",
                health_check_node_port=int(spec.get("healthCheckNodePort") or 0),
            )
        )
    return ports


def slices_by_port(slices: Iterable[v1.EndpointSlice]) -> dict[str, list[v1.EndpointSlice]]:
    """EndpointSlices by port name, each reduced to that port, so that no port has to search all others."""
    by_port: dict[str, list[v1.EndpointSlice]] = {}
    for item in slices:
        if endpoints := item.get("endpoints"):
            for port in item.get("ports") or ():
                by_port.setdefault(port.get("name") or "", []).append(
                    {"ports": [port], "endpoints": endpoints}
                )
    return by_port


def slice_endpoints(slices: Iterable[v1.EndpointSlice], port_name: str, protocol: str) -> list[Endpoint]:
    """All endpoints of one service port, each address once, in a stable order."""
    by_address: dict[tuple[str, int], Endpoint] = {}
    for item in slices:
        for port in usable_ports(item):
            if (port.get("name") or "") != port_name or (port.get("protocol") or "TCP").lower() != protocol:
                continue
            for endpoint in item.get("endpoints") or ():
                entry = _parse_endpoint(endpoint, int(port["port"]))
                # A new pod can have the address of one that is still listed as terminating.
                if entry is not None and not (entry.terminating and (entry.ip, entry.port) in by_address):
                    by_address[entry.ip, entry.port] = entry
    return [by_address[key] for key in sorted(by_address)]


def _parse_endpoint(endpoint: v1.Endpoint, port: int) -> Endpoint | None:
    endpoint_addresses = endpoint.get("addresses")
    ip = canonical_ip(str(endpoint_addresses[0])) if endpoint_addresses else ""
    if not ip:
        return None
    state = endpoint.get("conditions") or {}
    hints = endpoint.get("hints") or {}
    return Endpoint(
        ip=ip,
        port=port,
        ready=state.get("ready") is not False,
        serving=state.get("serving") is not False,
        terminating=bool(state.get("terminating")),
        node=str(endpoint.get("nodeName") or ""),
        zones=tuple(zone["name"] for zone in hints.get("forZones") or ()),
        nodes=tuple(node["name"] for node in hints.get("forNodes") or ()),
    )
