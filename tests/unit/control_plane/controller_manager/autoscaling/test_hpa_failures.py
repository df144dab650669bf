"""What an HPA reports when it cannot do its work, and the requests that it measures against."""

from datetime import UTC, datetime
from typing import Any

import pytest

from control_plane.api.errors import internal_error
from control_plane.api.meta import Object
from control_plane.api.resources import DEPLOYMENTS, EVENTS, HORIZONTAL_POD_AUTOSCALERS
from control_plane.controller_manager.autoscaling import replicas
from control_plane.controller_manager.autoscaling.controller import HorizontalPodAutoscalerController
from tests.unit.control_plane.controller_manager.autoscaling.external_metrics import ExternalMetricWorld
from tests.unit.control_plane.reference_cycles import no_garbage_of

TARGET = {"type": "AverageValue", "averageValue": "1"}
SERVICE = {"apiVersion": "v1", "kind": "Service", "name": "web"}


class WithoutMetrics(ExternalMetricWorld):
    async def raw(self, method: str, path: str, **_: Any) -> bytes:
        return b"{}"


def event_messages(world: ExternalMetricWorld) -> dict[str, str]:
    return {event["reason"]: event["message"] for event in world.all(EVENTS)}


@pytest.mark.parametrize(
    ("metric", "message"),
    [
        (
            {"type": "Resource", "resource": {"name": "cpu", "target": TARGET}},
            "failed to get cpu resource metric value: failed to get cpu usage: unable to get metrics for "
            "resource cpu: no metrics returned from resource metrics API",
        ),
        (
            {"type": "Pods", "pods": {"metric": {"name": "qps"}, "target": TARGET}},
            "failed to get pods metric value: unable to get metric qps: no metrics returned from custom "
            "metrics API",
        ),
        (
            {
                "type": "Object",
                "object": {"metric": {"name": "qps"}, "describedObject": SERVICE, "target": TARGET},
            },
            "failed to get object metric value: failed to get qps object metric: unable to get metric qps "
            "on Service ns/web: unable to fetch metrics from custom metrics API: the custom metrics API "
            "server returned 0 results when we asked for exactly one",
        ),
        (
            {"type": "External", "external": {"metric": {"name": "qps"}, "target": TARGET}},
            "failed to get qps external metric value: failed to get qps external metric: unable to get "
            "external metric ns/qps/nil: no metrics returned from external metrics API",
        ),
    ],
    ids=["resource", "pods", "object", "external"],
)
async def test_hpa_failure_event_names_missing_metric(metric: Object, message: str) -> None:
    world = WithoutMetrics()
    world.create_deployment_and_hpa(1, 1)
    await world.change(HORIZONTAL_POD_AUTOSCALERS, "web", {"spec": {"metrics": [metric]}})
    async with world.running(HorizontalPodAutoscalerController):
        expected = f"invalid metrics (1 invalid out of 1), first error is: {message}"
        assert event_messages(world)["FailedComputeMetricsReplicas"] == expected


async def test_hpa_target_without_selector_emits_selector_required_event() -> None:
    world = ExternalMetricWorld()
    world.create_deployment_and_hpa(1, 1)
    await world.change(DEPLOYMENTS, "web", {"status": {"selector": None}})
    async with world.running(HorizontalPodAutoscalerController):
        assert world.events() == ["SelectorRequired", "FailedComputeMetricsReplicas"]


async def test_hpa_status_update_failure_is_reported_and_does_not_delay_scaling() -> None:
    def fail(request: str) -> None:
        if request.startswith("status"):
            raise internal_error("failed calling webhook")

    world = ExternalMetricWorld()
    world.create_deployment_and_hpa(1, 1)
    world.waiting, world.fail = 10, fail
    async with world.running(HorizontalPodAutoscalerController):
        await world.clock.advance(700)
        assert "FailedUpdateStatus" in world.events()
        world.waiting = 30
        await world.clock.advance(15)
        assert world.replicas == 3


def test_hpa_utilization_of_a_tiny_request_fits_into_the_status() -> None:
    samples = {"p": replicas.Sample(10**12, datetime.now(UTC), 60)}
    groups = replicas.PodGroups(1, frozenset(), frozenset())
    proposal = replicas.replicas_for_utilization(1, 50, samples, {"p": 100}, groups, replicas.Settings())
    assert proposal.utilization == 2**31 - 1


def test_hpa_uses_effective_pod_requests_with_pod_level_resources() -> None:
    def container_requesting(cpu: str) -> Object:
        return {"name": "c", "resources": {"requests": {"cpu": cpu}}}

    spec = {
        "resources": {"requests": {"memory": "1Gi"}},
        "containers": [container_requesting("100m"), {"name": "without-requests"}],
        "initContainers": [container_requesting("300m")],
        "overhead": {"cpu": "10m"},
    }
    pod: Any = {"metadata": {"name": "p"}, "spec": spec}
    assert replicas.requests_of([pod], "cpu") == {"p": 310}
    with pytest.raises(replicas.NoProposal, match="missing pod-level request for gpu in Pod p"):
        replicas.requests_of([pod], "gpu")


async def test_failed_hpa_metric_leaves_no_cycle():
    world = WithoutMetrics()
    world.create_deployment_and_hpa(1, 1)
    metric = {"type": "Pods", "pods": {"metric": {"name": "qps"}, "target": TARGET}}
    await world.change(HORIZONTAL_POD_AUTOSCALERS, "web", {"spec": {"metrics": [metric]}})
    async with world.running(HorizontalPodAutoscalerController):
        with no_garbage_of(Exception):
            await world.clock.advance(30)
        assert "FailedGetPodsMetric" in world.events()
