"""PodGroups: at least ``minCount`` of their pods get nodes, or none does."""

from typing import Any

import pytest

from control_plane.api.resources import POD_GROUPS
from tests.unit.control_plane.scheduler.cluster import Cluster, running_scheduler
from tests.unit.control_plane.scheduler.gangs import add_gang_member, pod_group_condition, scheduled_nodes


async def test_gang_waits_for_pod_group_and_min_count() -> None:
    cluster = Cluster()
    for name in ("n1", "n2", "n3"):
        cluster.node(name)
    async with running_scheduler(cluster, gangs=True):
        add_gang_member(cluster, "a")
        add_gang_member(cluster, "b")
        assert await scheduled_nodes(cluster, "a", "b") == ["", ""]
        cluster.group("g", 3)
        assert await scheduled_nodes(cluster, "a", "b") == ["", ""]
        add_gang_member(cluster, "c")
        assert sorted(await scheduled_nodes(cluster, "a", "b", "c")) == ["n1", "n2", "n3"]
        assert (pod_group_condition(cluster)["status"], pod_group_condition(cluster)["reason"]) == (
            "True",
            "Scheduled",
        )


async def test_gang_that_does_not_fit_binds_no_pod_and_holds_no_capacity() -> None:
    cluster = Cluster()
    cluster.node("n1")
    cluster.node("n2")
    cluster.group("g", 3)
    async with running_scheduler(cluster, gangs=True):
        for name in "abc":
            add_gang_member(cluster, name)
        assert await scheduled_nodes(cluster, *"abc") == ["", "", ""]
        messages = {cluster.scheduled_condition(name)["message"] for name in "abc"}
        text = "minCount (3) cannot be satisfied: 2 scheduled, 0 remaining"
        assert f"pod group is unschedulable, {text}" in messages
        assert pod_group_condition(cluster)["message"] == text
        assert pod_group_condition(cluster)["reason"] == "Unschedulable"
        cluster.pod("alone")
        assert await cluster.scheduled_node("alone") != ""
        cluster.node("n3")
        cluster.node("n4")
        await cluster.clock.advance(20)
        assert len(set(await scheduled_nodes(cluster, "alone", *"abc"))) == 4


async def test_gang_pods_beyond_min_count_are_scheduled_too() -> None:
    cluster = Cluster()
    cluster.node("n1")
    cluster.node("n2")
    cluster.group("g", 2)
    cluster.group("free", 0)
    async with running_scheduler(cluster, gangs=True):
        for name in "abc":
            add_gang_member(cluster, name)
        assert sorted(await scheduled_nodes(cluster, *"abc")) == ["", "n1", "n2"]
        cluster.node("n3")
        await cluster.clock.advance(20)
        assert "" not in await scheduled_nodes(cluster, *"abc")
        add_gang_member(cluster, "one", "free")
        assert await cluster.scheduled_node("one") == ""
        assert pod_group_condition(cluster, "free")["reason"] == "Unschedulable"
        cluster.node("n4")
        assert await cluster.scheduled_node("one") == "n4"
        assert pod_group_condition(cluster, "free")["status"] == "True"


async def test_gang_preempts_only_as_many_pods_as_needed() -> None:
    cluster = Cluster()
    for number in range(4):
        cluster.node(f"n{number}")
    async with running_scheduler(cluster, gangs=True):
        for number in range(4):
            cluster.pod(f"weak{number}", priority=number)
        assert "" not in await scheduled_nodes(cluster, *(f"weak{number}" for number in range(4)))
        cluster.group("g", 2, priority=10)
        add_gang_member(cluster, "a", priority=10)
        add_gang_member(cluster, "b", priority=10)
        await cluster.clock.advance(20)
        assert "" not in await scheduled_nodes(cluster, "a", "b")
        remaining = {key[2] for key in cluster.objects if key[0] == "pods"}
        assert remaining == {"a", "b", "weak2", "weak3"}


async def test_gang_that_cannot_fit_preempts_nothing() -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster, gangs=True):
        cluster.pod("weak")
        assert await cluster.scheduled_node("weak") == "n1"
        cluster.group("g", 2, priority=10)
        add_gang_member(cluster, "a", priority=10)
        add_gang_member(cluster, "b", priority=10)
        await cluster.clock.advance(20)
        assert await scheduled_nodes(cluster, "a", "b", "weak") == ["", "", "n1"]


async def test_all_or_nothing_pod_group_is_preempted_as_whole() -> None:
    cluster = Cluster()
    for number in range(3):
        cluster.node(f"n{number}")
    async with running_scheduler(cluster, gangs=True):
        cluster.group("old", 2, disruptionMode={"all": {}})
        add_gang_member(cluster, "x", "old")
        add_gang_member(cluster, "y", "old")
        cluster.pod("weak", priority=5)
        assert "" not in await scheduled_nodes(cluster, "x", "y", "weak")
        cluster.group("g", 1, priority=10)
        add_gang_member(cluster, "a", priority=10)
        await cluster.clock.advance(20)
        assert await cluster.scheduled_node("a") != ""
        assert {key[2] for key in cluster.objects if key[0] == "pods"} == {"a", "weak"}


async def test_single_pod_preempts_whole_pod_group_or_other_victim() -> None:
    cluster = Cluster()
    for name in ("n1", "n2"):
        cluster.node(name)
    async with running_scheduler(cluster, gangs=True):
        cluster.group("old", 2, disruptionMode={"all": {}})
        add_gang_member(cluster, "x", "old")
        add_gang_member(cluster, "y", "old")
        assert "" not in await scheduled_nodes(cluster, "x", "y")
        cluster.pod("first", priority=10)
        await cluster.clock.advance(20)
        assert await cluster.scheduled_node("first") != ""
        assert {key[2] for key in cluster.objects if key[0] == "pods"} == {"first"}
        # One that is alone goes before two that go together.
        cluster.node("n3")
        add_gang_member(cluster, "x", "old")
        add_gang_member(cluster, "y", "old")
        assert "" not in await scheduled_nodes(cluster, "x", "y")
        cluster.node("n4")
        cluster.pod("weak")
        assert await cluster.scheduled_node("weak") == "n4"
        cluster.pod("second", priority=10)
        await cluster.clock.advance(20)
        assert await cluster.scheduled_node("second") == "n4"


async def test_gang_with_preemption_policy_never_does_not_preempt() -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster, gangs=True):
        cluster.pod("weak")
        assert await cluster.scheduled_node("weak") == "n1"
        cluster.group("g", 1, priority=10)
        add_gang_member(cluster, "a", priority=10, preemptionPolicy="Never")
        await cluster.clock.advance(20)
        assert await scheduled_nodes(cluster, "a", "weak") == ["", "n1"]


@pytest.mark.parametrize(
    ("spec", "text"),
    [
        ({"priority": 3}, "the same priority as the pod group's priority, got 3 and 10"),
        (
            {"priority": 10, "preemptionPolicy": "Never"},
            "preemption policy, got Never and PreemptLowerPriority",
        ),
    ],
)
@pytest.mark.parametrize("min_count", [2, 0], ids=["gang", "basic"])
async def test_pod_group_with_inconsistent_pods_reports_error(spec: Any, text: str, min_count: int) -> None:
    cluster = Cluster()
    cluster.node("n1", cpu="8")
    async with running_scheduler(cluster, gangs=True):
        cluster.group("g", min_count, priority=10)
        add_gang_member(cluster, "a", priority=10)
        add_gang_member(cluster, "b", **spec)
        assert await scheduled_nodes(cluster, "a", "b") == ["", ""]
        assert (cluster.scheduled_condition("a")["reason"], pod_group_condition(cluster)["reason"]) == (
            "SchedulerError",
        ) * 2
        assert text in cluster.scheduled_condition("b")["message"]
        assert text in pod_group_condition(cluster)["message"]


async def test_pod_groups_are_ignored_when_feature_is_disabled() -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster):
        add_gang_member(cluster, "a")
        assert await cluster.scheduled_node("a") == "n1"
        assert not any(key[0] == POD_GROUPS.resource for key in cluster.objects)


async def test_gang_is_retried_when_its_min_count_is_lowered() -> None:
    cluster = Cluster()
    cluster.node("n1")
    cluster.group("g", 2)
    async with running_scheduler(cluster, gangs=True):
        for name in "ab":
            add_gang_member(cluster, name)
        await cluster.clock.advance(20)
        cluster.group("g", 1)
        assert await scheduled_nodes(cluster, *"ab") == ["n1", ""]


@pytest.mark.parametrize("min_count", [1, 0], ids=["gang", "basic"])
async def test_pods_beyond_min_count_preempt_together(min_count: int) -> None:
    cluster = Cluster()
    for number in range(3):
        cluster.node(f"n{number}")
    cluster.group("g", min_count, priority=10)
    add_gang_member(cluster, "a", priority=10, nodeName="n0")
    for node in ("n1", "n2"):
        cluster.pod(f"on-{node}", nodeName=node, terminationGracePeriodSeconds=30)
    for name in "bc":
        add_gang_member(cluster, name, priority=10)
    async with running_scheduler(cluster, gangs=True):
        await cluster.clock.advance(20)
        assert {cluster.nominated_node(name) for name in "bc"} == {"n1", "n2"}
        cluster.finish("on-n1")
        cluster.finish("on-n2")
        await cluster.clock.advance(20)
        assert sorted(await scheduled_nodes(cluster, *"bc")) == ["n1", "n2"]
