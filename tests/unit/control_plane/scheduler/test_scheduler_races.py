"""Pods and gangs that change, or whose writes fail, during a scheduling attempt."""

import asyncio

import pytest

from control_plane.api.errors import internal_error
from control_plane.api.meta import get_condition
from control_plane.api.resources import POD_GROUPS, PODS
from control_plane.lib.clock import FakeClock
from control_plane.scheduler.queue import SchedulingQueue
from tests.unit.control_plane.scheduler.cluster import Cluster, running_scheduler
from tests.unit.control_plane.scheduler.gangs import (
    add_gang_member,
    pod_group_condition,
    scheduled_nodes,
)
from tests.unit.control_plane.scheduler.queued_pods import pod_info, pop_and_reject, pop_name

SLOW = {"terminationGracePeriodSeconds": 30}


class SlowCluster(Cluster):
    """Holds status updates until ``resume`` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.resume = asyncio.Event()

    async def patch(self, *args, **options):
        await self.resume.wait()
        return await super().patch(*args, **options)


def preemption_events(cluster):
    return [(name, message) for name, reason, message in cluster.events if reason == "Preempted"]


async def test_victims_are_evicted_even_if_a_nomination_cannot_be_cleared():
    cluster = Cluster()
    cluster.node("n1")
    cluster.pod("first", cpu="1", nodeName="n1", **SLOW)
    cluster.pod("second", cpu="1", nodeName="n1", priority=1, **SLOW)
    async with running_scheduler(cluster):
        cluster.pod("medium", cpu="1", priority=5)
        await cluster.scheduled_node("medium")
        assert cluster.nominated_node("medium") == "n1"

        def fail(request):
            if request == "status medium":
                raise internal_error("the datastore is unavailable")

        cluster.fail = fail
        cluster.pod("high", priority=10)
        await cluster.clock.advance(0.5)
        assert [name for name, _ in preemption_events(cluster)] == ["first", "second"]


async def test_pod_updated_during_scheduling_attempt_is_retried():
    cluster = SlowCluster()
    cluster.node("n1", taints=[{"key": "reserved", "effect": "NoSchedule"}])
    async with running_scheduler(cluster):
        cluster.pod("p")
        assert await cluster.scheduled_node("p") == ""
        pod = cluster.get_pod("p")
        cluster.store(PODS, {**pod, "spec": {**pod["spec"], "tolerations": [{"operator": "Exists"}]}})
        await cluster.scheduled_node("p")
        cluster.resume.set()
        assert await cluster.scheduled_node("p") == "n1"


async def test_backoff_after_scheduling_error_ignores_earlier_unschedulable_attempts():
    clock = FakeClock()
    queue = SchedulingQueue(clock)
    queue.add(pod_info("p"))
    for _ in range(4):
        pop_and_reject(queue, "p", "NodeResourcesFit")
        queue.retry_without_backoff("p")
    pop_and_reject(queue, "p")
    timer = asyncio.create_task(queue.run())
    await clock.advance(1.5)
    timer.cancel()
    assert pop_name(queue) == "p"


async def test_pods_are_popped_early_from_backoff_in_priority_order():
    clock = FakeClock()
    queue = SchedulingQueue(clock)
    for name, priority in (("low", 0), ("high", 10)):
        queue.add(pod_info(name, priority))
        pop_and_reject(queue, name, "NodeResourcesFit")
        await clock.advance(0.01)
    queue.requeue_unschedulable_pods()
    assert (await queue.pop()).info.name == "high"


async def test_pod_added_during_failed_gang_attempt_lets_gang_schedule():
    cluster = SlowCluster()
    cluster.node("n1")
    cluster.node("n2")
    cluster.group("g", 2)
    async with running_scheduler(cluster, gangs=True):
        add_gang_member(cluster, "a")
        add_gang_member(cluster, "huge", cpu="9")
        await cluster.scheduled_node("a")
        add_gang_member(cluster, "b")
        await cluster.scheduled_node("b")
        cluster.resume.set()
        await cluster.clock.advance(2)
        assert sorted(await scheduled_nodes(cluster, "a", "b")) == ["n1", "n2"]


async def test_gang_uses_capacity_of_terminating_pod_without_preempting():
    cluster = Cluster()
    for name in ("n1", "n2"):
        cluster.node(name)
        cluster.pod(f"on-{name}", nodeName=name, **SLOW)
    await cluster.delete(PODS, "on-n1", "d", uid="u1")
    cluster.group("g", 1, priority=10)
    async with running_scheduler(cluster, gangs=True):
        add_gang_member(cluster, "a", priority=10)
        await cluster.scheduled_node("a")
        assert (cluster.nominated_node("a"), preemption_events(cluster)) == ("n1", [])


async def test_an_unrelated_terminating_pod_does_not_block_gang_preemption():
    cluster = Cluster()
    cluster.node("n1")
    cluster.pod("stuck", cpu="0", nodeName="n1", priority=20, **SLOW)
    await cluster.delete(PODS, "stuck", "d", uid="u1")
    cluster.pod("victim", nodeName="n1", **SLOW)
    cluster.group("g", 1, priority=10)
    add_gang_member(cluster, "a", priority=10)
    cluster.store(PODS, {**cluster.get_pod("a"), "status": {"nominatedNodeName": "n1"}})
    async with running_scheduler(cluster, gangs=True):
        await cluster.scheduled_node("a")
        assert [name for name, _ in preemption_events(cluster)] == ["victim"]


async def test_gang_preemption_victim_condition_mentions_pod_group():
    cluster = Cluster()
    cluster.node("n1")
    cluster.pod("victim", nodeName="n1", **SLOW)
    cluster.group("g", 1, priority=10)
    async with running_scheduler(cluster, gangs=True):
        add_gang_member(cluster, "a", priority=10)
        await cluster.scheduled_node("a")
        assert preemption_events(cluster) == [("victim", "Preempted by podgroup g-g on node cluster")]
        condition = get_condition(cluster.get_pod("victim"), "DisruptionTarget")
        assert condition["message"].endswith("a higher priority podgroup")


async def test_the_pod_group_condition_has_the_observed_generation():
    cluster = Cluster()
    cluster.node("n1")
    cluster.group("g", 1)
    group = cluster.objects["podgroups", "d", "g"]
    cluster.store(POD_GROUPS, {**group, "metadata": {**group["metadata"], "generation": 3}})
    async with running_scheduler(cluster, gangs=True):
        add_gang_member(cluster, "a")
        await cluster.scheduled_node("a")
        assert pod_group_condition(cluster)["observedGeneration"] == 3


class ZonedCluster(Cluster):
    """Labels a pod with its zone when it is bound, like the PodTopologyLabels admission plugin."""

    def bind_to_node(self, pod, node):
        labels = {**pod["metadata"]["labels"], "topology.kubernetes.io/zone": "a"}
        return super().bind_to_node({**pod, "metadata": {**pod["metadata"], "labels": labels}}, node)


async def test_topology_labels_of_a_binding_retry_only_the_pods_that_they_can_help():
    cluster = ZonedCluster()
    cluster.node("n1", labels={"rack": "1"})
    term = {"topologyKey": "rack", "labelSelector": {"matchLabels": {"topology.kubernetes.io/zone": "a"}}}
    affinity = {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
    async with running_scheduler(cluster):
        cluster.pod("large", cpu="100")
        cluster.pod("follower", cpu="1", affinity=affinity)
        assert await cluster.scheduled_node("follower") != "n1"
        cluster.pod("small", cpu="1")
        assert await cluster.scheduled_node("small") == "n1"
        await cluster.clock.advance(15)
        assert await cluster.scheduled_node("follower") == "n1"
    assert [reason for name, reason, _ in cluster.events if name == "large"] == ["FailedScheduling"]


@pytest.mark.parametrize(("verb", "cpu"), [("create", "1m"), ("patch", "100")])
async def test_slow_webhook_in_one_namespace_does_not_stop_scheduling(verb, cpu, monkeypatch):
    cluster = Cluster()
    for name in ("n1", "n2", "n3"):
        cluster.node(name)
    send = getattr(cluster, verb)

    async def send_slowly(*arguments, **options):
        if "slow" in arguments:
            await cluster.clock.sleep(30)
        return await send(*arguments, **options)

    monkeypatch.setattr(cluster, verb, send_slowly)
    async with running_scheduler(cluster) as scheduler:
        free_slots = scheduler._binder.bind_semaphore._value
        for number in range(20):
            cluster.pod(f"p{number}", cpu=cpu, namespace="slow")
        await cluster.scheduled_node("p0", "slow")
        cluster.pod("other", cpu="1m")
        await cluster.clock.advance(2)
        assert await cluster.scheduled_node("other")
        await cluster.clock.advance(40)
        assert scheduler._binder.bind_semaphore._value == free_slots


def nominate(cluster, name, node):
    pod = cluster.get_pod(name)
    cluster.store(PODS, {**pod, "status": {**pod.get("status", {}), "nominatedNodeName": node}})


@pytest.mark.parametrize("change", ["cleared", "moved", "relabeled"])
async def test_pod_is_retried_when_the_nominated_pod_in_its_way_changes(change):
    cluster = Cluster()
    cluster.node("n1")
    cluster.pod("nominee", cpu="1", labels={"app": "a"}, priority=5, schedulingGates=[{"name": "gate"}])
    nominate(cluster, "nominee", "n1")
    term = {"labelSelector": {"matchLabels": {"app": "a"}}, "topologyKey": "kubernetes.io/hostname"}
    affinity = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
    async with running_scheduler(cluster):
        cluster.pod("p", cpu="1", affinity=affinity)
        assert await cluster.scheduled_node("p") == ""
        if change == "relabeled":
            nominee = cluster.get_pod("nominee")
            cluster.store(PODS, {**nominee, "metadata": {**nominee["metadata"], "labels": {}}})
        else:
            nominate(cluster, "nominee", "n2" if change == "moved" else "")
        assert await cluster.scheduled_node("p") == "n1"


async def test_pod_is_retried_when_preemption_moves_another_pods_nomination():
    cluster = Cluster()
    cluster.node("n1", cpu="2")
    cluster.node("n2", cpu="3")
    cluster.pod("victim", cpu="3", nodeName="n2", priority=1, **SLOW)
    cluster.pod("nominee", cpu="3", priority=5, schedulingGates=[{"name": "gate"}])
    nominate(cluster, "nominee", "n1")
    async with running_scheduler(cluster) as scheduler:
        cluster.pod("p", cpu="1")
        assert await cluster.scheduled_node("p") == ""
        # Only the nominee is retried, as it would be after its backoff.
        scheduler.queue.get("u2").info.gated = False
        scheduler.queue.recheck_gated_pod("u2")
        assert await cluster.scheduled_node("p") == "n1"
        assert cluster.nominated_node("nominee") == "n2"
