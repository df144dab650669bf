"""A node uses as much of the cluster's budget as fits into its memory, and reports what it leaves out."""

import asyncio

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.lib.gateway.model import Fault
from control_plane.node.gateway import node_budget


def reduce(budget: node_budget.NodeBudget, largest_fitting: int) -> bool:
    async def usage_at(percent: int) -> float:
        return 0.9 if percent <= largest_fitting else 0.99

    return asyncio.run(budget.reduce(usage_at))


@pytest.mark.parametrize(("largest_fitting", "expected"), [(1, 1), (37, 37), (100, 99), (0, 100)])
def test_budget_is_reduced_to_the_largest_that_fits_or_else_stays(largest_fitting, expected):
    budget = node_budget.NodeBudget(FakeClock(), print)
    assert reduce(budget, largest_fitting) == (expected < 100)
    assert budget.percent == expected


def test_whole_budget_is_tried_again_after_a_while_if_there_is_memory_to_spare():
    budget = node_budget.NodeBudget(clock := FakeClock(), print)
    reduce(budget, 37)
    assert not budget.restore_if_due(lambda: 0.1)
    asyncio.run(clock.advance(node_budget.RESTORE_SECONDS))
    assert not budget.restore_if_due(lambda: 0.9)
    assert budget.restore_if_due(lambda: 0.1) and budget.percent == 100
    assert not budget.restore_if_due(lambda: 0.1)


def test_a_few_newly_refused_objects_of_each_namespace_get_events():
    uids = []
    budget = node_budget.NodeBudget(FakeClock(), lambda item, *_: uids.append(item["metadata"]["uid"]))
    faults = [
        Fault({"metadata": {"namespace": namespace, "uid": f"{namespace}{number}"}}, "Refused", "too large")
        for namespace, count in (("a", 20), ("b", 1))
        for number in range(count)
    ]
    budget.report(faults)
    budget.report(faults)
    assert uids == ["a0", "a1", "a2", "a3", "a4", "b0"]
