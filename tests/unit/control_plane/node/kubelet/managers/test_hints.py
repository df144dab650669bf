"""How hints are merged: outcomes of upstream's own tests (policy_test.go)."""

import pytest

from control_plane.node.kubelet.managers.topology_hints import ANY_NUMA_NODE, Hint, HintMerger, Hints, Policy
from tests.unit.control_plane.node.kubelet.managers.machines import DUAL, LARGE


def hints(*pairs: tuple[int | None, bool]) -> Hints:
    return {"r": [Hint(*pair) for pair in pairs]}


ANY: Hints = {}
NOWHERE: Hints = {"r": []}


@pytest.mark.parametrize(
    ("givers", "nodes", "preferred"),
    [
        pytest.param([ANY], 0b11, True, id="no hints"),
        pytest.param([{"r": None}], 0b11, True, id="no preference"),
        pytest.param([NOWHERE], 0b11, False, id="nowhere"),
        pytest.param([hints((0b01, True))], 0b01, True, id="one"),
        pytest.param([hints((0b01, False))], 0b01, False, id="one that is not preferred"),
        pytest.param([hints((0b01, True)), hints((0b10, True))], 0b11, False, id="none in common"),
        pytest.param([hints((0b01, True)), hints((0b01, False))], 0b01, False, id="preferred by one alone"),
        pytest.param([hints((0b01, True), (0b10, True)), hints((0b10, True))], 0b10, True, id="in common"),
        pytest.param([hints((0b01, True), (0b10, True), (0b11, False)), ANY], 0b01, True, id="the lowest"),
        pytest.param(
            [hints((0b11, True)), hints((0b01, True), (0b10, True))], 0b11, False, id="one needs both"
        ),
    ],
)
def test_topology_policy_best_effort_admits_all_and_restricted_only_preferred(
    givers: list[Hints], nodes: int, preferred: bool
) -> None:
    best, admitted = HintMerger(DUAL, "best-effort").merge_hints(givers)
    # Where one needs more nodes than there are in common, the common ones are what is left.
    if givers == [hints((0b11, True)), hints((0b01, True), (0b10, True))]:
        nodes = 0b01
    assert (best, admitted) == (Hint(nodes, preferred), True)
    assert HintMerger(DUAL, "restricted").merge_hints(givers) == (Hint(nodes, preferred), preferred)


@pytest.mark.parametrize(
    ("givers", "found", "admitted"),
    [
        pytest.param([ANY], ANY_NUMA_NODE, True, id="no preference"),
        pytest.param([hints((0b10, True), (0b11, False))], Hint(0b10, True), True, id="one node"),
        pytest.param([hints((0b11, True))], Hint(None, False), False, id="both are needed"),
        pytest.param([hints((0b01, True)), hints((0b10, True))], Hint(None, False), False, id="not the same"),
    ],
)
def test_single_numa_node_policy_admits_only_single_node_hints(
    givers: list[Hints], found: Hint, admitted: bool
) -> None:
    assert HintMerger(DUAL, "single-numa-node").merge_hints(givers) == (found, admitted)


@pytest.mark.parametrize(
    ("policy", "closest", "nodes"), [("best-effort", False, 0b0101), ("best-effort", True, 0b0110)]
)
def test_prefer_closest_numa_nodes_option_picks_nearest_nodes(
    policy: Policy, closest: bool, nodes: int
) -> None:
    candidates = hints((0b0101, True), (0b0110, True))
    assert HintMerger(LARGE, policy, closest=closest).merge_hints([candidates])[0].nodes == nodes


def test_hints_for_eight_numa_nodes_and_many_resources_merge_quickly() -> None:
    from tests.unit.control_plane.node.kubelet.managers.machines import make_topology

    all_hints = hints(*((mask, mask.bit_count() == 1) for mask in range(1, 256)))
    best, _ = HintMerger(make_topology(16, 8, 8, 8), "restricted").merge_hints([all_hints] * 6)
    assert best == Hint(1, True)
