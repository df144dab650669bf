"""Scheduling pods that have ResourceClaims."""

import asyncio

import pytest

from control_plane.api.errors import internal_error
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


async def test_nodes_skipped_after_device_allocation_timeout_are_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class ClusterWithPendingClaimUpdates(Cluster):
        async def update(self, *_: object) -> None:
            await asyncio.Event().wait()

    cluster = ClusterWithPendingClaimUpdates()
    cluster.store(DEVICE_CLASSES, {"metadata": {"name": "gpu"}, "spec": {}})
    for node, count in (("a", 21), ("b", 20)):
        cluster.node(node)
        cluster.store(RESOURCE_SLICES, resource_slice(node, *(device(str(n)) for n in range(count))))
    spec = {"devices": {"requests": [device_request("r", count=10), device_request("s", count=11)]}}
    cluster.store(RESOURCE_CLAIMS, {"metadata": {"name": "c", "namespace": "d", "uid": "c"}, "spec": spec})
    async with running_scheduler(cluster) as scheduler:
        ticks = iter(range(10**6))
        scheduler._device_binder.devices._timer = lambda: next(ticks) / 100
        cluster.pod("p", resourceClaims=[{"name": "c", "resourceClaimName": "c"}])
        await cluster.scheduled_node("p")
    assert "pod d/p: 1 node(s) skipped: timed out trying to allocate devices" in caplog.messages


@pytest.mark.parametrize("slow_request", ["deallocate", "unreserve"])
async def test_slow_webhook_for_resource_claims_does_not_stop_scheduling(slow_request, monkeypatch) -> None:
    cluster, waiting_requests = Cluster(), []
    cluster.store(DEVICE_CLASSES, {"metadata": {"name": "gpu"}, "spec": {}})
    for node in "abc":
        cluster.node(node)
        cluster.store(RESOURCE_SLICES, resource_slice(node, *(device(str(number)) for number in range(10))))
    node_name = {"key": "metadata.name", "operator": "In", "values": ["gone"]}
    elsewhere = {"allocation": {"nodeSelector": {"nodeSelectorTerms": [{"matchFields": [node_name]}]}}}
    for number in range(20):
        claim = {
            "metadata": {"name": f"c{number}", "namespace": "d", "uid": f"c{number}"},
            "spec": {"devices": {"requests": [device_request()]}},
            "status": elsewhere if slow_request == "deallocate" else {},
        }
        cluster.store(RESOURCE_CLAIMS, claim)
    monkeypatch.setattr(cluster, "update_status", cluster.update, raising=False)
    method = "update_status" if slow_request == "deallocate" else "patch"
    send = getattr(cluster, method)

    async def send_slowly(resource, *arguments, **options):
        if resource != RESOURCE_CLAIMS:
            return await send(resource, *arguments, **options)
        waiting_requests.append(arguments)
        await cluster.clock.sleep(30)
        raise internal_error("the webhook timed out")

    def reject_bindings(request):
        if request.startswith("bind p"):
            raise internal_error("rejected")

    monkeypatch.setattr(cluster, method, send_slowly)
    monkeypatch.setattr(cluster, "fail", reject_bindings)
    async with running_scheduler(cluster):
        for number in range(20):
            claims = [{"name": "c", "resourceClaimName": f"c{number}"}]
            cluster.pod(f"p{number}", cpu="1m", resourceClaims=claims)
        await cluster.clock.advance(0.5)
        assert len(waiting_requests) >= 16
        cluster.pod("other", cpu="1m")
        await cluster.clock.advance(2)
        assert await cluster.scheduled_node("other")
