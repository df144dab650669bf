"""Decides which nodes announce each LoadBalancer IP, and renders keepalived's configuration.

Each IP is a VRRP instance on a few nodes. They are ranked by rendezvous hashing, so all nodes agree, IPs are
spread evenly, and adding or removing a node moves only its share. The virtual router ID follows from the IP's
position in the ranges of its family, so it needs no allocation. Advertisements are unicast in the same
family, and are accepted only from peers on the same link.

Only nodes in the IP's subnet can announce it. If it is in no node's subnet, it is assumed to be routed to
their link and all nodes can.

A node with an unhealthy kube-proxy has the lowest priority. With externalTrafficPolicy Local, only nodes with
a pod of the Service take part, and only those with a ready pod can hold the IP. ``address_guard``
handles nodes that are cut off.

Source: RFC 5798; keepalived.conf(5); KEP-1669 for serving endpoints; MetalLB's layer 2 mode.
"""

import hashlib
import ipaddress
import sys
from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from control_plane.api import address_ranges, load_balancer_exclusion, meta, node_addresses
from control_plane.api.address_ranges import AddressRange
from control_plane.api.meta import Object

type Network = ipaddress.IPv4Network | ipaddress.IPv6Network
CLASS = "kubeforge.io/metal"
SERVICE_NAME = "kubernetes.io/service-name"
EXCLUDED = load_balancer_exclusion.LABEL
LEAVING = "ToBeDeletedByClusterAutoscaler"
#: The number of candidate nodes per IP. Each costs an advertisement.
MAX_NODES = 8
_FIRST_PRIORITY, _STEP = 240, 10
#: This priority offset ranks a node below all nodes with a healthy kube-proxy.
UNHEALTHY = -100
ADVERTISE_SECONDS = 0.5


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The VRRP settings for the LoadBalancer IPs in ``ranges``.

    ``first_id`` is the virtual router ID of each family's first IP. ``interface`` defaults to the one with
    the node IP.
    """

    ranges: tuple[AddressRange, ...]
    first_id: int
    interface: str = ""


class Link(msgspec.Struct, frozen=True):
    """The interfaces on which this node announces one IP family.

    ``own`` has the node's ``address`` and carries the advertisements. ``interface`` gets the LoadBalancer
    IPs. ``network`` is the link's subnet, or None if all nodes are taken to be on the link.
    """

    address: str
    own: str
    interface: str
    network: Network | None = None


class Node(msgspec.Struct, frozen=True):
    """A candidate node with its address in the relevant IP family."""

    name: str
    address: str
    ready: bool = True


class Announcement(msgspec.Struct, frozen=True, kw_only=True):
    """A LoadBalancer IP.

    ``pods`` maps each node with a pod of the Service to whether one is ready. It is None if any node will do.
    """

    address: str
    router_id: int
    pods: Mapping[str, bool] | None = None


class Instance(msgspec.Struct, frozen=True, kw_only=True):
    """A VRRP instance on this node. ``local`` says whether a local pod is ready, or is None if unused."""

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


def accepts_load_balancer_traffic(node: Object) -> bool:
    """Whether a node is eligible for LoadBalancer traffic."""
    taints = (node.get("spec") or {}).get("taints") or ()
    return not (
        meta.is_deleting(node)
        or load_balancer_exclusion.is_excluded(node)
        or any(taint.get("key") == LEAVING for taint in taints)
    )


def candidate_nodes(nodes: Iterable[Object], *, ipv6: bool = False) -> tuple[Node, ...]:
    """Nodes that may announce addresses of an IP family."""
    candidates: list[Node] = []
    for node in nodes:
        address = node_addresses.first_address_of_family(node_addresses.internal_ips(node), ipv6=ipv6)
        if address and accepts_load_balancer_traffic(node):
            is_ready = (meta.get_condition(node, "Ready") or {}).get("status") == "True"
            candidates.append(Node(meta.name_of(node), address, is_ready))
    return tuple(candidates)


def pod_readiness_by_node(slices: Iterable[Object]) -> dict[str, bool]:
    ready_by_node: dict[str, bool] = {}
    for item in slices:
        for endpoint in item.get("endpoints") or ():
            node = str(endpoint.get("nodeName") or "")
            if node:
                is_ready = (endpoint.get("conditions") or {}).get("ready") is not False
                ready_by_node[node] = ready_by_node.get(node, False) or is_ready
    return ready_by_node


def is_load_balancer(service: Object) -> bool:
    spec = service.get("spec") or {}
    return spec.get("type") == "LoadBalancer" and spec.get("loadBalancerClass") in (None, CLASS)


def has_local_traffic_policy(service: Object) -> bool:
    """Whether this is a LoadBalancer Service with externalTrafficPolicy Local."""
    return is_load_balancer(service) and service["spec"].get("externalTrafficPolicy") == "Local"


def build_announcements(
    services: Iterable[Object], slices: Mapping[str, Sequence[Object]], settings: Settings
) -> tuple[Announcement, ...]:
    """Returns all IPs that the cluster announces.

    ``slices`` has the EndpointSlices by the ``namespace/name`` of their Service.
    """
    by_address: dict[str, Announcement] = {}
    for service in sorted(services, key=_creation_sort_key):
        if meta.is_deleting(service) or not is_load_balancer(service):
            continue
        is_local = has_local_traffic_policy(service)
        pods = pod_readiness_by_node(slices.get(str(meta.key_of(service)), ())) if is_local else None
        entries = ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ()
        for entry in entries:
            position = _index_in_address_ranges(entry, settings)
            if position is not None and entry["ip"] not in by_address:
                by_address[entry["ip"]] = Announcement(
                    address=entry["ip"], router_id=settings.first_id + position, pods=pods
                )
    return tuple(sorted(by_address.values(), key=lambda item: (":" in item.address, item.router_id)))


def _index_in_address_ranges(entry: Object, settings: Settings) -> int | None:
    address = str(entry.get("ip") or "")
    if not address or entry.get("ipMode", "VIP") != "VIP":
        return None
    ranges = (address_range for address_range in settings.ranges if address_range.is_ipv6 == (":" in address))
    return address_ranges.index_of(ranges, int(ipaddress.ip_address(address)))


def _creation_sort_key(service: Object) -> tuple[str, str]:
    metadata = service.get("metadata") or {}
    return (str(metadata.get("creationTimestamp") or ""), meta.uid_of(service))


def rank_nodes(address: str, nodes: Iterable[Node]) -> list[Node]:
    """Ranks the candidate nodes for an IP, with unready nodes last."""

    def rank_key(node: Node) -> tuple[bool, bytes]:
        return (not node.ready, hashlib.sha256(f"{address} {node.name}".encode()).digest())

    return sorted(nodes, key=rank_key)[:MAX_NODES]


def nodes_on_link(address: str, nodes: Collection[Node], network: Network | None) -> Collection[Node]:
    """Nodes that can announce an address, as a node of ``network`` sees it."""
    if network is None:
        return nodes
    subnet_nodes = [node for node in nodes if ipaddress.ip_address(node.address) in network]
    if ipaddress.ip_address(address) in network or len(subnet_nodes) == len(nodes):
        return subnet_nodes
    return ()


def build_instances(
    desired: Iterable[Announcement],
    nodes: Collection[Node],
    own_name: str,
    network: Network | None = None,
) -> tuple[Instance, ...]:
    """Returns this node's VRRP instances for announcements of one IP family."""
    result: list[Instance] = []
    for item in desired:
        pods = item.pods
        subnet_nodes = nodes_on_link(item.address, nodes, network)
        candidates = subnet_nodes if pods is None else [node for node in subnet_nodes if node.name in pods]
        ranked_nodes = rank_nodes(item.address, candidates)
        rank = next((number for number, node in enumerate(ranked_nodes) if node.name == own_name), None)
        if rank is None:
            continue
        result.append(
            Instance(
                address=item.address,
                router_id=item.router_id,
                priority=_FIRST_PRIORITY - _STEP * rank,
                peers=tuple(sorted(node.address for node in ranked_nodes if node.name != own_name)),
                local=None if pods is None else pods[own_name],
            )
        )
    return tuple(result)


PROXY_FILE = "kube-proxy"
PENALTY_FILE = "penalty"
GUARD_PROGRAM = "/etc/kubeforge/address_guard.py"
GUARD_CONFIG_NAME = "address_guard.json"


def guard_file_path(directory: str, name: str) -> str:
    """Returns the path of a file that the guard writes. Its unit can only write to its runtime directory."""
    return f"{directory}-keepalived/{name}"


def yield_track_file_name(instance: Instance) -> str:
    return f"yield-{'ipv6-' if instance.is_ipv6 else ''}{instance.router_id}"


def local_track_file_name(instance: Instance) -> str:
    return f"local-{'ipv6-' if instance.is_ipv6 else ''}{instance.router_id}"


def render_config(
    vrrp_instances: Sequence[Instance], *, own_name: str, links: Sequence[Link], folder: str
) -> str:
    """Renders keepalived's configuration, with track files in ``folder`` and one link per IP family."""
    link_by_family = {":" in link.address: link for link in links}
    # keepalived disables a script if a directory on its path is a symlink or is not root's, as /opt may be.
    python = f"/usr/bin/env {sys.executable}"
    parts = [
        f"""# Written by kube-network from the Services of type LoadBalancer; changes here are lost.
global_defs {{
    router_id {own_name}
    vrrp_version 3
    vrrp_garp_master_delay 1
    vrrp_garp_master_repeat 3
    vrrp_garp_master_refresh 60
    vrrp_higher_prio_send_advert true
    enable_script_security
    script_user root
    vrrp_notify_fifo {guard_file_path(folder, "fifo")}
    vrrp_notify_fifo_script "{python} -IS {GUARD_PROGRAM} {folder}/{GUARD_CONFIG_NAME}"
}}

track_file {PROXY_FILE} {{
    file "{folder}/{PROXY_FILE}"
    weight 1
}}
""",
        _guard_track_file(folder, PENALTY_FILE, weight=1),
    ]
    for instance in vrrp_instances:
        parts.append(_guard_track_file(folder, yield_track_file_name(instance), weight=0))
        if instance.local is not None:
            parts.append(
                f"""
track_file {local_track_file_name(instance)} {{
    file "{folder}/{local_track_file_name(instance)}"
    weight 0
}}
"""
            )
        parts.append(_render_instance(instance, link_by_family[instance.is_ipv6]))
    return "".join(parts)


def _guard_track_file(directory: str, name: str, *, weight: int) -> str:
    return f"""
track_file {name} {{
    file "{guard_file_path(directory, name)}"
    weight {weight}
    init_file 0
}}
"""


def _render_instance(instance: Instance, link: Link) -> str:
    # A single node peers with loopback, because keepalived would use multicast without peers.
    loopback, length = ("::1", 128) if instance.is_ipv6 else ("127.0.0.1", 32)
    peers = "\n".join(f"        {address} min_ttl 255" for address in instance.peers) or f"        {loopback}"
    local_track_file = f"\n        {local_track_file_name(instance)}" if instance.local is not None else ""
    # The IP is unreachable if its interface is down. keepalived already tracks the VRRP interface.
    track_interface = (
        f"\n    track_interface {{\n        {link.interface}\n    }}" if link.interface != link.own else ""
    )
    return f"""
vrrp_instance {instance.name} {{
    state BACKUP
    interface {link.own}
    virtual_router_id {instance.router_id}
    priority {instance.priority}
    advert_int {ADVERTISE_SECONDS:g}
    preempt_delay 5
    check_unicast_src
    unicast_src_ip {link.address}
    unicast_ttl 255
    unicast_peer {{
{peers}
    }}
    virtual_ipaddress {{
        {instance.address}/{length} dev {link.interface}
    }}{track_interface}
    track_file {{
        {PENALTY_FILE}
        {yield_track_file_name(instance)}
        {PROXY_FILE}{local_track_file}
    }}
}}
"""


def render_track_files(vrrp_instances: Iterable[Instance], *, proxy_works: bool) -> dict[str, str]:
    """Returns the track files by name. A non-zero value lowers the priority or gives up the IP."""
    files = {
        local_track_file_name(instance): "0" if instance.local else "1"
        for instance in vrrp_instances
        if instance.local is not None
    }
    return {PROXY_FILE: "0" if proxy_works else str(UNHEALTHY), **files}
