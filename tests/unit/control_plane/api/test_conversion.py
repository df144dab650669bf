"""Objects survive a round trip through the storage version."""

import json
from typing import Any

import pytest

from control_plane.api import conversion, scheme

CASES: list[tuple[tuple[str, str, str], Any, Any]] = [
    (
        ("events.k8s.io", "v1", "events"),
        {"kind": "Event", "note": "n", "regarding": {"kind": "Pod"}, "reportingController": "c"},
        {"kind": "Event", "message": "n", "involvedObject": {"kind": "Pod"}, "reportingComponent": "c"},
    ),
    (
        ("autoscaling", "v1", "horizontalpodautoscalers"),
        {"kind": "HorizontalPodAutoscaler", "metadata": {}, "spec": {"targetCPUUtilizationPercentage": 80}},
        {
            "kind": "HorizontalPodAutoscaler",
            "metadata": {},
            "spec": {
                "metrics": [
                    {
                        "type": "Resource",
                        "resource": {
                            "name": "cpu",
                            "target": {"type": "Utilization", "averageUtilization": 80},
                        },
                    }
                ]
            },
        },
    ),
]


@pytest.mark.parametrize(("where", "served", "stored"), CASES)
def test_an_object_is_stored_in_the_storage_version_and_read_back(
    where: Any, served: Any, stored: Any
) -> None:
    resource = scheme.lookup_resource(*where)
    assert resource is not None
    served = {"apiVersion": resource.api_version, **served}
    result = conversion.to_storage_version(served, resource)
    assert result == {"apiVersion": resource.storage_version, **stored}
    assert conversion.from_storage_version(result, resource) == served


def test_hpa_v1_keeps_unsupported_metrics_in_annotations() -> None:
    resource = scheme.lookup_resource("autoscaling", "v1", "horizontalpodautoscalers")
    assert resource is not None
    stored = {
        "apiVersion": "autoscaling/v2",
        "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "x"},
        "spec": {
            "metrics": [
                {
                    "type": "Pods",
                    "pods": {
                        "metric": {"name": "q"},
                        "target": {"type": "AverageValue", "averageValue": "5"},
                    },
                }
            ],
            "behavior": {"scaleDown": {"stabilizationWindowSeconds": 5}},
        },
        "status": {"conditions": [{"type": "AbleToScale", "status": "True", "lastTransitionTime": None}]},
    }
    v1_object = conversion.from_storage_version(stored, resource)
    assert v1_object["spec"] == {}
    assert sorted(v1_object["metadata"]["annotations"]) == [
        "autoscaling.alpha.kubernetes.io/behavior",
        "autoscaling.alpha.kubernetes.io/conditions",
        "autoscaling.alpha.kubernetes.io/metrics",
    ]
    behavior = v1_object["metadata"]["annotations"]["autoscaling.alpha.kubernetes.io/behavior"]
    assert behavior == (
        '{"ScaleUp":null,"ScaleDown":{"StabilizationWindowSeconds":5,"SelectPolicy":null,"Policies":null,'
        '"Tolerance":null}}'
    )
    assert conversion.to_storage_version(v1_object, resource) == stored


def test_hpa_v1_shows_current_cpu_in_status_and_metrics_in_annotation() -> None:
    resource = scheme.lookup_resource("autoscaling", "v1", "horizontalpodautoscalers")
    assert resource is not None
    v1_object = {"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "x"}}
    stored = conversion.to_storage_version(
        {**v1_object, "status": {"currentCPUUtilizationPercentage": 5}}, resource
    )
    converted = conversion.from_storage_version(stored, resource)
    assert converted["status"] == {"currentCPUUtilizationPercentage": 5}
    assert converted["metadata"]["annotations"] == {
        "autoscaling.alpha.kubernetes.io/current-metrics": '[{"type":"Resource","resource":{"name":"cpu",'
        '"currentAverageUtilization":5,"currentAverageValue":"0"}}]'
    }
    amount = {"averageUtilization": 5, "averageValue": "0"}
    assert conversion.to_storage_version(converted, resource)["status"]["currentMetrics"] == [
        {"type": "Resource", "resource": {"name": "cpu", "current": amount}}
    ]


_RESOURCE = [{"type": "Resource", "resource": {"name": "memory", "targetAverageUtilization": 70}}]


@pytest.mark.parametrize(
    ("name", "text", "metrics"),
    [
        pytest.param("metrics", json.dumps(_RESOURCE), 1, id="a metric"),
        pytest.param(
            "metrics", json.dumps([{**_RESOURCE[0], "later": 1}]), 1, id="a field of another version"
        ),
        pytest.param("metrics", "[null]", 1, id="an empty metric"),
        pytest.param("metrics", "{", 0, id="no JSON"),
        pytest.param("metrics", "[" * 100_000, 0, id="too deep"),
        pytest.param("metrics", "null", 0, id="null"),
        pytest.param("metrics", '{"type":"Resource"}', 0, id="no list"),
        pytest.param("metrics", '["x"]', 0, id="no objects"),
        pytest.param("metrics", '[{"type":"Pods","pods":1}]', 0, id="no source"),
        pytest.param("metrics", '[{"type":"Pods","pods":{"targetAverageValue":"x"}}]', 0, id="no quantity"),
        pytest.param("behavior", "[]", 0, id="behavior is no list"),
        pytest.param("behavior", '{"scaleUp":1}', 0, id="behavior without rules"),
        pytest.param("conditions", "[1]", 0, id="no conditions"),
        pytest.param("current-metrics", '"x"', 0, id="no current metrics"),
    ],
)
def test_hpa_conversion_tolerates_invalid_annotations(name: str, text: str, metrics: int) -> None:
    resource = scheme.lookup_resource("autoscaling", "v1", "horizontalpodautoscalers")
    assert resource is not None
    annotation = f"autoscaling.alpha.kubernetes.io/{name}"
    obj = {
        "apiVersion": "autoscaling/v1",
        "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "x", "annotations": {annotation: text, "a": "b"}},
        "spec": {"targetCPUUtilizationPercentage": 80},
    }
    stored = conversion.to_storage_version(obj, resource)
    assert stored["metadata"] == {"name": "x", "annotations": {"a": "b"}}
    assert len(stored["spec"]["metrics"]) == 1 + metrics
    assert set(stored) == set(obj)
    assert "behavior" not in stored["spec"]


@pytest.mark.parametrize(("value", "kept"), [("0", {}), ("0m", {}), ("3", {"value": "3"})])
def test_hpa_v1_object_metric_with_average_value_drops_zero_target_value(value: str, kept: Any) -> None:
    """Go clients and upstream's API server cannot omit ``targetValue``, and zero is not a valid target."""
    resource = scheme.lookup_resource("autoscaling", "v1", "horizontalpodautoscalers")
    assert resource is not None
    metric = {"type": "Object", "object": {"metricName": "q", "targetValue": value, "averageValue": "5"}}
    metadata = {"annotations": {conversion.AUTOSCALER_METRICS: json.dumps([metric])}}
    obj = {"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": metadata}
    [stored_metric] = conversion.to_storage_version(obj, resource)["spec"]["metrics"]
    assert stored_metric["object"]["target"] == {"type": "AverageValue", "averageValue": "5", **kept}
