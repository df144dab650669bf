"""Decides which of the node's addresses serve NodePorts.

Source: k8s.io/kubernetes/pkg/proxy/util/nodeport_addresses.go.
"""

import ipaddress
from collections.abc import Callable, Collection

from control_plane.node.kube_proxy import interfaces
from control_plane.node.kube_proxy.config import IPVS, Settings


async def select_addresses(
    settings: Settings, node_ips: Callable[[], list[str]], *, ipv6: bool
) -> tuple[list[str], bool]:
    """Returns the NodePort addresses, and whether all local addresses qualify."""
    configured_cidrs = settings.node_port_addresses
    ranges = [ipaddress.ip_network(cidr) for cidr in configured_cidrs if (":" in cidr) == ipv6]
    if not configured_cidrs and not settings.node_ports_everywhere:
        return node_ips(), False
    if settings.node_ports_on_node_ips:
        ranges += map(ipaddress.ip_network, node_ips())
        if not ranges:
            return [], False
    all_addresses = settings.mode != IPVS and (not ranges or any(cidr.prefixlen == 0 for cidr in ranges))
    return await _local_addresses(ranges, ipv6=ipv6), all_addresses


async def _local_addresses(
    ranges: Collection[ipaddress.IPv4Network | ipaddress.IPv6Network], *, ipv6: bool
) -> list[str]:
    local_ips = sorted(
        ip
        for interface, ips in (await interfaces.addresses_by_interface(ipv6=ipv6)).items()
        if interface != interfaces.DUMMY_INTERFACE
        for ip in ips
    )
    if not ranges:
        return local_ips
    return [item for item in local_ips if any(ipaddress.ip_address(item) in cidr for cidr in ranges)]
