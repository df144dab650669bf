"""An object's status shows whether it is ready, and a pod shows why it is not."""

from typing import Any

import pytest

from kubeforge.addons import health


def _status_with_condition(kind: str, status: str, reason: str = "", message: str = "") -> dict[str, Any]:
    return {"conditions": [{"type": kind, "status": status, "reason": reason, "message": message}]}


@pytest.mark.parametrize(
    ("kind", "spec", "status", "reason"),
    [
        ("apps/v1 Deployment", {"replicas": 0}, {}, ""),
        (
            "apps/v1 Deployment",
            {},
            {"replicas": 2, "updatedReplicas": 1, "availableReplicas": 1},
            "1 old pods",
        ),
        ("apps/v1 Deployment", {}, {"replicas": 1, "updatedReplicas": 1}, "0 of 1 pods are ready"),
        (
            "apps/v1 Deployment",
            {},
            _status_with_condition("ReplicaFailure", "True", message="exceeded quota"),
            "quota",
        ),
        ("apps/v1 StatefulSet", {"replicas": 2}, {"readyReplicas": 2}, ""),
        ("apps/v1 StatefulSet", {}, {"readyReplicas": 1, "updateRevision": "b"}, "up to date"),
        ("apps/v1 DaemonSet", {}, {"desiredNumberScheduled": 2, "updatedNumberScheduled": 2}, "0 of 2 pods"),
        ("batch/v1 Job", {}, _status_with_condition("Complete", "True"), ""),
        ("batch/v1 Job", {"suspend": True}, {}, ""),
        ("batch/v1 Job", {}, {"active": 1}, "it is still running"),
        (
            "apiregistration.k8s.io/v1 APIService",
            {},
            _status_with_condition("Available", "False", message="no answer"),
            "no answer",
        ),
        ("apiextensions.k8s.io/v1 CustomResourceDefinition", {}, {}, "not served yet"),
        ("v1 ConfigMap", {}, {}, ""),
    ],
)
def test_add_on_object_readiness_follows_its_status(
    kind: str, spec: dict[str, Any], status: dict[str, Any], reason: str
) -> None:
    version, name = kind.split()
    result = health.object_health(
        {"apiVersion": version, "kind": name, "metadata": {}, "spec": spec, "status": status}
    )
    assert (result.ready, reason in result.reason, result.failed) == (not reason, True, False)


def test_status_with_stale_observed_generation_is_not_ready() -> None:
    obj = {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"generation": 2},
        "spec": {"replicas": 0},
    }
    assert not health.object_health({**obj, "status": {"observedGeneration": 1}}).ready
    assert health.object_health({**obj, "status": {"observedGeneration": 2}}).ready


@pytest.mark.parametrize(
    ("kind", "status"),
    [
        ("apps/v1 Deployment", _status_with_condition("Progressing", "False", "ProgressDeadlineExceeded")),
        ("batch/v1 Job", _status_with_condition("Failed", "True", "BackoffLimitExceeded")),
        ("v1 Pod", {"phase": "Failed", "reason": "Evicted"}),
    ],
)
def test_failed_add_on_object_is_detected_as_failed(kind: str, status: dict[str, Any]) -> None:
    version, name = kind.split()
    assert health.object_health(
        {"apiVersion": version, "kind": name, "metadata": {}, "status": status}
    ).failed


@pytest.mark.parametrize(
    ("status", "told"),
    [
        (
            _status_with_condition("PodScheduled", "False", message="0/2 nodes are available"),
            "0/2 nodes are available",
        ),
        (
            {
                "containerStatuses": [
                    {"name": "a", "state": {"waiting": {"reason": "ImagePullBackOff", "message": "no\nsuch"}}}
                ]
            },
            "container a: ImagePullBackOff: no such",
        ),
        (
            {
                "containerStatuses": [
                    {
                        "name": "a",
                        "state": {"waiting": {"reason": "CrashLoopBackOff", "message": "back-off"}},
                        "lastState": {"terminated": {"exitCode": 3, "message": "no config"}},
                    }
                ]
            },
            "container a: CrashLoopBackOff, it exited with code 3: no config",
        ),
        ({"containerStatuses": [{"name": "a", "state": {"waiting": {"reason": "ContainerCreating"}}}]}, ""),
    ],
)
def test_add_on_health_reports_why_pod_is_not_ready(status: dict[str, Any], told: str) -> None:
    pod = {"metadata": {"name": "p"}, "status": status}
    assert health.first_pod_problem([{"metadata": {"name": "other"}}, pod]) == (
        ("p", told) if told else ("", "")
    )


def test_an_oom_kill_is_named() -> None:
    last_state = {"terminated": {"reason": "OOMKilled", "exitCode": 137}}
    container = {"name": "c", "state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": last_state}
    assert "ran out of memory" in health.pod_not_ready_reason({"status": {"containerStatuses": [container]}})
