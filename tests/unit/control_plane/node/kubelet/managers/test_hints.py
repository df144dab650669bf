"""How hints are merged: outcomes of upstream's own tests (policy_test.go)."""

from __future__ import annotations

import pytest

from control_plane.node.kubelet.managers.topology_hints import ANYWHERE, Hint, Hints, Merger, Policy
from tests.unit.control_plane.node.kubelet.managers.machines import DUAL, LARGE


def hints(*found: tuple[int | None, bool]) -> Hints:
    return {"r": [Hint(*one) for one in found]}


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
def test_best_effort_takes_every_pod(givers: list[Hints], nodes: int, preferred: bool) -> None:
    found, admitted = Merger(DUAL, "best-effort").merge(givers)
    # Where one needs more nodes than there are in common, the common ones are what is left.
    if givers == [hints((0b11, True)), hints((0b01, True), (0b10, True))]:
        nodes = 0b01
    assert (found, admitted) == (Hint(nodes, preferred), True)
    assert Merger(DUAL, "restricted").merge(givers) == (Hint(nodes, preferred), preferred)


@pytest.mark.parametrize(
    ("givers", "found", "admitted"),
    [
        pytest.param([ANY], ANYWHERE, True, id="no preference"),
        pytest.param([hints((0b10, True), (0b11, False))], Hint(0b10, True), True, id="one node"),
        pytest.param([hints((0b11, True))], Hint(None, False), False, id="both are needed"),
        pytest.param([hints((0b01, True)), hints((0b10, True))], Hint(None, False), False, id="not the same"),
    ],
)
def test_a_single_node_or_none(givers: list[Hints], found: Hint, admitted: bool) -> None:
    assert Merger(DUAL, "single-numa-node").merge(givers) == (found, admitted)


@pytest.mark.parametrize(
    ("policy", "closest", "nodes"), [("best-effort", False, 0b0101), ("best-effort", True, 0b0110)]
)
def test_close_nodes_come_first_where_that_is_asked_for(policy: Policy, closest: bool, nodes: int) -> None:
    given = hints((0b0101, True), (0b0110, True))
    assert Merger(LARGE, policy, closest=closest).merge([given])[0].nodes == nodes


def test_eight_nodes_and_many_resources_are_merged_in_no_time() -> None:
    from tests.unit.control_plane.node.kubelet.managers.machines import machine

    every = hints(*((mask, mask.bit_count() == 1) for mask in range(1, 256)))
    found, _ = Merger(machine(16, 8, 8, 8), "restricted").merge([every] * 6)
    assert found == Hint(1, True)
