"""The Memory Manager's Static policy: pins Guaranteed pods' memory to the fewest NUMA nodes.

A NUMA node serves either single-node allocations or one fixed group of nodes (its ``cells``). ``placement``
checkpoints and applies the result.

Source: kubernetes pkg/kubelet/cm/memorymanager/policy_static.go, KEP-1769.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from control_plane.api import v1
from control_plane.node.kubelet import pod_util, resource_conversion
from control_plane.node.kubelet.devices.default_placement import MemoryBlock
from control_plane.node.kubelet.managers import cpu_manager
from control_plane.node.kubelet.managers.errors import AllocationError, StateMismatch
from control_plane.node.kubelet.managers.topology import (
    Topology,
    iter_numa_masks,
    numa_mask_of,
    numa_nodes_of,
)
from control_plane.node.kubelet.managers.topology_hints import Hint

type Reserved = Mapping[int, Mapping[str, int]]
"""Reserved bytes by NUMA node and resource."""


class MemoryTable(msgspec.Struct, rename="camel"):
    """The accounting of one memory resource on one NUMA node, in bytes."""

    total: int
    system_reserved: int
    allocatable: int
    reserved: int
    free: int


class NodeState(msgspec.Struct, rename="camel"):
    """A NUMA node's memory state. ``cells`` lists its allocation group, including itself."""

    number_of_assignments: int
    memory_map: dict[str, MemoryTable]
    cells: list[int]


type Nodes = dict[int, NodeState]
type Assignments = dict[str, dict[str, list[MemoryBlock]]]


def requested_memory(pod: v1.Pod, container: v1.Container) -> dict[str, int]:
    if pod_util.qos_class(pod) != "Guaranteed" or pod_util.spec_of(pod).get("resources"):
        return {}
    requests = resource_conversion.container_requests(container)
    return {
        name: resource_conversion.ceil_value(amount)
        for name, amount in sorted(requests.items())
        if name == "memory" or name.startswith("hugepages-")
    }


def pod_requested_memory(pod: v1.Pod) -> dict[str, int]:
    """Returns the pod's peak demand for each memory resource that its main containers request."""
    names = {name for container in pod_util.containers(pod) for name in requested_memory(pod, container)}

    def peak_demand(name: str) -> int:
        return cpu_manager.pod_peak_demand(
            pod, lambda container: requested_memory(pod, container).get(name, 0)
        )

    return {name: peak_demand(name) for name in sorted(names)}


def default_machine_state(machine: Topology, reserved: Reserved) -> Nodes:
    """Returns the state of a machine without allocations."""
    nodes = {}
    for numa_id, node in machine.nodes.items():
        node_reserved = reserved.get(numa_id, {})
        tables = {
            name: MemoryTable(
                size,
                node_reserved.get(name, 0),
                size - node_reserved.get(name, 0),
                0,
                size - node_reserved.get(name, 0),
            )
            for name, size in node.pages.items()
        }
        free_bytes = node.memory - node_reserved.get("memory", 0) - sum(node.pages.values())
        tables["memory"] = MemoryTable(node.memory, node_reserved.get("memory", 0), free_bytes, 0, free_bytes)
        nodes[numa_id] = NodeState(0, tables, [numa_id])
    return nodes


def _charge_block(nodes: Nodes, block: MemoryBlock, size: int) -> None:
    for numa_id in block.nodes:
        nodes[numa_id].number_of_assignments += 1
        nodes[numa_id].cells = list(block.nodes)
        table = nodes[numa_id].memory_map[block.type]
        charged_bytes = min(size, max(table.free, 0))
        table.reserved += charged_bytes
        table.free -= charged_bytes
        size -= charged_bytes


def _release_block(nodes: Nodes, block: MemoryBlock) -> None:
    size = block.size
    for numa_id in block.nodes:
        node = nodes[numa_id]
        node.number_of_assignments -= 1
        if not node.number_of_assignments:
            node.cells = [numa_id]
        table = node.memory_map[block.type]
        released_bytes = min(size, table.reserved)
        table.reserved -= released_bytes
        table.free += released_bytes
        size -= released_bytes


class MemoryManager:
    """Tracks memory and huge page allocations per NUMA node."""

    def __init__(self, machine: Topology, reserved: Reserved) -> None:
        self._initial_state = default_machine_state(machine, reserved)
        self.numa_node_states = default_machine_state(machine, reserved)
        self.memory_assignments: Assignments = {}
        self._reusable_memory: dict[tuple[int, str], int] = {}

    def restore_assignments(self, nodes: Nodes, assignments: Assignments) -> None:
        """Validates and restores checkpointed assignments.

        Raises: StateMismatch.
        """
        if not nodes and not assignments:
            return
        if not nodes:
            raise StateMismatch("machine state can not be empty when it has memory assignments")
        expected_state = self._initial_state
        for uid, containers in assignments.items():
            for name, blocks in containers.items():
                for block in blocks:
                    if any(node not in expected_state for node in block.nodes):
                        raise StateMismatch(
                            f"(pod: {uid}, container: {name}) the memory assignment uses the NUMA that does "
                            "not exist"
                        )
                    if any(block.type not in expected_state[node].memory_map for node in block.nodes):
                        raise StateMismatch(
                            f"(pod: {uid}, container: {name}) the memory assignment uses memory resource "
                            "that does not exist"
                        )
                    _charge_block(expected_state, block, block.size)
        if _comparable_state(nodes) != _comparable_state(expected_state):
            raise StateMismatch("the expected machine state is different from the real one")
        self.numa_node_states, self.memory_assignments = nodes, assignments

    # ---- pods

    def retain_pods(self, uids: Collection[str]) -> None:
        for uid in [uid for uid in self.memory_assignments if uid not in uids]:
            for name in list(self.memory_assignments[uid]):
                self.release_container_memory(uid, name)

    def release_container_memory(self, uid: str, name: str) -> None:
        for block in self.memory_assignments.get(uid, {}).pop(name, ()):
            _release_block(self.numa_node_states, block)
        if not self.memory_assignments.get(uid, True):
            del self.memory_assignments[uid]

    def begin_pod_allocation(self, uid: str) -> None:
        self.retain_pods([pod_uid for pod_uid in self.memory_assignments if pod_uid != uid])
        self._reusable_memory = {}

    def topology_hints(self, sizes: Mapping[str, int]) -> Mapping[str, list[Hint]]:
        """Returns the topology hints, which are the same for all memory resources."""
        min_nodes, candidates = len(self.numa_node_states), []
        for mask in iter_numa_masks(self.numa_node_states) if sizes else ():
            tables = {name: self._memory_tables(mask, name) for name in sizes}
            if any(sum(table.allocatable for table in tables[name]) < size for name, size in sizes.items()):
                continue
            min_nodes = min(min_nodes, mask.bit_count())
            if not self._has_group_conflict(mask) and all(
                sum(table.free for table in tables[name]) + self._reusable_memory.get((mask, name), 0) >= size
                for name, size in sizes.items()
            ):
                candidates.append(mask)
        return {
            name: [Hint(mask, mask.bit_count() == min_nodes) for mask in candidates]
            for name in sizes
            if candidates
        }

    def _memory_tables(self, mask: int, name: str) -> list[MemoryTable]:
        memory_maps = (self.numa_node_states[numa_id].memory_map for numa_id in numa_nodes_of(mask))
        return [memory_map[name] for memory_map in memory_maps if name in memory_map]

    def _has_group_conflict(self, mask: int) -> bool:
        """Whether a NUMA node in the mask already belongs to a different group."""
        group = numa_nodes_of(mask)
        if len(group) == 1:
            return len(self.numa_node_states[group[0]].cells) > 1
        return any(
            node.number_of_assignments > 0 and sorted(node.cells) != group
            for node in (self.numa_node_states[numa_id] for numa_id in group)
        )

    def allocate_memory(
        self,
        uid: str,
        name: str,
        sizes: Mapping[str, int],
        near: Hint,
        init_names: Sequence[str],
        *,
        lasting: bool,
    ) -> None:
        """Allocates a container's memory.

        ``init_names`` names the init containers that finish before it starts.

        Raises: AllocationError.
        """
        if not sizes:
            return
        mask = self._select_numa_nodes(sizes, near)
        blocks = [MemoryBlock(numa_nodes_of(mask), memory_type, size) for memory_type, size in sizes.items()]
        for block in blocks:
            _charge_block(
                self.numa_node_states,
                block,
                max(0, block.size - self._reusable_memory.get((mask, block.type), 0)),
            )
            self._update_reusable_memory(mask, block, long_running=lasting)
            self._deduct_from_init_containers(uid, block, init_names)
        self.memory_assignments.setdefault(uid, {})[name] = blocks

    def _select_numa_nodes(self, sizes: Mapping[str, int], numa_hint: Hint) -> int:
        """Returns the hinted NUMA nodes, extended if they have too little memory."""
        hints, is_preferred, mask = (
            self.topology_hints(sizes).get("memory", []),
            numa_hint.preferred,
            numa_hint.nodes,
        )
        if mask is None:
            best_hint = _best_hint(hints)
            if best_hint is None:
                raise AllocationError(
                    "[memorymanager] failed to get the default NUMA affinity, no NUMA nodes with enough "
                    "memory is available"
                )
            if is_preferred and not best_hint.preferred:
                raise AllocationError("[memorymanager] failed to find the default preferred hint")
            mask, is_preferred = best_hint.nodes or 0, best_hint.preferred
        if any(
            sum(table.free for table in self._memory_tables(mask, name)) < size
            for name, size in sizes.items()
        ):
            wider_hint = _best_hint(
                numa_hint
                for numa_hint in hints
                if numa_hint.nodes is not None and numa_hint.nodes & mask == mask
            )
            if wider_hint is None:
                raise AllocationError(
                    "[memorymanager] failed to find NUMA nodes to extend the current topology hint"
                )
            if is_preferred and not wider_hint.preferred:
                raise AllocationError("[memorymanager] failed to find the extended preferred hint")
            mask = wider_hint.nodes or 0
        if mask.bit_count() > 1 and self._has_group_conflict(mask):
            raise AllocationError("[memorymanager] preferred hint violates NUMA node allocation")
        return mask

    def _update_reusable_memory(self, mask: int, block: MemoryBlock, *, long_running: bool) -> None:
        reusable_bytes = self._reusable_memory.get((mask, block.type), 0)
        self._reusable_memory[mask, block.type] = (
            max(0, reusable_bytes - block.size) if long_running else max(reusable_bytes, block.size)
        )

    def _deduct_from_init_containers(self, uid: str, block: MemoryBlock, init_names: Iterable[str]) -> None:
        """Deducts reused memory from the init containers' blocks, so that it is counted only once."""
        remaining_bytes = block.size
        for name in init_names:
            for init_block in self.memory_assignments.get(uid, {}).get(name, ()):
                if init_block.type == block.type and numa_mask_of(init_block.nodes) == numa_mask_of(
                    block.nodes
                ):
                    deducted_bytes = min(remaining_bytes, init_block.size)
                    init_block.size -= deducted_bytes
                    remaining_bytes -= deducted_bytes


def _best_hint(hints: Iterable[Hint]) -> Hint | None:
    """Picks a hint: preferred first, then fewest nodes, then lowest node numbers."""

    def hint_sort_key(numa_hint: Hint) -> tuple[bool, int, int]:
        return not numa_hint.preferred, (numa_hint.nodes or 0).bit_count(), numa_hint.nodes or 0

    return min(hints, key=hint_sort_key, default=None)


def _comparable_state(nodes: Nodes) -> dict[int, object]:
    """Reduces the state to comparable values. The distribution within a group may differ."""
    summary: dict[int, object] = {}
    for numa_id, node in nodes.items():
        group = [nodes[cell].memory_map for cell in node.cells if cell in nodes]
        tables = {
            name: (
                table.total,
                table.system_reserved,
                table.allocatable,
                sum(tables[name].free for tables in group if name in tables),
                sum(tables[name].reserved for tables in group if name in tables),
            )
            for name, table in node.memory_map.items()
        }
        summary[numa_id] = node.number_of_assignments, sorted(node.cells), tables
    return summary
