"""StatefulSets. Source: test/e2e/apps/statefulset.go."""

from typing import Any

import pytest

from tests.conformance.api import Object, Watch
from tests.conformance.conftest import Namespace
from tests.e2e.cluster import container, eventually, idle_pod, workload

#: Ready while /tmp/ready is there, so that a test can break and mend a pod.
FRAGILE = container(
    "sh",
    "-c",
    "touch /tmp/ready; exec sleep infinity",
    readinessProbe={
        "exec": {"command": ["test", "-f", "/tmp/ready"]},
        "periodSeconds": 1,
        "failureThreshold": 1,
    },
)
SPEC = {"terminationGracePeriodSeconds": 0, "containers": [container("sleep", "infinity")]}


def _stateful_set(name: str, spec: Object = SPEC, **fields: Any) -> Object:
    return workload("StatefulSet", name, spec, serviceName="none", **fields)


def _wait_for_ready_replicas(namespace: Namespace, body: Object, count: int) -> Object:
    def has_ready_replicas(obj: Object) -> bool:
        status = obj["status"]
        return bool((status.get("readyReplicas", 0), status["replicas"]) == (count, count))

    return eventually(lambda: namespace.refresh(body), has_ready_replicas, what=f"{count} pods ready")


def _scale_and_wait(namespace: Namespace, body: Object, replicas: int) -> None:
    """Returns after the controller has acted on it."""
    namespace.api.patch(namespace.path_of(body, "scale"), {"spec": {"replicas": replicas}})
    eventually(
        lambda: namespace.refresh(body),
        lambda obj: obj["status"]["observedGeneration"] == obj["metadata"]["generation"],
        what="the new size seen",
    )


def _make_pod_unready(namespace: Namespace, name: str) -> None:
    namespace.execute(name, "rm", "/tmp/ready")
    eventually(
        lambda: namespace.pod(name)["status"]["conditions"],
        lambda conditions: any(c["type"] == "Ready" and c["status"] == "False" for c in conditions),
        what=f"{name} not ready",
    )


def _next_event_pod_names(watch: Watch, kind: str, count: int) -> list[str]:
    """Names of the pods of the next events of a type."""
    return [
        watch.until(lambda event: event["type"] == kind, f"{kind}, {count} times")["object"]["metadata"][
            "name"
        ]
        for _ in range(count)
    ]


def _watch_pods(namespace: Namespace) -> Any:
    pods = namespace.path("v1", "pods")
    version = namespace.api.get(pods)["metadata"]["resourceVersion"]
    return namespace.api.watch(pods, resourceVersion=version)


@pytest.mark.conformance(
    "[sig-apps] StatefulSet Basic StatefulSet functionality Scaling should happen in predictable order and "
    "halt if any stateful pod is unhealthy"
)
def test_statefulset_scales_in_order_and_halts_on_unready_pod(namespace: Namespace) -> None:
    body = _stateful_set("ordered", {**SPEC, "containers": [FRAGILE]}, replicas=1)
    with _watch_pods(namespace) as watch:
        namespace.create(body)
        _wait_for_ready_replicas(namespace, body, 1)
        _make_pod_unready(namespace, "ordered-0")
        _scale_and_wait(namespace, body, 3)
        assert len(namespace.pods()) == 1
        namespace.execute("ordered-0", "touch", "/tmp/ready")
        _wait_for_ready_replicas(namespace, body, 3)
        assert _next_event_pod_names(watch, "ADDED", 3) == ["ordered-0", "ordered-1", "ordered-2"]
    with _watch_pods(namespace) as watch:
        # The first unready pod may be taken away, those above it may not.
        for n in range(3):
            _make_pod_unready(namespace, f"ordered-{n}")
        _scale_and_wait(namespace, body, 0)
        assert len(namespace.pods()) == 3
        for name in ("ordered-2", "ordered-1"):
            namespace.execute(name, "touch", "/tmp/ready")
        assert _next_event_pod_names(watch, "DELETED", 3) == ["ordered-2", "ordered-1", "ordered-0"]


@pytest.mark.conformance(
    "[sig-apps] StatefulSet Basic StatefulSet functionality Burst scaling should run to completion even "
    "with unhealthy pods"
)
def test_parallel_statefulset_scales_despite_unready_pods(namespace: Namespace) -> None:
    spec = {**SPEC, "containers": [FRAGILE]}
    body = _stateful_set("burst", spec, replicas=1, podManagementPolicy="Parallel")
    namespace.create(body)
    _wait_for_ready_replicas(namespace, body, 1)
    _make_pod_unready(namespace, "burst-0")
    _scale_and_wait(namespace, body, 3)
    eventually(lambda: len(namespace.pods()) == 3, what="3 pods")
    namespace.execute("burst-0", "touch", "/tmp/ready")
    _wait_for_ready_replicas(namespace, body, 3)
    _make_pod_unready(namespace, "burst-0")
    _scale_and_wait(namespace, body, 0)
    eventually(lambda: namespace.pods() == [], what="no pod left")


@pytest.mark.conformance(
    "[sig-apps] StatefulSet Basic StatefulSet functionality Should recreate evicted statefulset"
)
def test_statefulset_recreates_pod_rejected_by_kubelet(namespace: Namespace) -> None:
    """Another pod uses the host port that the StatefulSet's pod needs."""
    node = namespace.cluster.nodes()[0]["metadata"]["name"]
    port = container("sleep", "infinity", ports=[{"containerPort": 21017, "hostPort": 21017}])
    first = idle_pod("first") | {"spec": {**SPEC, "containers": [port], "nodeName": node}}
    namespace.run(first)
    body = _stateful_set("evicted", {**SPEC, "containers": [port], "nodeName": node}, replicas=1)
    with _watch_pods(namespace) as watch:
        namespace.create(body)
        failed_event = watch.until(
            lambda event: event["object"]["status"].get("phase") == "Failed", "the refusal"
        )
        assert failed_event["object"]["metadata"]["name"] == "evicted-0"
        watch.event("DELETED", "evicted-0")
        namespace.api.delete(namespace.path_of(first))
        _wait_for_ready_replicas(namespace, body, 1)
    assert namespace.pod("evicted-0")["metadata"]["uid"] != failed_event["object"]["metadata"]["uid"]


def _revisions_by_pod(namespace: Namespace) -> dict[str, str]:
    """Each pod's revision, by pod name."""
    return {
        pod["metadata"]["name"]: pod["metadata"]["labels"]["controller-revision-hash"]
        for pod in namespace.pods()
    }


def _update_template(namespace: Namespace, body: Object, **fields: Any) -> str:
    """Updates the template, or restores the first one without ``fields``. Returns its revision."""
    changed = {**SPEC["containers"][0], **fields}
    patch = {"spec": {"template": {"spec": {"containers": [changed]}}}}
    generation = namespace.api.patch(namespace.path_of(body), patch)["metadata"]["generation"]
    current = eventually(
        lambda: namespace.refresh(body),
        lambda obj: obj["status"]["observedGeneration"] == generation,
        what="the new template seen",
    )
    return str(current["status"]["updateRevision"])


def _wait_for_pod_revisions(namespace: Namespace, body: Object, revisions: dict[str, str]) -> None:
    eventually(lambda: _revisions_by_pod(namespace), lambda actual: actual == revisions, what=f"{revisions}")
    _wait_for_ready_replicas(namespace, body, len(revisions))


@pytest.mark.conformance(
    "[sig-apps] StatefulSet Basic StatefulSet functionality should perform rolling updates and roll backs "
    "of template modifications"
)
def test_statefulset_updates_in_reverse_order_and_rollback_reuses_revision(namespace: Namespace) -> None:
    body = _stateful_set("rolled", replicas=3)
    namespace.create(body)
    status = _wait_for_ready_replicas(namespace, body, 3)["status"]
    old = status["currentRevision"]
    assert status["updateRevision"] == old
    pods = ["rolled-0", "rolled-1", "rolled-2"]
    for fields in ({"env": [{"name": "NEW", "value": "1"}]}, {}):
        with _watch_pods(namespace) as watch:
            revision = _update_template(namespace, body, **fields)
            assert (revision == old) == (not fields)
            _wait_for_pod_revisions(namespace, body, dict.fromkeys(pods, revision))
            assert _next_event_pod_names(watch, "DELETED", 3) == pods[::-1]
        eventually(
            lambda: namespace.refresh(body)["status"]["currentRevision"],
            lambda actual, revision=revision: actual == revision,
            what="the update done",
        )


@pytest.mark.conformance(
    "[sig-apps] StatefulSet Basic StatefulSet functionality should perform canary updates and phased "
    "rolling updates of template modifications"
)
def test_statefulset_partition_limits_rolling_update(namespace: Namespace) -> None:
    def partition(value: int) -> Object:
        return {"type": "RollingUpdate", "rollingUpdate": {"partition": value}}

    body = _stateful_set("phased", replicas=3, updateStrategy=partition(3))
    namespace.create(body)
    old = _wait_for_ready_replicas(namespace, body, 3)["status"]["currentRevision"]
    new = _update_template(namespace, body, env=[{"name": "NEW", "value": "1"}])
    assert new != old
    assert set(_revisions_by_pod(namespace).values()) == {old}
    for value in (2, 0):
        namespace.api.patch(namespace.path_of(body), {"spec": {"updateStrategy": partition(value)}})
        expected = {f"phased-{n}": new if n >= value else old for n in range(3)}
        _wait_for_pod_revisions(namespace, body, expected)
        if value:
            for name in ("phased-0", "phased-2"):
                namespace.api.delete(namespace.path("v1", "pods", name))
            _wait_for_pod_revisions(namespace, body, expected)
