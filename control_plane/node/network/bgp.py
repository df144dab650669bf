"""Computes a node's BGP announcements and renders them as a BIRD configuration.

A node announces its pod CIDRs and all LoadBalancer IPs, so peers spread connections across nodes. With
externalTrafficPolicy Local, only nodes with a ready pod announce the IP. A peer gets only the routes of its
IP family. No routes are imported, and the kernel's routes are not changed.

A node with an unhealthy kube-proxy remains a last resort, because its installed rules still work.

Source: RFC 4271 (5.1.4 for MULTI_EXIT_DISC: the lowest wins); BIRD 2's manual.
"""

import hashlib
import ipaddress
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, Literal

import msgspec

from control_plane.api import meta, node_addresses
from control_plane.api.address_ranges import AddressRange
from control_plane.api.meta import Object
from control_plane.node.network import vrrp

type Announced = Literal["pods", "load_balancers"]
#: Printable ASCII without double quotes, which BIRD cannot parse. The kernel limits the length.
Password = Annotated[str, msgspec.Meta(pattern=r"\A[ !#-~]*\Z", max_length=80)]
Asn = Annotated[int, msgspec.Meta(ge=1, le=4294967294)]
#: Seconds after which a peer drops the routes of an unresponsive node.
HOLD_SECONDS = 30
#: The MED of a node with an unhealthy kube-proxy. Healthy nodes have 0.
LAST_RESORT = 100
#: A BIRD session is named with this prefix and the peer's address.
PREFIX = "peer-"


class Peer(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A router with which the nodes open BGP sessions."""

    address: str
    asn: Asn
    port: Annotated[int, msgspec.Meta(ge=1, le=65535)] = 179
    password: Password = ""


class Configuration(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The file that ``--bgp-config`` names."""

    asn: Asn
    peers: tuple[Peer, ...]
    announce: tuple[Announced, ...]


def decode(data: bytes) -> Configuration:
    """Parses and validates the BGP configuration file.

    Raises: ValueError.
    """
    config = msgspec.json.decode(data, type=Configuration)
    for peer in config.peers:
        ipaddress.ip_address(peer.address)
    return config


def load_balancer_ips(
    services: Iterable[Object],
    slices: Mapping[str, Sequence[Object]],
    ranges: Sequence[AddressRange],
    node: Object,
) -> tuple[str, ...]:
    """Returns the LoadBalancer IPs that this node announces.

    ``slices`` has the EndpointSlices by the ``namespace/name`` of their Service.
    """
    if not vrrp.accepts_load_balancer_traffic(node):
        return ()
    ips: set[str] = set()
    for service in services:
        if meta.is_deleting(service) or not vrrp.is_load_balancer(service):
            continue
        if vrrp.has_local_traffic_policy(service):
            pods = vrrp.pod_readiness_by_node(slices.get(str(meta.key_of(service)), ()))
            if not pods.get(meta.name_of(node)):
                continue
        for entry in ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ():
            address = str(entry.get("ip") or "")
            if address and entry.get("ipMode", "VIP") == "VIP":
                number = int(ipaddress.ip_address(address))
                ips.update([address] if any(number in address_range for address_range in ranges) else [])
    return tuple(sorted(ips))


def router_id(node: Object) -> str:
    """Returns a unique router ID: the node's IPv4 address, or else a hash of its name."""
    address = node_addresses.first_address_of_family(node_addresses.internal_ips(node), ipv6=False)
    digest = hashlib.sha256(meta.name_of(node).encode()).digest()
    return address or str(ipaddress.IPv4Address(int.from_bytes(digest[:4]) | 1))


def render_config(
    settings: Configuration, node: Object, addresses: Iterable[str], *, proxy_works: bool
) -> str:
    """Renders BIRD's configuration. ``addresses`` are the LoadBalancer IPs to announce."""
    pods = node_addresses.routed_pod_cidrs(node) if "pods" in settings.announce else ()
    networks = [str(ipaddress.ip_network(address)) for address in addresses]
    attributes = "" if proxy_works else f" {{ bgp_med = {LAST_RESORT}; }}"
    lines = [*(f"route {cidr} unreachable;" for cidr in pods)]
    lines += [f"route {network} unreachable{attributes};" for network in networks]
    parts = [
        f"""# Written by kube-network from the cluster's Nodes and Services; changes here are lost.
log stderr {{ info, remote, warning, error, auth, fatal, bug }};
router id {router_id(node)};
protocol device {{ }}
"""
    ]
    for channel, is_ipv6 in (("ipv4", False), ("ipv6", True)):
        family_lines = "".join(f"  {line}\n" for line in lines if (":" in line) == is_ipv6)
        parts.append(f"protocol static announced_{channel} {{\n  {channel};\n{family_lines}}}\n")
    parts += [_render_peer(settings, peer) for peer in settings.peers]
    return "\n".join(parts)


def _render_peer(settings: Configuration, peer: Peer) -> str:
    channel = "ipv6" if ":" in peer.address else "ipv4"
    password = f'  password "{peer.password}";\n' if peer.password else ""
    # `multihop` is required for peers in other networks, and also works on the local link.
    return f"""protocol bgp '{PREFIX}{peer.address}' {{
  local as {settings.asn};
  neighbor {peer.address} port {peer.port} as {peer.asn};
  multihop;
{password}  hold time {HOLD_SECONDS};
  connect delay time 1;
  connect retry time 10;
  error wait time 5, 30;
  {channel} {{ import none; export all; next hop self; }};
}}
"""


def announced_prefixes(text: str) -> list[str]:
    """Returns the prefixes that a configuration announces."""
    return [line.split()[1] for line in text.splitlines() if line.startswith("  route ")]
