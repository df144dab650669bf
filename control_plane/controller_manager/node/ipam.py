"""Allocates each node a subnet of every cluster CIDR in ``spec.podCIDRs``.

When a cluster becomes dual-stack, existing nodes get a second subnet in addition to the first.

Source: k8s.io/kubernetes/pkg/controller/nodeipam/ipam (range_allocator.go, cidrset).
"""

import ipaddress
import logging
from collections.abc import Iterable

from control_plane.api import node_addresses, v1, validation_names
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import is_deleting, name_of
from control_plane.api.resources import NODES
from control_plane.client import identity
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.component_base.flags import UsageError
from control_plane.controller_manager.context import ControllerContext, Options

log = logging.getLogger(__name__)

type Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class CidrSet:
    """Tracks the allocated subnets of one CIDR. ``mask`` is the prefix length of a node's subnet.

    Allocation is round-robin, so that a released subnet is not reused immediately.
    """

    def __init__(self, cidr: Network, mask: int) -> None:
        self.ip_version = cidr.version
        self._cidr = cidr
        self._node_mask_size = mask
        self._addresses_per_subnet = 1 << (cidr.max_prefixlen - mask)
        self._subnet_count = 1 << (mask - cidr.prefixlen)
        self._used_indexes: set[int] = set()
        self._next_index = 0

    def allocate(self) -> Network | None:
        """Allocates the next free subnet, or returns None if the CIDR is exhausted."""
        for step in range(self._subnet_count):
            index = (self._next_index + step) % self._subnet_count
            if index not in self._used_indexes:
                self._used_indexes.add(index)
                self._next_index = (index + 1) % self._subnet_count
                return self._subnet_at(index)
        return None

    def occupy(self, network: Network) -> None:
        """Marks all subnets that overlap ``network`` as used. Anything outside the CIDR is ignored."""
        self._used_indexes.update(self._overlapping_indexes(network))

    def release(self, network: Network) -> None:
        self._used_indexes.difference_update(self._overlapping_indexes(network))

    def _subnet_at(self, index: int) -> Network:
        first_address = int(self._cidr.network_address) + index * self._addresses_per_subnet
        return ipaddress.ip_network((first_address, self._node_mask_size))

    def _overlapping_indexes(self, network: Network) -> range:
        if network.version != self._cidr.version or not network.overlaps(self._cidr):
            return range(0)
        base_address = int(self._cidr.network_address)
        first_index = max(0, (int(network.network_address) - base_address) // self._addresses_per_subnet)
        last_index = min(
            self._subnet_count - 1,
            (int(network.broadcast_address) - base_address) // self._addresses_per_subnet,
        )
        return range(first_index, last_index + 1)


def build_cidr_sets(options: Options) -> tuple[CidrSet, ...]:
    """Returns an allocator for each IP family of the cluster.

    Raises: UsageError.
    """
    cidr_sets: dict[int, CidrSet] = {}
    for text in options.cluster_cidr.split(","):
        try:
            cidr = ipaddress.ip_network(text.strip(), strict=False)
        except ValueError as error:
            raise UsageError(f"--cluster-cidr {text!r} is not a CIDR: {error}") from error
        mask = options.node_cidr_mask_size if cidr.version == 4 else options.node_cidr_mask_size_ipv6
        if mask < cidr.prefixlen or mask > cidr.max_prefixlen:
            raise UsageError(
                f"a node's range of /{mask} (--node-cidr-mask-size) does not fit into --cluster-cidr {cidr}"
            )
        if cidr.version in cidr_sets:
            raise UsageError(f"--cluster-cidr {options.cluster_cidr} has two networks of one IP family")
        cidr_sets[cidr.version] = CidrSet(cidr, mask)
    for text in filter(None, options.service_cluster_ip_range.split(",")):
        for ranges in cidr_sets.values():
            ranges.occupy(ipaddress.ip_network(text.strip(), strict=False))
    return tuple(cidr_sets.values())


class NodeIpamController:
    """Assigns pod CIDRs to nodes and releases them when the nodes are deleted."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._recorder = context.recorder("cidrAllocator")
        self._cidr_sets = build_cidr_sets(context.options)
        #: Subnets whose patch has an unknown outcome. The retry uses the same subnets.
        self._reserved_cidrs: dict[str, tuple[Network, ...]] = {}
        # One worker: two could hand out the same range between decision and write.
        self._controller: Controller[str] = Controller(
            "node-ipam-controller", self.reconcile, workers=1, clock=context.clock
        )
        self._node_informer: Informer[v1.Node] = context.informers.informer(NODES)

    async def run(self) -> None:
        """Marks the subnets of existing nodes as used, then starts allocating."""
        await self._node_informer.wait_for_sync()
        for node in self._node_informer.lister.list():
            self._occupy_node_cidrs(node)
        self._node_informer.add_handler(
            on_add=self._on_node, on_update=lambda _, new: self._on_node(new), on_delete=self._on_node_deleted
        )
        await self._controller.run()

    def _occupy_node_cidrs(self, node: v1.Node) -> None:
        for cidr in _node_pod_cidrs(node):
            for ranges in self._cidr_sets:
                ranges.occupy(cidr)

    def _on_node(self, node: v1.Node) -> None:
        self._occupy_node_cidrs(node)
        if self._missing_family_allocators(node):
            self._controller.enqueue(name_of(node))

    def _on_node_deleted(self, node: v1.Node) -> None:
        self._release_cidrs((*_node_pod_cidrs(node), *self._reserved_cidrs.pop(name_of(node), ())))

    def _release_cidrs(self, networks: Iterable[Network]) -> None:
        for cidr in networks:
            for ranges in self._cidr_sets:
                ranges.release(cidr)

    def _release_unused_reservation(self, node: v1.Node) -> None:
        """Releases the subnets that were reserved for a node and that it did not get."""
        self._release_cidrs(set(self._reserved_cidrs.pop(name_of(node), ())) - set(_node_pod_cidrs(node)))

    def _missing_family_allocators(self, node: v1.Node) -> list[CidrSet]:
        """Returns the allocators for the IP families in which the node has no subnet."""
        assigned_versions = {cidr.version for cidr in _node_pod_cidrs(node)}
        return [ranges for ranges in self._cidr_sets if ranges.ip_version not in assigned_versions]

    def _allocate_subnets(self, missing_allocators: Iterable[CidrSet]) -> tuple[Network, ...] | None:
        """Allocates a subnet from every allocator, or from none if one is exhausted."""
        allocated_cidrs: list[Network] = []
        for ranges in missing_allocators:
            cidr = ranges.allocate()
            if cidr is None:
                self._release_cidrs(allocated_cidrs)
                return None
            allocated_cidrs.append(cidr)
        return tuple(allocated_cidrs)

    async def reconcile(self, name: str) -> float | None:
        node = self._node_informer.lister.get(name)
        if node is None or is_deleting(node):
            return None
        missing_allocators = self._missing_family_allocators(node)
        if not missing_allocators:
            self._release_unused_reservation(node)
            return None
        is_retry = name in self._reserved_cidrs
        subnets = self._reserved_cidrs.get(name) or self._allocate_subnets(missing_allocators)
        if subnets is None:
            self._recorder.event(
                node, "Normal", "CIDRNotAvailable", f"Node {name} status is now: CIDRNotAvailable"
            )
            raise TimeoutError(f"no CIDR left for node {name}: the cluster CIDR is exhausted")
        cidrs = [*node_addresses.pod_cidrs(node), *map(str, subnets)]
        patch = identity.patch_for(node, {"spec": {"podCIDR": cidrs[0], "podCIDRs": cidrs}})
        self._reserved_cidrs[name] = subnets
        try:
            updated_node: v1.Node = await self._client.patch(NODES, name, patch)
        except StatusError as error:
            # The subnets may be stored despite a server error, or by an earlier attempt.
            if is_not_found(error) or (error.code < 500 and not is_retry):
                self._release_unused_reservation(node)
            if is_not_found(error):
                return None
            reason = "CIDRAssignmentFailed"
            self._recorder.event(node, "Normal", reason, f"Node {name} status is now: {reason}")
            raise
        self._node_informer.cache_own_write(updated_node)
        self._release_unused_reservation(updated_node)
        log.info("node %s gets pod CIDR %s", name, ", ".join(map(str, subnets)))
        return None


def _node_pod_cidrs(node: v1.Node) -> list[Network]:
    """Parses the node's subnets. Those stored by an old cluster can have leading zeros."""
    return list(filter(None, map(validation_names.parse_cidr, node_addresses.pod_cidrs(node))))
