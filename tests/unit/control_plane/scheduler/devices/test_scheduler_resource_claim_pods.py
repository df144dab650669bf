"""Scheduling pods that have ResourceClaims."""

from __future__ import annotations

from control_plane.api.resources import DEVICE_CLASSES, PODS, RESOURCE_CLAIMS, RESOURCE_SLICES
from tests.unit.control_plane.scheduler.cluster import Cluster, running_scheduler
from tests.unit.control_plane.scheduler.devices.device_cluster import device, device_request, resource_slice


async def test_pod_is_not_scheduled_before_its_resource_claims_are_created() -> None:
    cluster = Cluster()
    cluster.node("n1")
    async with running_scheduler(cluster):
        cluster.pod("p", resourceClaims=[{"name": "c", "resourceClaimTemplateName": "t"}])
        assert await cluster.scheduled_node("p") == ""
        assert not cluster.events
        # None is needed after all.
        cluster.store(PODS, {**cluster.get_pod("p"), "status": {"resourceClaimStatuses": [{"name": "c"}]}})
        assert await cluster.scheduled_node("p") == "n1"


async def test_device_allocation_timeout_sends_pod_to_backoff() -> None:
    cluster = Cluster()
    cluster.node("a")
    cluster.store(DEVICE_CLASSES, {"metadata": {"name": "gpu"}, "spec": {}})
    cluster.store(RESOURCE_SLICES, resource_slice("a", *(device(str(number)) for number in range(20))))
    spec = {"devices": {"requests": [device_request("r", count=10), device_request("s", count=11)]}}
    cluster.store(RESOURCE_CLAIMS, {"metadata": {"name": "c", "namespace": "d", "uid": "c"}, "spec": spec})
    async with running_scheduler(cluster) as scheduler:
        ticks = iter(range(10**6))
        scheduler._device_binder.devices._timer = lambda: next(ticks) / 100
        cluster.pod("p", resourceClaims=[{"name": "c", "resourceClaimName": "c"}])
        assert await cluster.scheduled_node("p") == ""
        text = 'running "DynamicResources" filter plugin: timed out trying to allocate devices'
        assert (cluster.scheduled_condition("p")["reason"], cluster.scheduled_condition("p")["message"]) == (
            "SchedulerError",
            text,
        )
        assert scheduler.queue.pending_pod_counts()["backoff"] == 1
