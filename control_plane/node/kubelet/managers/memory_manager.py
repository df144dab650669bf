"""The Memory Manager's Static policy: pins Guaranteed pods' memory to the fewest NUMA nodes.

A NUMA node serves either single-node allocations or one fixed group of nodes (its ``cells``). ``placement``
checkpoints and applies the result.

Source: kubernetes pkg/kubelet/cm/memorymanager/policy_static.go, KEP-1769.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from control_plane.api import v1
from control_plane.node.kubelet import pod_util, resource_conversion
from control_plane.node.kubelet.devices.default_placement import Block
from control_plane.node.kubelet.managers import cpu_manager
from control_plane.node.kubelet.managers.errors import AllocationError, StateMismatch
from control_plane.node.kubelet.managers.topology import Topology, mask_of, masks, nodes_of
from control_plane.node.kubelet.managers.topology_hints import Hint

Reserved = Mapping[int, Mapping[str, int]]
"""Reserved bytes by NUMA node and resource."""


class Table(msgspec.Struct, rename="camel"):
    """The accounting of one memory resource on one NUMA node, in bytes."""

    total: int
    system_reserved: int
    allocatable: int
    reserved: int
    free: int


class NodeState(msgspec.Struct, rename="camel"):
    """A NUMA node's memory state. ``cells`` lists its allocation group, including itself."""

    number_of_assignments: int
    memory_map: dict[str, Table]
    cells: list[int]


Nodes = dict[int, NodeState]
Given = dict[str, dict[str, list[Block]]]


def requested_memory(pod: v1.Pod, container: v1.Container) -> dict[str, int]:
    if pod_util.qos_class(pod) != "Guaranteed" or pod_util.spec_of(pod).get("resources"):
        return {}
    requests = resource_conversion.container_requests(container)
    return {
        name: resource_conversion.whole(amount)
        for name, amount in sorted(requests.items())
        if name == "memory" or name.startswith("hugepages-")
    }


def pod_requested_memory(pod: v1.Pod) -> dict[str, int]:
    """Returns the pod's peak demand for each memory resource that its main containers request."""
    names = {name for container in pod_util.containers(pod) for name in requested_memory(pod, container)}

    def total(name: str) -> int:
        return cpu_manager.pod_total(pod, lambda container: requested_memory(pod, container).get(name, 0))

    return {name: total(name) for name in sorted(names)}


def fresh(machine: Topology, reserved: Reserved) -> Nodes:
    """Returns the state of a machine without allocations."""
    nodes = {}
    for number, node in machine.nodes.items():
        kept = reserved.get(number, {})
        tables = {
            name: Table(size, kept.get(name, 0), size - kept.get(name, 0), 0, size - kept.get(name, 0))
            for name, size in node.pages.items()
        }
        free = node.memory - kept.get("memory", 0) - sum(node.pages.values())
        tables["memory"] = Table(node.memory, kept.get("memory", 0), free, 0, free)
        nodes[number] = NodeState(0, tables, [number])
    return nodes


def _charge(nodes: Nodes, block: Block, size: int) -> None:
    for number in block.nodes:
        nodes[number].number_of_assignments += 1
        nodes[number].cells = list(block.nodes)
        table = nodes[number].memory_map[block.type]
        part = min(size, max(table.free, 0))
        table.reserved += part
        table.free -= part
        size -= part


def _release_block(nodes: Nodes, block: Block) -> None:
    size = block.size
    for number in block.nodes:
        node = nodes[number]
        node.number_of_assignments -= 1
        if not node.number_of_assignments:
            node.cells = [number]
        table = node.memory_map[block.type]
        part = min(size, table.reserved)
        table.reserved -= part
        table.free += part
        size -= part


class MemoryManager:
    """Tracks memory and huge page allocations per NUMA node."""

    def __init__(self, machine: Topology, reserved: Reserved) -> None:
        self._fresh = fresh(machine, reserved)
        self.nodes = fresh(machine, reserved)
        self.given: Given = {}
        self._reusable: dict[tuple[int, str], int] = {}

    def restore(self, nodes: Nodes, given: Given) -> None:
        """Validates and restores checkpointed assignments.

        Raises: StateMismatch.
        """
        if not nodes and not given:
            return
        if not nodes:
            raise StateMismatch("machine state can not be empty when it has memory assignments")
        expected = self._fresh
        for uid, containers in given.items():
            for name, blocks in containers.items():
                for block in blocks:
                    if any(one not in expected for one in block.nodes):
                        raise StateMismatch(
                            f"(pod: {uid}, container: {name}) the memory assignment uses the NUMA that does "
                            "not exist"
                        )
                    if any(block.type not in expected[one].memory_map for one in block.nodes):
                        raise StateMismatch(
                            f"(pod: {uid}, container: {name}) the memory assignment uses memory resource "
                            "that does not exist"
                        )
                    _charge(expected, block, block.size)
        if _summary(nodes) != _summary(expected):
            raise StateMismatch("the expected machine state is different from the real one")
        self.nodes, self.given = nodes, given

    # ---- pods

    def keep(self, uids: Collection[str]) -> None:
        for uid in [uid for uid in self.given if uid not in uids]:
            for name in list(self.given[uid]):
                self.release(uid, name)

    def release(self, uid: str, name: str) -> None:
        for block in self.given.get(uid, {}).pop(name, ()):
            _release_block(self.nodes, block)
        if not self.given.get(uid, True):
            del self.given[uid]

    def begin(self, uid: str) -> None:
        self.keep([one for one in self.given if one != uid])
        self._reusable = {}

    def hints(self, sizes: Mapping[str, int]) -> Mapping[str, list[Hint]]:
        """Returns the topology hints, which are the same for all memory resources."""
        least, found = len(self.nodes), []
        for mask in masks(self.nodes) if sizes else ():
            tables = {name: self._tables(mask, name) for name in sizes}
            if any(sum(one.allocatable for one in tables[name]) < size for name, size in sizes.items()):
                continue
            least = min(least, mask.bit_count())
            if not self._mixes(mask) and all(
                sum(one.free for one in tables[name]) + self._reusable.get((mask, name), 0) >= size
                for name, size in sizes.items()
            ):
                found.append(mask)
        return {name: [Hint(mask, mask.bit_count() == least) for mask in found] for name in sizes if found}

    def _tables(self, mask: int, name: str) -> list[Table]:
        maps = (self.nodes[number].memory_map for number in nodes_of(mask))
        return [one[name] for one in maps if name in one]

    def _mixes(self, mask: int) -> bool:
        """Whether a NUMA node in the mask already belongs to a different group."""
        group = nodes_of(mask)
        if len(group) == 1:
            return len(self.nodes[group[0]].cells) > 1
        return any(
            node.number_of_assignments > 0 and sorted(node.cells) != group
            for node in (self.nodes[number] for number in group)
        )

    def give(
        self,
        uid: str,
        name: str,
        sizes: Mapping[str, int],
        near: Hint,
        earlier: Sequence[str],
        *,
        lasting: bool,
    ) -> None:
        """Allocates a container's memory. ``earlier`` names the init containers that finish before it starts.

        Raises: AllocationError.
        """
        if not sizes:
            return
        mask = self._place(sizes, near)
        blocks = [Block(nodes_of(mask), kind, size) for kind, size in sizes.items()]
        for block in blocks:
            _charge(self.nodes, block, max(0, block.size - self._reusable.get((mask, block.type), 0)))
            self._reuse(mask, block, lasting=lasting)
            self._take_over(uid, block, earlier)
        self.given.setdefault(uid, {})[name] = blocks

    def _place(self, sizes: Mapping[str, int], near: Hint) -> int:
        """Returns the hinted NUMA nodes, extended if they have too little memory."""
        hints, preferred, mask = self.hints(sizes).get("memory", []), near.preferred, near.nodes
        if mask is None:
            best = _best(hints)
            if best is None:
                raise AllocationError(
                    "[memorymanager] failed to get the default NUMA affinity, no NUMA nodes with enough "
                    "memory is available"
                )
            if preferred and not best.preferred:
                raise AllocationError("[memorymanager] failed to find the default preferred hint")
            mask, preferred = best.nodes or 0, best.preferred
        if any(sum(one.free for one in self._tables(mask, name)) < size for name, size in sizes.items()):
            wider = _best(hint for hint in hints if hint.nodes is not None and hint.nodes & mask == mask)
            if wider is None:
                raise AllocationError(
                    "[memorymanager] failed to find NUMA nodes to extend the current topology hint"
                )
            if preferred and not wider.preferred:
                raise AllocationError("[memorymanager] failed to find the extended preferred hint")
            mask = wider.nodes or 0
        if mask.bit_count() > 1 and self._mixes(mask):
            raise AllocationError("[memorymanager] preferred hint violates NUMA node allocation")
        return mask

    def _reuse(self, mask: int, block: Block, *, lasting: bool) -> None:
        there = self._reusable.get((mask, block.type), 0)
        self._reusable[mask, block.type] = max(0, there - block.size) if lasting else max(there, block.size)

    def _take_over(self, uid: str, block: Block, earlier: Iterable[str]) -> None:
        """Deducts reused memory from the init containers' blocks, so that it is counted only once."""
        left = block.size
        for name in earlier:
            for other in self.given.get(uid, {}).get(name, ()):
                if other.type == block.type and mask_of(other.nodes) == mask_of(block.nodes):
                    part = min(left, other.size)
                    other.size -= part
                    left -= part


def _best(hints: Iterable[Hint]) -> Hint | None:
    """Picks a hint: preferred first, then fewest nodes, then lowest node numbers."""

    def key(hint: Hint) -> tuple[bool, int, int]:
        return not hint.preferred, (hint.nodes or 0).bit_count(), hint.nodes or 0

    return min(hints, key=key, default=None)


def _summary(nodes: Nodes) -> dict[int, object]:
    """Reduces the state to comparable values. The distribution within a group may differ."""
    found: dict[int, object] = {}
    for number, node in nodes.items():
        group = [nodes[one].memory_map for one in node.cells if one in nodes]
        tables = {
            name: (
                table.total,
                table.system_reserved,
                table.allocatable,
                sum(one[name].free for one in group if name in one),
                sum(one[name].reserved for one in group if name in one),
            )
            for name, table in node.memory_map.items()
        }
        found[number] = node.number_of_assignments, sorted(node.cells), tables
    return found
