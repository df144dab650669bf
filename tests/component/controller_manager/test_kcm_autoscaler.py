"""The HPA controller. Custom resources stand in for the metrics API, and look the same to it."""

from typing import Any

from control_plane.api.meta import get_condition, is_condition_true, labels_of, name_of
from control_plane.api.resources import (
    DEPLOYMENTS,
    EVENTS,
    HORIZONTAL_POD_AUTOSCALERS,
    PODS,
    GroupVersionResource,
)
from tests.component.controller_manager.manager import Cluster
from tests.component.controller_manager.objects import CRDS

_METRICS = GroupVersionResource("metrics.k8s.io", "v1beta1", "pods", "PodMetrics")
_OPEN = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}


async def _create_metrics_crd(cluster: Cluster) -> None:
    name = f"{_METRICS.resource}.{_METRICS.group}"
    version = {
        "name": _METRICS.version,
        "served": True,
        "storage": True,
        "schema": {"openAPIV3Schema": _OPEN},
    }
    body = {
        "metadata": {"name": name, "annotations": {"api-approved.kubernetes.io": "unapproved, for a test"}},
        "spec": {
            "group": _METRICS.group,
            "scope": "Namespaced",
            "names": {"plural": _METRICS.resource, "singular": "podmetrics", "kind": _METRICS.kind},
            "versions": [version],
        },
    }
    await cluster.client.create(CRDS, body)
    await cluster.wait_for_object(CRDS, name, lambda obj: is_condition_true(obj, "Established"))


def _build_hpa(name: str, memory: str) -> dict[str, Any]:
    target = {"type": "AverageValue", "averageValue": memory}
    return {
        "metadata": {"name": name, "namespace": "default"},
        "spec": {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name},
            "maxReplicas": 10,
            "metrics": [{"type": "Resource", "resource": {"name": "memory", "target": target}}],
        },
    }


def _deployment(name: str) -> dict[str, Any]:
    labels = {"app": name}
    container = {"name": "main", "image": "example.com/web:1"}
    return {
        "metadata": {"name": name, "namespace": "default"},
        "spec": {
            "replicas": 1,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
        },
    }


async def test_hpa_scales_deployment_up_on_memory_usage(cluster: Cluster) -> None:
    await _create_metrics_crd(cluster)
    await cluster.client.create(DEPLOYMENTS, _deployment("loaded"))

    async def running() -> Any:
        pods = await cluster.client.list(PODS, "default", label_selector="app=loaded")
        return [pod for pod in pods.items if is_condition_true(pod, "Ready")]

    [pod] = await cluster.eventually(running, "the first pod")
    usage = {
        "apiVersion": _METRICS.api_version,
        "kind": _METRICS.kind,
        "metadata": {"name": name_of(pod), "namespace": "default", "labels": dict(labels_of(pod))},
        "timestamp": "2026-01-01T00:00:00Z",
        "window": "15s",
        "containers": [{"name": "main", "usage": {"cpu": "10m", "memory": "250Mi"}}],
    }
    await cluster.client.create(_METRICS, usage)
    await cluster.client.create(HORIZONTAL_POD_AUTOSCALERS, _build_hpa("loaded", "100Mi"))
    await cluster.wait_for_object(DEPLOYMENTS, "loaded", lambda obj: obj["spec"]["replicas"] == 3)
    hpa = await cluster.wait_for_object(
        HORIZONTAL_POD_AUTOSCALERS, "loaded", lambda obj: obj["status"].get("lastScaleTime")
    )
    status = hpa["status"]
    assert (status["currentReplicas"], status["desiredReplicas"]) == (1, 3)
    assert status["currentMetrics"] == [
        {"type": "Resource", "resource": {"name": "memory", "current": {"averageValue": "250Mi"}}}
    ]
    assert get_condition(hpa, "ScalingActive")["reason"] == "ValidMetricFound"  # type: ignore[index]

    async def event_messages() -> Any:
        events = await cluster.client.list(EVENTS, "default", field_selector="reason=SuccessfulRescale")
        return [event["message"] for event in events.items]

    assert await cluster.eventually(event_messages, "an event") == [
        "New size: 3; reason: memory resource above target"
    ]


async def test_hpa_reports_missing_scale_target(cluster: Cluster) -> None:
    await cluster.client.create(HORIZONTAL_POD_AUTOSCALERS, _build_hpa("nobody", "100Mi"))
    hpa = await cluster.wait_for_object(
        HORIZONTAL_POD_AUTOSCALERS, "nobody", lambda obj: get_condition(obj, "AbleToScale")
    )
    condition = get_condition(hpa, "AbleToScale")
    assert condition is not None
    assert (condition["status"], condition["reason"]) == ("False", "FailedGetScale")
    assert condition["message"].endswith('deployments.apps "nobody" not found')
