"""Which NUMA nodes supply a container's memory, by upstream's rules (policy_static.go, KEP-1769)."""

import copy
from typing import Any

import pytest

from control_plane.node.kubelet.managers import memory_manager
from control_plane.node.kubelet.managers.errors import AllocationError, StateMismatch
from control_plane.node.kubelet.managers.topology import Node, Topology
from control_plane.node.kubelet.managers.topology_hints import NO_AFFINITY, Hint
from tests.unit.control_plane.node.kubelet.managers.machines import DUAL, GIB, container, pod

RESERVED = {0: {"memory": GIB}}
"""Of two nodes with 4 GiB each."""


def allocate_memory(
    allocator: memory_manager.MemoryManager, pod_object: dict[str, Any], near: Hint = NO_AFFINITY
) -> dict[str, list[tuple[list[int], int]]]:
    uid, previous = pod_object["metadata"]["uid"], []
    allocator.begin_pod_allocation(uid)
    for container_ in (*pod_object["spec"]["initContainers"], *pod_object["spec"]["containers"]):
        long_running = container_ in pod_object["spec"]["containers"]
        allocator.allocate_memory(
            uid,
            container_["name"],
            memory_manager.requested_memory(pod_object, container_),
            near,
            previous,
            lasting=long_running,
        )
        if not long_running:
            previous.append(container_["name"])
    assignments = allocator.memory_assignments.get(uid, {})
    return {
        name: [(block.nodes, block.size // GIB) for block in blocks] for name, blocks in assignments.items()
    }


def free_gib_per_node(allocator: memory_manager.MemoryManager) -> list[int]:
    return [node.memory_map["memory"].free // GIB for node in allocator.numa_node_states.values()]


def test_memory_uses_one_numa_node_if_it_fits_and_both_otherwise() -> None:
    manager = memory_manager.MemoryManager(DUAL, RESERVED)
    assert free_gib_per_node(manager) == [3, 4]
    assert allocate_memory(manager, pod("a", container("c", "1", "2Gi"))) == {"c": [([0], 2)]}
    assert allocate_memory(manager, pod("b", container("c", "1", "3Gi"))) == {"c": [([1], 3)]}
    assert free_gib_per_node(manager) == [1, 1]
    with pytest.raises(AllocationError, match="no NUMA nodes with enough memory is available"):
        allocate_memory(manager, pod("c", container("c", "1", "2Gi")))
    manager.retain_pods(["c"])
    assert free_gib_per_node(manager) == [3, 4]
    assert allocate_memory(manager, pod("d", container("c", "1", "5Gi"))) == {"c": [([0, 1], 5)]}
    assert [node.cells for node in manager.numa_node_states.values()] == [[0, 1], [0, 1]]
    # A node that gives together with another gives nothing alone.
    assert allocate_memory(manager, pod("e", container("c", "1", "1Gi"))) == {"c": [([0, 1], 1)]}


def test_memory_hints_reflect_single_and_multi_numa_allocations() -> None:
    manager = memory_manager.MemoryManager(DUAL, RESERVED)
    assert manager.topology_hints({"memory": 2 * GIB}) == {
        "memory": [Hint(1, True), Hint(2, True), Hint(3, False)]
    }
    assert manager.topology_hints({"memory": 5 * GIB}) == {"memory": [Hint(3, True)]}
    allocate_memory(manager, pod("a", container("c", "1", "1Gi")))
    assert manager.topology_hints({"memory": 5 * GIB}) == {}
    assert manager.topology_hints({}) == {}


def test_memory_follows_topology_hint_or_pod_is_rejected() -> None:
    manager = memory_manager.MemoryManager(DUAL, RESERVED)
    assert allocate_memory(manager, pod("a", container("c", "1", "1Gi")), Hint(0b10, True)) == {
        "c": [([1], 1)]
    }
    with pytest.raises(
        AllocationError, match="failed to find NUMA nodes to extend the current topology hint"
    ):
        allocate_memory(manager, pod("b", container("c", "1", "4Gi")), Hint(0b10, True))


def test_containers_reuse_memory_of_init_containers() -> None:
    manager = memory_manager.MemoryManager(DUAL, RESERVED)
    guaranteed = pod("a", container("c", "1", "2Gi"), init=(container("i", "1", "3Gi"),))
    assert allocate_memory(manager, guaranteed) == {"i": [([0], 1)], "c": [([0], 2)]}
    assert free_gib_per_node(manager) == [0, 4]
    manager.release_container_memory("a", "i")
    assert free_gib_per_node(manager) == [1, 4]
    manager.retain_pods([])
    assert (free_gib_per_node(manager), manager.memory_assignments) == ([3, 4], {})


def test_huge_pages_are_allocated_separately_from_memory() -> None:
    machine = Topology(DUAL.cpus, {0: Node(memory=4 * GIB, pages={"hugepages-1Gi": 2 * GIB})})
    manager = memory_manager.MemoryManager(machine, RESERVED)
    assert free_gib_per_node(manager) == [1]
    amounts = {"cpu": "1", "memory": "1Gi", "hugepages-1Gi": "2Gi"}
    with_pages = {"name": "c", "resources": {"requests": amounts, "limits": amounts}}
    assert allocate_memory(manager, pod("a", with_pages)) == {"c": [([0], 2), ([0], 1)]}


def test_memory_state_is_restored_only_if_it_matches_machine() -> None:
    manager = memory_manager.MemoryManager(DUAL, RESERVED)
    allocate_memory(manager, pod("a", container("c", "1", "5Gi")))
    nodes, assignments = copy.deepcopy((manager.numa_node_states, manager.memory_assignments))
    memory_manager.MemoryManager(DUAL, RESERVED).restore_assignments(nodes, assignments)
    with pytest.raises(StateMismatch, match="the expected machine state is different from the real one"):
        memory_manager.MemoryManager(DUAL, {0: {"memory": 2 * GIB}}).restore_assignments(nodes, assignments)
    with pytest.raises(StateMismatch, match="machine state can not be empty"):
        memory_manager.MemoryManager(DUAL, RESERVED).restore_assignments({}, assignments)
