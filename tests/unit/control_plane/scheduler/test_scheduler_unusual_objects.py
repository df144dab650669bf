"""Huge quantities, and changes that only extenders or a pending binding notice."""

import pytest

from control_plane.api.resources import NODES, PODS, STATEFUL_SETS
from control_plane.scheduler import resource_metrics, storage_capacity
from control_plane.scheduler.node_table import NodeTable
from tests.unit.control_plane.scheduler.cluster import NOWHERE, Cluster, running_scheduler
from tests.unit.control_plane.scheduler.extender_server import node_name_getter, running_extender
from tests.unit.control_plane.scheduler.volume_objects import claim

HUGE = ("1e30", "1e1000", "9223372036854775807m")


@pytest.mark.parametrize("cpu", HUGE)
async def test_pod_with_huge_request_is_unschedulable(cpu: str) -> None:
    cluster = Cluster()
    cluster.node("n1")
    cluster.pod("running", cpu="1", nodeName="n1")
    async with running_scheduler(cluster):
        cluster.pod("p", cpu=cpu)
        assert await cluster.scheduled_node("p") == NOWHERE
        assert "1 Insufficient cpu" in cluster.scheduled_condition("p")["message"]
    (requests,) = resource_metrics.pod_resource_metrics([cluster.get_pod("p")])
    assert float(requests.samples[0].value) > 1e12


@pytest.mark.parametrize("cpu", HUGE)
async def test_bound_pods_with_huge_requests_fill_their_node_until_they_are_deleted(cpu: str) -> None:
    cluster = Cluster()
    cluster.node("n1")
    for name in ("a", "b"):
        cluster.pod(name, cpu=cpu, nodeName="n1")
    async with running_scheduler(cluster):
        cluster.pod("p")
        assert await cluster.scheduled_node("p") == NOWHERE
        for name in ("a", "b"):
            cluster.finish(name)
        assert await cluster.scheduled_node("p") == "n1"


@pytest.mark.parametrize("cpu", HUGE)
async def test_huge_node_keeps_its_taints_and_has_most_free_capacity(cpu: str) -> None:
    cluster = Cluster()
    cluster.node("small", cpu="4")
    cluster.node("huge", cpu=cpu, taints=[{"key": "reserved", "effect": "NoSchedule"}])
    async with running_scheduler(cluster):
        cluster.pod("tolerant", tolerations=[{"operator": "Exists"}])
        assert await cluster.scheduled_node("tolerant") == "huge"
        cluster.pod("p")
        assert await cluster.scheduled_node("p") == "small"


def test_huge_storage_capacity_is_enough() -> None:
    table = NodeTable()
    table.set_node({"metadata": {"name": "n1"}})
    record = {"storageClassName": "sc", "nodeTopology": {}, "capacity": "1e30"}
    storage_class, driver = {"metadata": {"name": "sc"}}, {"spec": {"storageCapacity": True}}
    fits, _ = storage_capacity.nodes_with_capacity(
        claim("c", "1Gi"), storage_class, driver, lambda: [record], table
    )
    assert fits[table.row_by_node_name["n1"]]


async def test_pod_that_is_resized_during_its_binding_counts_with_its_new_size() -> None:
    cluster = Cluster()
    cluster.node("n1", cpu="4")

    def resize_before_binding(request: str) -> None:
        if request == "bind resized":
            pod = cluster.get_pod("resized")
            container = pod["spec"]["containers"][0] | {"resources": {"requests": {"cpu": "4"}}}
            cluster.store(PODS, pod | {"spec": pod["spec"] | {"containers": [container]}})

    cluster.fail = resize_before_binding
    async with running_scheduler(cluster):
        cluster.pod("resized", cpu="1")
        assert await cluster.scheduled_node("resized") == "n1"
        cluster.pod("p")
        assert await cluster.scheduled_node("p") == NOWHERE


@pytest.mark.parametrize(("api_version", "is_spread"), [("apps/v1", True), ("example.com/v1", False)])
async def test_only_built_in_controllers_spread_their_pods(api_version: str, is_spread: bool) -> None:
    cluster = Cluster()
    cluster.node("small", cpu="4")
    cluster.node("large", cpu="64")
    selector = {"matchLabels": {"app": "db"}}
    cluster.store(
        STATEFUL_SETS, {"metadata": {"name": "db", "namespace": "d"}, "spec": {"selector": selector}}
    )
    cluster.pod("first", labels={"app": "db"}, nodeName="large")
    cluster.pod("p", labels={"app": "db"})
    owner = {"apiVersion": api_version, "kind": "StatefulSet", "name": "db", "uid": "db", "controller": True}
    cluster.get_pod("p")["metadata"]["ownerReferences"] = [owner]
    async with running_scheduler(cluster):
        assert await cluster.scheduled_node("p") == ("small" if is_spread else "large")


@pytest.mark.parametrize("changed", ["node annotation", "node condition", "p", "running"])
async def test_pod_that_an_extender_rejected_is_retried_after_a_change_that_it_may_read(changed: str) -> None:
    cluster, accepted_nodes = Cluster(), []
    cluster.node("n1")
    cluster.pod("running", cpu="0", nodeName="n1")
    async with (
        running_extender(lambda *_: {"NodeNames": accepted_nodes}, filterVerb="filter") as config,
        running_scheduler(cluster, extenders=[config]) as scheduler,
    ):
        cluster.pod("p")
        await cluster.wait_until(lambda: cluster.scheduled_condition("p"))
        assert await cluster.scheduled_node("p") == NOWHERE
        assert cluster.scheduled_condition("p")["message"].startswith("0/1 nodes are available: preemption:")
        accepted_nodes.append("n1")
        is_node = changed.startswith("node")
        obj = cluster.objects["nodes", "", "n1"] if is_node else cluster.get_pod(changed)
        if changed == "node condition":
            obj = obj | {"status": obj["status"] | {"conditions": [{"type": "GpuReady", "status": "True"}]}}
        else:
            obj = obj | {"metadata": obj["metadata"] | {"annotations": {"example.com/gpus": "1"}}}
        cluster.store(NODES if is_node else PODS, obj)
        await cluster.scheduled_node("p")
        await cluster.clock.advance(2)
        assert not scheduler.queue.pending_pod_counts()["unschedulable"]
        await cluster.wait_until(node_name_getter(cluster, "p"))


async def test_extender_error_about_the_nominated_node_leaves_the_other_nodes() -> None:
    def respond(_: str, body: dict) -> dict:
        return {"Error": "no GPU"} if body["NodeNames"] == ["n1"] else {"NodeNames": ["n2"]}

    cluster = Cluster()
    for name in ("n1", "n2"):
        cluster.node(name)
    cluster.pod("p")
    cluster.get_pod("p")["status"] = {"nominatedNodeName": "n1"}
    async with (
        running_extender(respond, filterVerb="filter") as config,
        running_scheduler(cluster, extenders=[config]),
    ):
        await cluster.wait_until(lambda: node_name_getter(cluster, "p")() or cluster.scheduled_condition("p"))
    assert node_name_getter(cluster, "p")() == "n2"


@pytest.mark.parametrize("annotated", ["n1", "p", "running"])
async def test_extender_that_annotates_with_each_rejection_is_not_called_in_a_loop(annotated: str) -> None:
    cluster, calls = Cluster(), []
    cluster.node("n1")
    cluster.pod("running", cpu="0", nodeName="n1")

    def annotate_and_reject(verb: str, _: dict) -> dict:
        calls.append(verb)
        obj = cluster.objects["nodes", "", "n1"] if annotated == "n1" else cluster.get_pod(annotated)
        metadata = obj["metadata"] | {"annotations": {"example.com/attempt": str(len(calls))}}
        cluster.store(NODES if annotated == "n1" else PODS, obj | {"metadata": metadata})
        return {"NodeNames": []}

    async with (
        running_extender(annotate_and_reject, filterVerb="filter") as config,
        running_scheduler(cluster, extenders=[config]) as scheduler,
    ):
        cluster.pod("p")
        await cluster.wait_until(lambda: cluster.scheduled_condition("p"))
        assert await cluster.scheduled_node("p") == NOWHERE
        assert (len(calls), scheduler.queue.pending_pod_counts()["unschedulable"]) == (1, 1)
        await cluster.clock.advance(2)
        await cluster.wait_until(lambda: len(calls) >= 2)


def test_earlier_values_of_a_node_label_are_forgotten() -> None:
    table = NodeTable()
    table.set_node({"metadata": {"name": "steady", "labels": {"zone": "a"}}})
    for number in range(5000):
        table.set_node({"metadata": {"name": "changing", "labels": {"zone": str(number)}}})
        column = table.label_column("zone")
        assert column.codes[table.row_by_node_name["changing"]] == column.numbers[str(number)]
    assert column.codes[table.row_by_node_name["steady"]] == column.numbers["a"]
    assert len(column.numbers) < 1000
