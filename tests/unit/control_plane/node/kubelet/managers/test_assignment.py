"""Which CPUs are allocated. Expected results are from upstream's cpu_assignment_test.go."""

import pytest

from control_plane.node.kubelet import cpuset
from control_plane.node.kubelet.managers import cpu_selection
from control_plane.node.kubelet.managers.topology import Topology
from tests.unit.control_plane.node.kubelet.managers.machines import DUAL, LARGE, SINGLE

_BOTH = [
    pytest.param(SINGLE, "0-7", 0, "", id="nothing"),
    pytest.param(SINGLE, "0-7", 1, "0", id="one"),
    pytest.param(SINGLE, "1,3,5-7", 1, "6", id="one of a core that is not whole any more"),
    pytest.param(SINGLE, "0-7", 2, "0,4", id="a core"),
    pytest.param(SINGLE, "0-7", 8, "0-7", id="all"),
    pytest.param(SINGLE, "0-3,6", 2, "2,6", id="the only whole core"),
    pytest.param(DUAL, "0-11", 6, "0,2,4,6,8,10", id="a socket"),
    pytest.param(LARGE, "0-79", 40, "0-19,40-59", id="a socket of two nodes"),
    pytest.param(LARGE, "0-79", 20, "0-9,40-49", id="a node"),
    pytest.param(LARGE, "10-39,50-79", 20, "10-19,50-59", id="a node of the socket that is not whole"),
    pytest.param(LARGE, "0-79", 60, "0-29,40-69", id="a socket and a node"),
    pytest.param(LARGE, "1-39,41-79", 60, "10-39,50-79", id="a socket and a node beside a taken core"),
]


@pytest.mark.parametrize(
    ("machine", "free", "count", "taken"),
    [
        *_BOTH,
        pytest.param(DUAL, "1-5,7-11", 1, "2", id="one from the socket with less left"),
        pytest.param(DUAL, "0-11", 8, "0,6,2,8,4,10,1,7", id="a node is filled first"),
        pytest.param(LARGE, "0-79", 64, "0-31,40-71", id="three nodes are filled first"),
    ],
)
def test_packed_cpu_selection_matches_upstream(machine: Topology, free: str, count: int, taken: str) -> None:
    assert cpu_selection.take_cpus_packed(machine, cpuset.parse(free), count) == cpuset.parse(taken)


@pytest.mark.parametrize(
    ("machine", "free", "count", "group", "taken"),
    [
        *(pytest.param(*case.values[:3], 1, case.values[3], id=case.id) for case in _BOTH),
        (DUAL, "0-11", 8, 1, "0,6,2,8,1,7,3,9"),
        (LARGE, "0-79", 64, 1, "0-7,10-17,20-27,30-37,40-47,50-57,60-67,70-77"),
        (LARGE, "0-79", 48, 1, "0-7,10-17,20-27,40-47,50-57,60-67"),
        (LARGE, "1-29,32-39,41-69,72-79", 48, 1, "1-8,10-17,20-27,41-48,50-57,60-67"),
        (LARGE, "2-29,31-39,42-69,71-79", 48, 1, "10-17,20-27,31-38,50-57,60-67,71-78"),
        (LARGE, "3-39,43-79", 48, 1, "10-17,20-27,30-37,50-57,60-67,70-77"),
        (LARGE, "0-2,10-12,20-22,30-32,40-41,50-51,60-61,70-71", 16, 1,
         "0-1,10-11,20-21,30-31,40-41,50-51,60-61,70-71"),
        (LARGE, "0-79", 26, 1, "0-6,10-16,40-45,50-55"),
        (LARGE, "0-79", 26, 2, "0-6,10-15,40-46,50-55"),
        (LARGE, "0-79", 62, 1, "0-7,10-17,20-27,30-37,40-47,50-57,60-66,70-76"),
        (LARGE, "0-79", 62, 2, "0-7,10-17,20-27,30-36,40-47,50-57,60-67,70-76"),
        (LARGE, "0-8,10-18,20-39,40-48,50-58,60-79", 62, 1, "0-7,10-17,20-27,30-37,40-46,50-56,60-67,70-77"),
        (LARGE, "0-8,10-18,20-39,40-48,50-58,60-79", 62, 2, "0-7,10-16,20-27,30-37,40-47,50-56,60-67,70-77"),
    ],
)  # fmt: skip
def test_cpus_are_distributed_evenly_across_numa_nodes(
    machine: Topology, free: str, count: int, group: int, taken: str
) -> None:
    assert cpu_selection.take_cpus_distributed(machine, cpuset.parse(free), count, group) == cpuset.parse(
        taken
    )


def test_cpu_selection_prefers_one_uncore_cache() -> None:
    free = cpuset.parse("8-39,48-79")
    assert cpu_selection.take_cpus_packed(LARGE, free, 6) == cpuset.parse("8-9,10,48-50")
    assert cpu_selection.take_cpus_packed(LARGE, free, 6, by_cache=True) == cpuset.parse("10-12,50-52")


def test_requesting_more_cpus_than_available_fails() -> None:
    with pytest.raises(cpu_selection.NotEnoughCpus, match="requested=5, available=4"):
        cpu_selection.take_cpus_packed(SINGLE, cpuset.parse("0,2,4,6"), 5)
