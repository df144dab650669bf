"""Which node announces which address of a LoadBalancer Service: pure functions from objects to a
configuration of keepalived.

Every address is a VRRP instance of its own, known on a few nodes; the order of an address's nodes follows
from a hash of both names, so that all nodes compute the same one, each is the first for its share, and a node
that comes or goes moves only its own share. The virtual router's number is the address's position among all
addresses of its IP family that may be announced: unique there, which is enough for VRRP, and nobody has to
hand it out. Advertisements go to the other nodes by unicast, and only theirs, from the same link, are
listened to; those about an IPv6 address come from and go to IPv6 ones.

Only nodes on the address's own link can announce it: those in the network that it is in, or all of them when
it is in none (addresses that a router sends to this link).

A node whose kube-proxy does not answer gives way to any other. With externalTrafficPolicy Local only nodes
with pods of the Service are asked, and of them only those with a ready one may have the address.

Source: RFC 5798; keepalived.conf(5); KEP-1669 for serving endpoints; MetalLB's layer 2 mode.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from control_plane.api import address_ranges, meta, node_addresses
from control_plane.api.address_ranges import AddressRange
from control_plane.api.meta import Object

Network = ipaddress.IPv4Network | ipaddress.IPv6Network
CLASS = "kubeforge.io/metal"
SERVICE_NAME = "kubernetes.io/service-name"
EXCLUDED = "node.kubernetes.io/exclude-from-external-load-balancers"
LEAVING = "ToBeDeletedByClusterAutoscaler"
#: More nodes than these need not be ready to take an address over; each costs an advertisement.
MAX_NODES = 8
_FIRST_PRIORITY, _STEP = 240, 10
#: Below every node whose kube-proxy works.
UNHEALTHY = -100
ADVERTISE_SECONDS = 0.5


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """``ranges``: addresses that may be announced; ``first_id``: the virtual router of the first one of each
    IP family; ``interface``: empty is the one that has the node's own address."""

    ranges: tuple[AddressRange, ...]
    first_id: int
    interface: str = ""


class Link(msgspec.Struct, frozen=True):
    """Where this node announces addresses of one IP family: ``own`` has the node's ``address`` and carries
    the advertisements, ``interface`` gets the Services' addresses. ``network`` is what is on that link, None
    when all nodes are known to be."""

    address: str
    own: str
    interface: str
    network: Network | None = None


class Node(msgspec.Struct, frozen=True):
    """``address``: of the IP family that is asked about."""

    name: str
    address: str
    ready: bool = True


class Announcement(msgspec.Struct, frozen=True, kw_only=True):
    """An address of a Service. ``pods``: by node whether one of the Service's pods there is ready; None when
    traffic may enter by any node."""

    address: str
    router_id: int
    pods: Mapping[str, bool] | None = None


class Instance(msgspec.Struct, frozen=True, kw_only=True):
    """One address on this node. ``local``: whether a pod here is ready, None when that does not matter."""

    address: str
    router_id: int
    priority: int
    peers: tuple[str, ...]
    local: bool | None = None

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.address

    @property
    def name(self) -> str:
        return f"service-{self.address}"


def takes_traffic(node: Object) -> bool:
    """Whether a node may get what is sent to Services' addresses."""
    taints = (node.get("spec") or {}).get("taints") or ()
    return not (
        meta.is_deleting(node)
        or EXCLUDED in meta.labels_of(node)
        or any(taint.get("key") == LEAVING for taint in taints)
    )


def nodes_of(nodes: Iterable[Object], *, ipv6: bool = False) -> tuple[Node, ...]:
    """Nodes that may announce addresses of an IP family."""
    found: list[Node] = []
    for node in nodes:
        address = node_addresses.of_family(node_addresses.internal_ips(node), ipv6=ipv6)
        if address and takes_traffic(node):
            ready = (meta.get_condition(node, "Ready") or {}).get("status") == "True"
            found.append(Node(meta.name_of(node), address, ready))
    return tuple(found)


def pods_by_node(slices: Iterable[Object]) -> dict[str, bool]:
    found: dict[str, bool] = {}
    for item in slices:
        for endpoint in item.get("endpoints") or ():
            node = str(endpoint.get("nodeName") or "")
            if node:
                ready = (endpoint.get("conditions") or {}).get("ready") is not False
                found[node] = found.get(node, False) or ready
    return found


def is_balanced(service: Object) -> bool:
    spec = service.get("spec") or {}
    return spec.get("type") == "LoadBalancer" and spec.get("loadBalancerClass") in (None, CLASS)


def is_local(service: Object) -> bool:
    """Does its traffic stay on the node that it comes to?"""
    return is_balanced(service) and service["spec"].get("externalTrafficPolicy") == "Local"


def announcements(
    services: Iterable[Object], slices: Mapping[str, Sequence[Object]], settings: Settings
) -> tuple[Announcement, ...]:
    """What the cluster's nodes announce together.

    Args:
        slices: EndpointSlices by ``namespace/name`` of their Service.
    """
    found: dict[str, Announcement] = {}
    for service in sorted(services, key=_age):
        if meta.is_deleting(service) or not is_balanced(service):
            continue
        local = is_local(service)
        pods = pods_by_node(slices.get(str(meta.key_of(service)), ())) if local else None
        entries = ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ()
        for entry in entries:
            position = _position(entry, settings)
            if position is not None and entry["ip"] not in found:
                found[entry["ip"]] = Announcement(
                    address=entry["ip"], router_id=settings.first_id + position, pods=pods
                )
    return tuple(sorted(found.values(), key=lambda item: (":" in item.address, item.router_id)))


def _position(entry: Object, settings: Settings) -> int | None:
    address = str(entry.get("ip") or "")
    if not address or entry.get("ipMode", "VIP") != "VIP":
        return None
    ranges = (one for one in settings.ranges if one.is_ipv6 == (":" in address))
    return address_ranges.index_of(ranges, int(ipaddress.ip_address(address)))


def _age(service: Object) -> tuple[str, str]:
    metadata = service.get("metadata") or {}
    return (str(metadata.get("creationTimestamp") or ""), meta.uid_of(service))


def ranked(address: str, nodes: Iterable[Node]) -> list[Node]:
    """The most wanted first; those that are not ready last."""

    def key(node: Node) -> tuple[bool, bytes]:
        return (not node.ready, hashlib.sha256(f"{address} {node.name}".encode()).digest())

    return sorted(nodes, key=key)[:MAX_NODES]


def on_link(address: str, nodes: Collection[Node], network: Network | None) -> Collection[Node]:
    """Nodes that can announce an address, as a node of ``network`` sees it."""
    if network is None:
        return nodes
    near = [node for node in nodes if ipaddress.ip_address(node.address) in network]
    if ipaddress.ip_address(address) in network or len(near) == len(nodes):
        return near
    return ()


def instances(
    wanted: Iterable[Announcement],
    nodes: Collection[Node],
    own_name: str,
    network: Network | None = None,
) -> tuple[Instance, ...]:
    """The part of ``wanted``, addresses of one IP family, that this node takes part in."""
    found: list[Instance] = []
    for item in wanted:
        pods = item.pods
        near = on_link(item.address, nodes, network)
        possible = near if pods is None else [node for node in near if node.name in pods]
        order = ranked(item.address, possible)
        place = next((number for number, node in enumerate(order) if node.name == own_name), None)
        if place is None:
            continue
        found.append(
            Instance(
                address=item.address,
                router_id=item.router_id,
                priority=_FIRST_PRIORITY - _STEP * place,
                peers=tuple(sorted(node.address for node in order if node.name != own_name)),
                local=None if pods is None else pods[own_name],
            )
        )
    return tuple(found)


PROXY_FILE = "kube-proxy"


def local_file(instance: Instance) -> str:
    return f"local-{'ipv6-' if instance.is_ipv6 else ''}{instance.router_id}"


def configuration(found: Sequence[Instance], *, own_name: str, links: Sequence[Link], folder: str) -> str:
    """keepalived's configuration; the files it watches are in ``folder``, and ``links`` has one for each IP
    family of the instances."""
    link_of = {":" in link.address: link for link in links}
    parts = [
        f"""# Written by kube-network from the Services of type LoadBalancer; changes here are lost.
global_defs {{
    router_id {own_name}
    vrrp_version 3
    vrrp_garp_master_delay 1
    vrrp_garp_master_repeat 3
    vrrp_garp_master_refresh 60
}}

track_file {PROXY_FILE} {{
    file "{folder}/{PROXY_FILE}"
    weight 1
}}
"""
    ]
    for one in found:
        if one.local is not None:
            parts.append(
                f"""
track_file {local_file(one)} {{
    file "{folder}/{local_file(one)}"
    weight 0
}}
"""
            )
        parts.append(_instance(one, link_of[one.is_ipv6]))
    return "".join(parts)


def _instance(one: Instance, link: Link) -> str:
    # Alone it talks to itself: without peers keepalived would talk to everybody on the link.
    itself, length = ("::1", 128) if one.is_ipv6 else ("127.0.0.1", 32)
    peers = "\n".join(f"        {address} min_ttl 255" for address in one.peers) or f"        {itself}"
    local = f"\n        {local_file(one)}" if one.local is not None else ""
    # Without that link the address is of no use here; the own interface is tracked as it is.
    tracked = (
        f"\n    track_interface {{\n        {link.interface}\n    }}" if link.interface != link.own else ""
    )
    return f"""
vrrp_instance {one.name} {{
    state BACKUP
    interface {link.own}
    virtual_router_id {one.router_id}
    priority {one.priority}
    advert_int {ADVERTISE_SECONDS:g}
    preempt_delay 5
    check_unicast_src
    unicast_src_ip {link.address}
    unicast_ttl 255
    unicast_peer {{
{peers}
    }}
    virtual_ipaddress {{
        {one.address}/{length} dev {link.interface}
    }}{tracked}
    track_file {{
        {PROXY_FILE}{local}
    }}
}}
"""


def track_files(found: Iterable[Instance], *, proxy_works: bool) -> dict[str, str]:
    """Contents by name: 0 is all right; elsewhere a change of priority, or why the address cannot be here."""
    files = {local_file(one): "0" if one.local else "1" for one in found if one.local is not None}
    return {PROXY_FILE: "0" if proxy_works else str(UNHEALTHY), **files}
