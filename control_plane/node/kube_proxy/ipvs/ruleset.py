"""Compiles Services to IPVS virtual servers and entries of the companion nftables table.

There is one virtual server per Service address and port, and one per node address and NodePort.

Source: k8s.io/kubernetes/pkg/proxy/ipvs/proxier.go.
"""

import ipaddress
from collections.abc import Iterable, Mapping

import msgspec

from control_plane.component_base import nftables
from control_plane.node.kube_proxy.ipvs import servers
from control_plane.node.kube_proxy.ipvs.servers import DesiredServer, Frontend
from control_plane.node.kube_proxy.mode import Entry, Node, allowed_sources
from control_plane.node.kube_proxy.nftables.ruleset import chain_name
from control_plane.node.kube_proxy.services import Backends, Endpoint, ServicePort


class ServiceRules(msgspec.Struct, frozen=True):
    """One Service's virtual servers and rules. ``addresses`` must be local to the node."""

    servers: Mapping[Frontend, DesiredServer]
    addresses: frozenset[str]
    rules: nftables.Ruleset


class Compiler:
    """Compiles one Service to a ``ServiceRules``."""

    def __init__(self, *, family: str, node: Node, node_name: str, scheduler: str) -> None:
        self._family = family
        self._node_settings = node
        self._node_name = node_name
        self._scheduler = scheduler
        self._node_ips = [ip for ip in node.node_port_addresses or () if _is_servable_address(ip)]

    def compile(self, entries: Iterable[Entry]) -> ServiceRules:
        by_frontend: dict[servers.Frontend, servers.DesiredServer] = {}
        addresses: set[str] = set()
        chains: dict[str, tuple[str, ...]] = {}
        verdicts: dict[str, str] = {}
        firewalls: dict[str, str] = {}
        hairpin_elements: dict[str, str] = {}
        for port, backends in entries:
            balancing_config = servers.Balancing(self._scheduler, port.affinity_seconds)
            external_ips = (*port.external_ips, *port.load_balancer_ips)
            addresses.update((port.cluster_ip, *external_ips))
            for ip, port_number, endpoints, verdict in self._frontends(port, backends):
                real_servers = tuple(servers.format_host_port(item.ip, item.port) for item in endpoints)
                by_frontend[port.protocol, ip, port_number] = servers.DesiredServer(
                    balancing_config, real_servers
                )
                verdicts[f"{ip} . {port.protocol} . {port_number}"] = verdict
            if port.health_check_node_port:
                verdicts.update(
                    {f"{ip} . tcp . {port.health_check_node_port}": "accept" for ip in external_ips}
                )
            if port.source_ranges and port.load_balancer_ips:
                name = chain_name("firewall", port)
                sources = ", ".join(allowed_sources(port, self._node_settings))
                chains[name] = (f"{self._family} saddr != {{ {sources} }} drop",)
                firewalls |= {
                    f"{ip} . {port.protocol} . {port.port}": f"jump {name}" for ip in port.load_balancer_ips
                }
            hairpin_elements |= {
                f"{item.ip} . {port.protocol} . {item.port} . {item.ip}": ""
                for item in backends.known
                if item.node == self._node_name
            }
        elements = {"services": verdicts, "firewall-ips": firewalls, "hairpins": hairpin_elements}
        return ServiceRules(by_frontend, frozenset(addresses), nftables.Ruleset(chains, elements=elements))

    def _frontends(
        self, port: ServicePort, backends: Backends
    ) -> Iterable[tuple[str, int, tuple[Endpoint, ...], str]]:
        """Yields each frontend's address, port, endpoints and nftables verdict."""
        yield port.cluster_ip, port.port, *_internal_endpoints(port, backends)
        endpoints, verdict = _external_endpoints(port, backends)
        for ip in (*port.external_ips, *port.load_balancer_ips):
            yield ip, port.port, endpoints, verdict
        for ip in self._node_ips if port.node_port else ():
            yield ip, port.node_port, endpoints, verdict


def _is_servable_address(ip: str) -> bool:
    """Whether IPVS can serve an address, which excludes loopback and IPv6 link-local ones."""
    address = ipaddress.ip_address(ip)
    return not address.is_loopback and not (address.version == 6 and address.is_link_local)


def _internal_endpoints(port: ServicePort, backends: Backends) -> tuple[tuple[Endpoint, ...], str]:
    """Returns the endpoints and verdict for the ClusterIP."""
    endpoints = backends.local if port.internal_local else backends.cluster
    if endpoints:
        return endpoints, "goto cluster-ip"
    # If there are only remote endpoints, drop the packet so that the client retries.
    return (), "drop" if backends.any_endpoints else "goto reject-chain"


def _external_endpoints(port: ServicePort, backends: Backends) -> tuple[tuple[Endpoint, ...], str]:
    """Returns the endpoints and verdict for external addresses.

    Without local endpoints, remote ones still serve traffic from this node and its pods.
    """
    if not backends.any_endpoints:
        return (), "goto reject-chain"
    if not port.external_local:
        return backends.cluster, "goto mark-for-masquerade"
    if backends.local:
        return backends.local, "goto external-local"
    return backends.cluster, "goto external-elsewhere"
