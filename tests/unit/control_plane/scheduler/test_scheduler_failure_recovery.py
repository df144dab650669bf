"""How the scheduler handles rejected requests, deleted nodes and pods, and failed plans."""

from collections.abc import Callable

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.resources import PODS
from control_plane.client.rest import Unavailable
from tests.unit.control_plane.scheduler.cluster import NOWHERE, Cluster, running_scheduler


def fail_first_calls(call: str, times: int = 1) -> Callable[[str], None]:
    """For ``Cluster.fail``: the first calls of a kind hit an unhealthy server."""
    remaining = [times]

    def fail(actual_call: str) -> None:
        if actual_call == call and remaining[0]:
            remaining[0] -= 1
            raise StatusError(500, "InternalError", "etcd has no leader")

    return fail


async def test_failed_binding_frees_capacity_for_waiting_pods() -> None:
    cluster = Cluster()
    cluster.node("n1")
    cluster.fail = fail_first_calls("bind first", 100)
    async with running_scheduler(cluster):
        cluster.pod("first", priority=1)
        await cluster.clock.advance(0.5)
        assert await cluster.scheduled_node("first") == NOWHERE
        condition = cluster.scheduled_condition("first")
        assert condition["reason"] == "SchedulerError"
        assert condition["message"] == 'running Bind plugin "DefaultBinder": etcd has no leader'
        cluster.pod("second")
        assert await cluster.scheduled_node("second") == "n1"


async def test_pod_deleted_during_binding_frees_its_capacity() -> None:
    cluster = Cluster()
    cluster.node("n1")

    def delete_during_bind(call: str) -> None:
        if call == "bind first":
            cluster.finish("first")

    cluster.fail = delete_during_bind
    async with running_scheduler(cluster) as scheduler:
        cluster.pod("first")
        cluster.pod("second")
        await cluster.clock.advance(3)
        assert await cluster.scheduled_node("second") == "n1"
        assert len(scheduler.queue) == 0


async def test_recreated_node_does_not_count_deleted_pods() -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster):
        cluster.pod("first")
        assert await cluster.scheduled_node("first") == "n1"
        cluster.remove_node("n1")
        await cluster.clock.settle()
        cluster.finish("first")
        await cluster.clock.settle()
        cluster.node("n1")
        cluster.pod("second")
        assert await cluster.scheduled_node("second") == "n1"


async def test_pod_recreated_during_watch_outage_is_counted_once() -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster) as scheduler:
        cluster.pod("web", cpu="1")
        assert await cluster.scheduled_node("web") == "n1"
        watchers, cluster.watchers = cluster.watchers, []
        cluster.finish("web")
        cluster.pod("web", cpu="1", nodeName="n1")
        cluster.watchers = watchers
        cluster.store(PODS, cluster.get_pod("web"))
        cluster.pod("other", cpu="1")
        assert await cluster.scheduled_node("other") == "n1"
        assert scheduler.table.requested_resources["cpu"].sum() == 2000


async def test_node_added_while_pod_is_marked_unschedulable_does_not_stop_scheduler() -> None:
    cluster = Cluster()
    for number in range(64):
        cluster.node(f"n{number}", cpu="1")
    async with running_scheduler(cluster):
        cluster.pod("large")
        cluster.pod("small", cpu="1")
        cluster.node("another")
        assert await cluster.scheduled_node("small") != NOWHERE
        await cluster.clock.advance(2)
        assert await cluster.scheduled_node("large") == "another"


async def test_nominated_node_name_is_cleared_when_preemption_cannot_help() -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster):
        cluster.pod("low", terminationGracePeriodSeconds=30)
        assert await cluster.scheduled_node("low") == "n1"
        cluster.pod("high", priority=10)
        assert (await cluster.scheduled_node("high"), cluster.nominated_node("high")) == (NOWHERE, "n1")
        assert "deletionTimestamp" in cluster.get_pod("low")["metadata"]
        cluster.node("n1", unschedulable=True)
        await cluster.clock.advance(10)
        assert (await cluster.scheduled_node("high"), cluster.nominated_node("high")) == (NOWHERE, NOWHERE)


async def test_nominated_pod_gets_freed_capacity_before_equal_priority_pods() -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster):
        cluster.pod("low", terminationGracePeriodSeconds=30)
        assert await cluster.scheduled_node("low") == "n1"
        cluster.pod("high", priority=10)
        assert (await cluster.scheduled_node("high"), cluster.nominated_node("high")) == (NOWHERE, "n1")
        cluster.pod("late", priority=10)
        cluster.finish("low")
        # Without a second's delay, and whoever is tried first.
        assert (await cluster.scheduled_node("high"), await cluster.scheduled_node("late")) == ("n1", NOWHERE)


async def test_pod_preempts_elsewhere_when_nominated_node_is_deleted() -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster):
        cluster.pod("low", terminationGracePeriodSeconds=30)
        assert await cluster.scheduled_node("low") == "n1"
        cluster.node("n2")
        cluster.pod("other", priority=5, terminationGracePeriodSeconds=30)
        assert await cluster.scheduled_node("other") == "n2"
        cluster.pod("high", priority=10)
        assert (await cluster.scheduled_node("high"), cluster.nominated_node("high")) == (NOWHERE, "n1")
        cluster.remove_node("n1")
        assert (await cluster.scheduled_node("high"), cluster.nominated_node("high")) == (NOWHERE, "n2")
        assert "deletionTimestamp" in cluster.get_pod("other")["metadata"]


async def test_higher_priority_pod_takes_nominated_node_and_displaced_pod_reschedules() -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster):
        cluster.pod("low", terminationGracePeriodSeconds=30)
        assert await cluster.scheduled_node("low") == "n1"
        cluster.pod("middle", priority=10)
        assert (await cluster.scheduled_node("middle"), cluster.nominated_node("middle")) == (NOWHERE, "n1")
        cluster.pod("high", priority=20)
        assert (await cluster.scheduled_node("high"), cluster.nominated_node("high")) == (NOWHERE, "n1")
        assert cluster.nominated_node("middle") == NOWHERE
        cluster.node("n2")
        await cluster.clock.advance(10)
        node_names = {await cluster.scheduled_node("middle"), await cluster.scheduled_node("high")}
        assert "n2" in node_names


async def test_failed_victim_eviction_is_retried() -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster):
        cluster.pod("low")
        assert await cluster.scheduled_node("low") == "n1"
        cluster.fail = fail_first_calls("evict low")
        cluster.pod("high", priority=10)
        assert await cluster.scheduled_node("high") == NOWHERE
        await cluster.clock.advance(5)
        assert await cluster.scheduled_node("high") == "n1"


async def test_externally_set_nominated_node_name_reserves_capacity() -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster):
        cluster.pod("waiting", cpu="1", nodeSelector={"ready": "yes"})
        assert await cluster.scheduled_node("waiting") == NOWHERE
        cluster.store(PODS, {**cluster.get_pod("waiting"), "status": {"nominatedNodeName": "n1"}})
        cluster.pod("large")
        assert await cluster.scheduled_node("large") == NOWHERE
        cluster.finish("waiting")
        await cluster.clock.advance(5)
        assert await cluster.scheduled_node("large") == "n1"


async def test_pod_affinity_follows_namespace_label_changes() -> None:
    cluster = Cluster()
    cluster.namespace("a")
    cluster.namespace("b", team="red")
    term = {
        "labelSelector": {"matchLabels": {"app": "db"}},
        "namespaceSelector": {"matchLabels": {"team": "red"}},
        "topologyKey": "kubernetes.io/hostname",
    }
    affinity = {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
    anti_affinity = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
    for name in ("n1", "n2"):
        cluster.node(name, cpu="4")
    async with running_scheduler(cluster):
        cluster.pod("db", cpu="1", namespace="a", labels={"app": "db"}, nodeSelector=HOST)
        assert await cluster.scheduled_node("db", "a") == "n1"
        cluster.pod("web", cpu="500m", affinity=affinity)
        cluster.pod("alone", cpu="500m", affinity=anti_affinity, nodeSelector=HOST)
        assert (await cluster.scheduled_node("web"), await cluster.scheduled_node("alone")) == (NOWHERE, "n1")
        cluster.namespace("a", team="red")
        cluster.pod("late", cpu="100m", affinity=anti_affinity, nodeSelector=HOST)
        await cluster.clock.advance(2)
        assert (await cluster.scheduled_node("web"), await cluster.scheduled_node("late")) == ("n1", NOWHERE)
        cluster.namespace("a", team="blue")
        await cluster.clock.advance(10)
        assert await cluster.scheduled_node("late") == "n1"


HOST = {"kubernetes.io/hostname": "n1"}


@pytest.mark.parametrize("error", [Unavailable("no answer"), StatusError(500, "InternalError", "no leader")])
async def test_failed_condition_write_does_not_block_scheduling(error: Exception) -> None:
    cluster = Cluster()
    cluster.node("n1", cpu="1")

    def fail(call: str) -> None:
        if call.startswith("status"):
            raise error

    cluster.fail = fail
    async with running_scheduler(cluster):
        cluster.pod("large")
        assert await cluster.scheduled_node("large") == NOWHERE
        cluster.node("n2")
        await cluster.clock.advance(5)
        assert await cluster.scheduled_node("large") == "n2"


def refused_connection() -> Unavailable:
    error = Unavailable("connection refused")
    error.__cause__ = ConnectionRefusedError()
    return error


@pytest.mark.parametrize(
    ("error", "reasons"),
    [
        (StatusError(500, "InternalError", "no leader"), ["Scheduled"]),
        (StatusError(503, "ServiceUnavailable", "shutting down"), ["Scheduled"]),
        (refused_connection(), ["Scheduled"]),
        (StatusError(403, "Forbidden", "denied by a policy"), ["FailedScheduling"]),
        (Unavailable("connection reset"), ["FailedScheduling"]),
    ],
)
async def test_binding_is_retried_at_once_after_transient_errors(
    error: Exception, reasons: list[str]
) -> None:
    cluster, errors = Cluster(), [error] * 3
    cluster.node("n1")

    def fail(call: str) -> None:
        if call == "bind p" and errors:
            raise errors.pop()

    cluster.fail = fail
    async with running_scheduler(cluster):
        cluster.pod("p")
        await cluster.clock.advance(0.5)
        assert [reason for _, reason, _ in cluster.events] == reasons


async def test_preemptor_reports_its_node_and_victims_despite_a_failed_status_write() -> None:
    cluster = Cluster()
    cluster.node("n1")
    cluster.pod("low", nodeName="n1", terminationGracePeriodSeconds=30)
    cluster.fail = fail_first_calls("status low")
    async with running_scheduler(cluster):
        cluster.pod("high", priority=1)
        await cluster.clock.advance(0.5)
        assert "deletionTimestamp" in cluster.get_pod("low")["metadata"]
        assert cluster.events[0][2] == (
            "0/1 nodes are available: 1 Insufficient cpu. "
            "preemption: found a potential placement for pod on node n1, preempting 1 victims"
        )
