"""Computes the routes and VXLAN entries that lead to other nodes' pods. No I/O.

Two modes: ``routes`` (host-gw) sends a pod's packet to the other node's address directly and needs all nodes
on one link; ``vxlan`` wraps it in UDP (by default port 8472) and works across any IP network, which may be
of one family while pods have two.

Source: CNI specification 1.0.0; flannel's host-gw and vxlan backends for the technique.
"""

import hashlib
import ipaddress
from collections.abc import Iterable, Mapping, Set

import msgspec

from control_plane.api import node_addresses
from control_plane.api.meta import Object, name_of

VXLAN_DEVICE = "kubeforge.1"
VXLAN_PORT = 8472
VXLAN_VNI = 1


class Peer(msgspec.Struct, frozen=True, order=True):
    """One pod range of another node, and the address it is reached at."""

    pod_cidr: str
    address: str

    @property
    def tunnel_mac(self) -> str:
        return tunnel_mac(self.address)

    @property
    def tunnel_address(self) -> str:
        """The first address of the pod range belongs to the node's tunnel device."""
        return str(ipaddress.ip_network(self.pod_cidr).network_address)


def internal_ip(node: Object) -> str:
    return next(iter(node_addresses.internal_ips(node)), "")


def vxlan_overhead(address: str) -> int:
    """Bytes of the outer IP and UDP headers, VXLAN's own and the inner Ethernet one."""
    return 70 if ":" in address else 50


def tunnel_mac(address: str) -> str:
    """A locally administered MAC that every node can compute of every other."""
    digest = hashlib.sha256(address.encode()).digest()
    return ":".join(f"{byte:02x}" for byte in (0x0A, *digest[:5]))


def pod_cidr_peers(nodes: Iterable[Object], own_name: str, mode: str) -> tuple[Peer, ...]:
    """Returns the pod CIDRs of the other nodes that have an address, in a stable order.

    Without the tunnel, each CIDR is routed through a node address of the same IP family.
    """
    result: list[Peer] = []
    for node in nodes:
        if name_of(node) == own_name:
            continue
        addresses = node_addresses.internal_ips(node)
        for cidr in node_addresses.routed_pod_cidrs(node):
            family_address = node_addresses.first_address_of_family(addresses, ipv6=":" in cidr)
            address = internal_ip(node) if mode == "vxlan" else family_address
            if address:
                result.append(Peer(cidr, address))
    return tuple(sorted(result))


def desired_routes(targets: Iterable[Peer], mode: str) -> dict[str, tuple[str, str]]:
    """Route per pod range: (gateway, device or "")."""
    if mode == "vxlan":
        return {peer.pod_cidr: (peer.tunnel_address, VXLAN_DEVICE) for peer in targets}
    return {peer.pod_cidr: (peer.address, "") for peer in targets}


def route_commands(existing: dict[str, tuple[str, str]], desired: dict[str, tuple[str, str]]) -> list[str]:
    """Returns the ``ip -batch`` lines that change our current routes to the desired ones."""
    commands = [f"route del {cidr} proto {PROTOCOL}" for cidr in existing if cidr not in desired]
    for cidr, (gateway, device) in desired.items():
        if existing.get(cidr) != (gateway, device):
            if ":" in cidr and cidr in existing:
                # The kernel refuses a gateway on another device than the route that leads to it now.
                commands.append(f"route del {cidr} proto {PROTOCOL}")
            device_suffix = f" dev {device} onlink" if device else ""
            commands.append(f"route replace {cidr} via {gateway}{device_suffix} proto {PROTOCOL}")
    return commands


#: The rtnetlink protocol number that marks our routes, so that other routes are never changed.
PROTOCOL = 157


def tunnel_commands(
    targets: Iterable[Peer], neighbours: Mapping[str, str], entries: Set[tuple[str, str]]
) -> tuple[list[str], list[str]]:
    """Returns the ``ip -batch`` and ``bridge -batch`` lines that update the tunnel's peers.

    ``neighbours`` has the current MACs by address, and ``entries`` the current FDB entries as (MAC, node IP).
    """
    peers = list(targets)
    desired_neighbors = {peer.tunnel_address: peer.tunnel_mac for peer in peers}
    fdb_entries = {(peer.tunnel_mac, peer.address) for peer in peers}
    ip_lines = [
        f"neigh del {address} dev {VXLAN_DEVICE}"
        for address in neighbours
        if address not in desired_neighbors
    ]
    ip_lines += [
        f"neigh replace {address} lladdr {mac} dev {VXLAN_DEVICE} nud permanent"
        for address, mac in desired_neighbors.items()
        if neighbours.get(address) != mac
    ]
    bridge_lines = [
        f"fdb del {mac} dev {VXLAN_DEVICE} dst {machine} self"
        for mac, machine in sorted(entries - fdb_entries)
    ]
    bridge_lines += [
        f"fdb replace {mac} dev {VXLAN_DEVICE} dst {machine} self permanent"
        for mac, machine in sorted(fdb_entries - entries)
    ]
    return ip_lines, bridge_lines
