"""Pods that wait for their volumes, bindings that fail, and what rejected pods report."""

import asyncio
import contextlib
from typing import Any

import pytest

from control_plane.api.errors import not_found
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, STORAGE_CLASSES
from control_plane.scheduler.pod_info import parse, slim_pod
from tests.unit.control_plane.scheduler.cluster import NOWHERE, Cluster, running_scheduler
from tests.unit.control_plane.scheduler.volume_objects import CLASS, ZONE, claim, volume

WITH_PVC: dict[str, Any] = {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}


def cluster_with_pvc(*volumes: dict[str, Any]) -> Cluster:
    cluster = Cluster()
    cluster.node("a", labels={ZONE: "a"})
    cluster.store(STORAGE_CLASSES, CLASS)
    store_pvc(cluster)
    for pv in volumes:
        cluster.store(PERSISTENT_VOLUMES, pv)
    return cluster


def store_pvc(cluster: Cluster, bound_to: str = "") -> None:
    pvc = claim("data", "1Gi", bound_to)
    cluster.store(PERSISTENT_VOLUME_CLAIMS, {**pvc, "metadata": {**pvc["metadata"], "namespace": "d"}})


def claimed_volumes(cluster: Cluster) -> list[str]:
    stored = (pv for key, pv in cluster.objects.items() if key[0] == "persistentvolumes")
    return [pv["metadata"]["name"] for pv in stored if pv["spec"].get("claimRef", {}).get("uid")]


async def test_pods_that_share_an_unbound_pvc_get_the_same_pv() -> None:
    cluster = cluster_with_pvc(volume("small", "1Gi"), volume("large", "2Gi"))
    for name in "pq":
        cluster.pod(name, cpu="1", **WITH_PVC)
    async with running_scheduler(cluster):
        await cluster.scheduled_node("q")
        assert claimed_volumes(cluster) == ["small"]


async def test_a_pre_bound_pv_is_chosen_before_a_smaller_one() -> None:
    pre_bound = volume("large", "2Gi")
    pre_bound["spec"]["claimRef"] = {"namespace": "d", "name": "data"}
    cluster = cluster_with_pvc(volume("small", "1Gi"), pre_bound)
    cluster.pod("p", **WITH_PVC)
    async with running_scheduler(cluster):
        await cluster.scheduled_node("p")
        assert claimed_volumes(cluster) == ["large"]


async def test_a_pod_is_not_bound_to_a_node_that_cannot_use_its_new_volume() -> None:
    cluster = cluster_with_pvc()
    cluster.pod("p", **WITH_PVC)
    async with running_scheduler(cluster):
        assert await cluster.scheduled_node("p") == NOWHERE
        assert cluster.get_pod("p")["status"]["nominatedNodeName"] == "a"
        cluster.store(PERSISTENT_VOLUMES, volume("far", "1Gi", zone="b"))
        store_pvc(cluster, bound_to="far")
        assert await cluster.scheduled_node("p") == NOWHERE
        assert "node affinity doesn't match" in cluster.scheduled_condition("p")["message"]
        assert "nominatedNodeName" not in cluster.get_pod("p")["status"]


async def test_a_pod_stops_waiting_for_a_pv_that_was_deleted() -> None:
    cluster = cluster_with_pvc(volume("gone", "1Gi"))
    cluster.pod("p", **WITH_PVC)
    async with running_scheduler(cluster):
        await cluster.scheduled_node("p")
        cluster.remove(PERSISTENT_VOLUMES, "gone", "")
        await cluster.scheduled_node("p")
        assert 'persistentvolume "gone" not found' in cluster.scheduled_condition("p")["message"]


async def test_preempting_a_pod_that_waits_for_its_volume_does_not_delete_it() -> None:
    cluster = cluster_with_pvc()
    cluster.pod("waiting", **WITH_PVC)
    async with running_scheduler(cluster):
        await cluster.scheduled_node("waiting")
        cluster.pod("urgent", priority=10)
        assert await cluster.scheduled_node("urgent") == "a"
        assert await cluster.scheduled_node("waiting") == NOWHERE


async def test_pod_is_retried_after_404_for_another_object() -> None:
    cluster, failures = cluster_with_pvc(), [not_found("persistentvolumes", "gone")]

    def fail_once(call: str) -> None:
        if call == "bind p" and failures:
            raise failures.pop()

    cluster.fail = fail_once
    cluster.pod("p")
    async with running_scheduler(cluster):
        assert await cluster.scheduled_node("p") == NOWHERE
        await cluster.clock.advance(2)
        assert await cluster.scheduled_node("p") == "a"


@pytest.mark.parametrize(
    ("names", "message"),
    [
        (["a"], "1 Insufficient cpu, 1 node(s) didn't satisfy plugin(s) [NodeAffinity]."),
        (["a", "b"], "pod affinity terms conflict."),
    ],
)
async def test_pod_pinned_to_node_reports_only_that_nodes_failure(names: list[str], message: str) -> None:
    cluster = cluster_with_pvc()
    cluster.node("b", unschedulable=True)
    fields = [{"key": "metadata.name", "operator": "In", "values": [name]} for name in names]
    required = {"nodeSelectorTerms": [{"matchFields": fields}]}
    cluster.pod(
        "p", cpu="3", affinity={"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}
    )
    async with running_scheduler(cluster):
        await cluster.scheduled_node("p")
        assert cluster.scheduled_condition("p")["message"].startswith(f"0/2 nodes are available: {message}")


async def test_node_deletion_retries_pods_blocked_by_anti_affinity_of_its_pods() -> None:
    cluster = cluster_with_pvc()
    cluster.node("b", labels={ZONE: "a"})
    cluster.pod("old", labels={"app": "db"}, nodeName="b")
    terms = [{"labelSelector": {"matchLabels": {"app": "db"}}, "topologyKey": ZONE}]
    cluster.pod(
        "new", affinity={"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}
    )
    async with running_scheduler(cluster):
        assert await cluster.scheduled_node("new") == NOWHERE
        cluster.remove_node("b")
        assert await cluster.scheduled_node("new") == "a"


def test_pod_being_resized_down_counts_allocated_pod_level_requests() -> None:
    spec = {"containers": [{"name": "c"}], "resources": {"requests": {"cpu": "1"}}}
    status = {"allocatedResources": {"cpu": "2"}, "resources": {"requests": {"cpu": "2"}}}
    assert parse(slim_pod({"metadata": {"name": "p"}, "spec": spec, "status": status})).requests == {
        "cpu": 2000
    }


async def test_scheduler_stops_while_a_pod_waits_for_its_volume_and_others_preempt(monkeypatch) -> None:
    cluster, evictions = cluster_with_pvc(), []
    cluster.pod("waiting", priority=10, nodeSelector={ZONE: "a"}, **WITH_PVC)
    for number in range(20):
        cluster.node(f"n{number}")
        cluster.pod(f"victim{number}", nodeName=f"n{number}")

    async def evict_slowly(*arguments: object, **_: object) -> None:
        evictions.append(arguments)
        await cluster.clock.sleep(30)

    monkeypatch.setattr(cluster, "delete", evict_slowly)
    async with contextlib.AsyncExitStack() as stack:
        await stack.enter_async_context(running_scheduler(cluster))
        await cluster.scheduled_node("waiting")
        assert cluster.nominated_node("waiting") == "a"
        for number in range(20):
            cluster.pod(f"urgent{number}", priority=10)
        await cluster.scheduled_node("urgent0")
        assert len(evictions) == 16
        stopping = asyncio.create_task(stack.aclose())
        await cluster.scheduled_node("waiting")
        assert stopping.done()


@pytest.mark.parametrize(("desired", "millicores"), [("13", 4000), ("14", 5000), ("11", 4000)])
def test_pod_being_resized_counts_its_larger_total(desired: str, millicores: int) -> None:
    containers = [
        {"name": name, "resources": {"requests": {"cpu": cpu}}}
        for name, cpu in zip("ab", desired, strict=True)
    ]
    statuses = [{"name": name, "allocatedResources": {"cpu": cpu}} for name, cpu in ("a3", "b1")]
    pod = {"metadata": {}, "spec": {"containers": containers}, "status": {"containerStatuses": statuses}}
    info = parse(slim_pod(pod))
    assert (info.requests["cpu"], info.nonzero_cpu) == (millicores, millicores)
