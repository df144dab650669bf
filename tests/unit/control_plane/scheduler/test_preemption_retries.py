"""A preemptor is retried when the filter that blocked its preemption may pass, and only then.

Each ``block_by_`` function returns the preemptor's fields and a function that removes the obstacle.
"""

import pytest

from control_plane.api import resources
from tests.unit.control_plane.scheduler.cluster import Cluster, running_scheduler
from tests.unit.control_plane.scheduler.volume_objects import CLASS, claim, volume

WEB = {"app": "web"}
WEB_BY_RACK = {"topologyKey": "rack", "labelSelector": {"matchLabels": WEB}}


def add_web_pod(cluster, node):
    cluster.pod(f"web-{node}", cpu="0", priority=10, labels=WEB, nodeName=node)


def block_by_affinity(cluster):
    affinity = {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [WEB_BY_RACK]}}
    return {"affinity": affinity}, lambda: cluster.pod("web", cpu="0", priority=10, labels=WEB)


def block_by_spread(cluster):
    cluster.node("n2", cpu="1", labels={"rack": "2"})
    add_web_pod(cluster, "n1")
    constraint = {**WEB_BY_RACK, "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}
    return {"labels": WEB, "topologySpreadConstraints": [constraint]}, lambda: add_web_pod(cluster, "n2")


def block_by_volume(cluster):
    cluster.store(resources.STORAGE_CLASSES, {**CLASS, "provisioner": "kubernetes.io/no-provisioner"})
    pvc = claim("data", "1Gi")
    pvc["metadata"]["namespace"] = "d"
    cluster.store(resources.PERSISTENT_VOLUME_CLAIMS, pvc)
    fields = {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}
    return fields, lambda: cluster.store(resources.PERSISTENT_VOLUMES, volume("pv", "1Gi"), "ADDED")


def block_by_device(cluster):
    metadata = {"name": "gpu", "uid": "gpu"}
    cluster.store(resources.DEVICE_CLASSES, {"metadata": metadata, "spec": {}})
    request = {"name": "r", "exactly": {"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 1}}
    cluster.store(
        resources.RESOURCE_CLAIMS,
        {"metadata": {**metadata, "namespace": "d"}, "spec": {"devices": {"requests": [request]}}},
    )
    pool = {"name": "n1", "generation": 1, "resourceSliceCount": 1}
    spec = {"driver": "example.com", "nodeName": "n1", "pool": pool, "devices": [{"name": "a"}]}
    resource_slice = {"metadata": metadata, "spec": spec}
    fields = {"resourceClaims": [{"name": "gpu", "resourceClaimName": "gpu"}]}
    return fields, lambda: cluster.store(resources.RESOURCE_SLICES, resource_slice, "ADDED")


@pytest.mark.parametrize("block", [block_by_affinity, block_by_spread, block_by_volume, block_by_device])
@pytest.mark.parametrize("group", [{}, {"schedulingGroup": {"podGroupName": "job"}}], ids=["pod", "gang"])
async def test_pod_preempts_soon_after_the_obstacle_is_gone(block, group):
    cluster = Cluster()
    cluster.group("job", 1, priority=5)
    cluster.node("n1", labels={"rack": "1"})
    cluster.pod("victim", nodeName="n1", terminationGracePeriodSeconds=30)
    fields, unblock = block(cluster)

    async def victims_after_backoff():
        await cluster.scheduled_node("preemptor")
        await cluster.clock.advance(15)
        await cluster.scheduled_node("preemptor")
        return [name for name, reason, _ in cluster.events if reason == "Preempted"]

    async with running_scheduler(cluster, gangs=True):
        cluster.pod("preemptor", priority=5, **fields, **group)
        assert await victims_after_backoff() == []
        unblock()
        assert await victims_after_backoff() == ["victim"]


async def test_filter_that_only_a_victim_fails_causes_no_retry():
    cluster = Cluster()
    cluster.node("n1", labels={"rack": "1"})
    cluster.pod("victim", cpu="1", nodeName="n1", labels=WEB)
    cluster.pod("important", cpu="1", nodeName="n1", priority=10)
    affinity = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [WEB_BY_RACK]}}
    async with running_scheduler(cluster):
        cluster.pod("large", priority=5, affinity=affinity)
        await cluster.scheduled_node("large")
        cluster.pod("small", cpu="0")
        assert await cluster.scheduled_node("small") == "n1"
        await cluster.clock.advance(15)
        await cluster.scheduled_node("large")
    assert [reason for name, reason, _ in cluster.events if name == "large"] == ["FailedScheduling"]
