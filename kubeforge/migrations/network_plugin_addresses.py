"""Decides which pod addresses belong to which node while the CNI plugin changes. No I/O.

The built-in network and flannel use the Node's `spec.podCIDR`. Calico takes blocks from anywhere in the pod
CIDR, even from another node's range. For the duration of the change, each node is given the free blocks of
its own range, so that Calico needs no others, and blocks in another node's range are vacated.
"""

import ipaddress
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from control_plane.api import meta, node_addresses, validation_names
from control_plane.api.meta import Object
from kubeforge.config import families

DEFAULT_BLOCK_SIZE = 26
_TUNNEL_ANNOTATIONS = ("projectcalico.org/IPv4VXLANTunnelAddr", "projectcalico.org/IPv4IPIPTunnelAddr")


class NodeRanges(msgspec.Struct, frozen=True):
    """A node's own addresses, its pod CIDRs, and all the `ranges` that are routed to it."""

    addresses: tuple[str, ...]
    pod_cidrs: tuple[str, ...]
    ranges: tuple[str, ...]


class AddressPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The ranges by node, and what Calico needs in order to keep to them.

    `new_blocks` has the node for each block that is still free, and `reserved` what Calico must not hand out.
    `nodes_without_blocks` would have no address for their pods.
    """

    nodes: dict[str, NodeRanges]
    new_blocks: dict[str, str] = {}
    reserved: tuple[str, ...] = ()
    nodes_without_blocks: tuple[str, ...] = ()

    def misplaced_pods(self, pods: Iterable[Object]) -> list[Object]:
        """Return the pods whose address would be routed elsewhere, or be the node's own."""
        return [
            pod
            for pod in pods
            if uses_pod_network(pod)
            and (address := pod["status"].get("podIP"))
            and (node := self.nodes.get(pod["spec"].get("nodeName", "")))
            and (not _contains(node.ranges, address) or address in map(_first_address, node.pod_cidrs))
        ]

    def misplaced_tunnels(self, node: Object) -> dict[str, str]:
        """Return a better value for each annotation that has a tunnel address which is routed elsewhere."""
        annotations, own = meta.annotations_of(node), self.nodes.get(meta.name_of(node))
        return {
            key: _first_address(own.pod_cidrs[0])
            for key in _TUNNEL_ANNOTATIONS
            if own and annotations.get(key) and not _contains(own.ranges, annotations[key])
        }


def uses_pod_network(pod: Object) -> bool:
    return not pod["spec"].get("hostNetwork") and pod["status"].get("phase") not in ("Succeeded", "Failed")


def plan_without_calico(nodes: Iterable[Object]) -> AddressPlan:
    return AddressPlan(
        nodes={
            meta.name_of(node): NodeRanges(node_addresses.internal_ips(node), cidrs, cidrs)
            for node in nodes
            if (cidrs := node_addresses.pod_cidrs(node)) and node_addresses.internal_ips(node)
        }
    )


def plan_with_calico(nodes: Iterable[Object], blocks: Mapping[str, str], block_size: int) -> AddressPlan:
    """Return the plan for Calico's `blocks`, each of which has the name of its node or an empty string."""
    # Every node can write these objects. A smaller range would win over the route to another node.
    blocks = {block: name for block, name in blocks.items() if _is_block(block, block_size)}
    plain_nodes = plan_without_calico(nodes).nodes
    homes = {
        str(block): name
        for name, node in plain_nodes.items()
        for block in _blocks_of(ipaddress.ip_network(node.pod_cidrs[0]), block_size)
    }
    foreign_blocks = {block for block, name in blocks.items() if homes.get(block, name) != name}
    new_blocks = {block: name for block, name in homes.items() if block not in blocks}
    usable = {block: name for block, name in blocks.items() if block not in foreign_blocks} | new_blocks
    outside: dict[str, list[str]] = {}
    for block in sorted(usable.keys() - homes.keys()):
        outside.setdefault(usable[block], []).append(block)
    # The temporary tunnel has the first address of each range, as the other plugins' tunnels do.
    first_addresses = [f"{_first_address(node.pod_cidrs[0])}/32" for node in plain_nodes.values()]
    return AddressPlan(
        nodes={
            name: msgspec.structs.replace(node, ranges=(*node.ranges, *outside.get(name, ())))
            for name, node in plain_nodes.items()
        },
        new_blocks=new_blocks,
        reserved=tuple(sorted((*first_addresses, *foreign_blocks))),
        nodes_without_blocks=tuple(sorted(plain_nodes.keys() - (set(usable.values()) & set(homes.values())))),
    )


def _blocks_of(network: families.Network, block_size: int) -> list[families.Network]:
    return list(network.subnets(new_prefix=block_size)) if network.prefixlen <= block_size else []


def _is_block(text: str, block_size: int) -> bool:
    network = validation_names.parse_cidr(text)
    return network is not None and network.prefixlen == block_size and str(network) == text


def _first_address(cidr: str) -> str:
    return cidr.partition("/")[0]


def _contains(cidrs: Sequence[str], address: str) -> bool:
    ip = validation_names.parse_ip(address)
    return ip is not None and any(ip in ipaddress.ip_network(cidr) for cidr in cidrs)
