"""ReplicaSets and ReplicationControllers. Source: test/e2e/apps/{replica_set,rc}.go."""

import pytest

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace
from tests.conformance.workloads import IDLE, replication_controller
from tests.e2e.cluster import eventually, idle_pod, web_server, workload


def _wait_for_ready_replicas(namespace: Namespace, body: Object, count: int) -> Object:
    return eventually(
        lambda: namespace.refresh(body),
        lambda obj: obj.get("status", {}).get("readyReplicas", 0) == count,
        what=f"{count} pods ready",
    )


def _owner_uids(pod: Object) -> list[str]:
    return [owner["uid"] for owner in pod["metadata"].get("ownerReferences", [])]


BOTH = [
    pytest.param(
        workload("ReplicaSet", "served", IDLE, replicas=2),
        marks=pytest.mark.conformance(
            "[sig-apps] ReplicaSet should serve a basic image on each replica with a public image"
        ),
        id="ReplicaSet",
    ),
    pytest.param(
        replication_controller("served", replicas=2),
        marks=pytest.mark.conformance(
            "[sig-apps] ReplicationController should serve a basic image on each replica with a public image"
        ),
        id="ReplicationController",
    ),
]


@pytest.mark.parametrize("body", BOTH)
def test_each_replica_serves_its_pod_name_over_http(namespace: Namespace, body: Object) -> None:
    template = {**body["spec"]["template"], "spec": {**IDLE, "containers": [web_server()]}}
    body = {**body, "spec": {**body["spec"], "template": template}}
    namespace.create(body)
    _wait_for_ready_replicas(namespace, body, 2)
    for pod in namespace.pods(app="served"):
        name = pod["metadata"]["name"]
        response = namespace.api.get(namespace.path("v1", "pods", f"{name}:9376", "proxy") + "/")
        assert response.strip() == name


@pytest.mark.conformance(
    "[sig-apps] ReplicaSet should adopt matching pods on creation and release no longer matching pods"
)
@pytest.mark.conformance("[sig-apps] ReplicationController should adopt matching pods on creation")
@pytest.mark.conformance("[sig-apps] ReplicationController should release no longer matching pods")
@pytest.mark.parametrize(
    "body",
    [workload("ReplicaSet", "kept", IDLE, replicas=1), replication_controller("kept", replicas=1)],
    ids=["rs", "rc"],
)
def test_replicaset_and_rc_adopt_and_release_pods_by_label(namespace: Namespace, body: Object) -> None:
    namespace.create(idle_pod("orphan", labels={"app": "kept"}))
    uid = namespace.create(body)["metadata"]["uid"]
    eventually(lambda: _owner_uids(namespace.pod("orphan")) == [uid], what="the orphan adopted")
    assert len(namespace.pods(app="kept")) == 1
    namespace.api.patch(namespace.path("v1", "pods", "orphan"), {"metadata": {"labels": {"app": "free"}}})
    eventually(lambda: _owner_uids(namespace.pod("orphan")) == [], what="the pod released")
    replaced = eventually(lambda: namespace.pods(app="kept"), what="another pod in its place")
    assert _owner_uids(replaced[0]) == [uid]


@pytest.mark.conformance("[sig-apps] ReplicaSet Replace and Patch tests")
def test_replicaset_supports_replace_and_patch(namespace: Namespace) -> None:
    body = workload("ReplicaSet", "changed", IDLE, replicas=1)
    namespace.create(body)
    _wait_for_ready_replicas(namespace, body, 1)

    def scale(obj: Object) -> None:
        obj["spec"]["replicas"] = 3

    namespace.api.update_with_retry(namespace.path_of(body), scale)
    _wait_for_ready_replicas(namespace, body, 3)
    template = {"spec": {"terminationGracePeriodSeconds": 1}}
    patch = {"metadata": {"labels": {"patched": "yes"}}, "spec": {"replicas": 2, "template": template}}
    patched = namespace.api.patch(namespace.path_of(body), patch, "strategic")
    assert patched["metadata"]["labels"] == {"patched": "yes"}
    assert patched["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] == 1
    _wait_for_ready_replicas(namespace, body, 2)


@pytest.mark.conformance(
    "[sig-apps] ReplicationController should surface a failure condition on a common issue like exceeded "
    "quota"
)
def test_rc_reports_failure_condition_while_quota_is_exceeded(namespace: Namespace) -> None:
    quota = {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "two"}}
    namespace.create({**quota, "spec": {"hard": {"pods": "2"}}})
    eventually(lambda: namespace.refresh(quota).get("status", {}).get("hard"), what="the quota counted")
    body = replication_controller("limited", replicas=3)
    namespace.create(body)

    def failures(obj: Object) -> list[str]:
        conditions = obj.get("status", {}).get("conditions", [])
        return [condition["reason"] for condition in conditions if condition["type"] == "ReplicaFailure"]

    current = eventually(lambda: namespace.refresh(body), failures, what="the failure in the conditions")
    assert failures(current) == ["FailedCreate"]
    namespace.api.patch(namespace.path_of(body, "scale"), {"spec": {"replicas": 2}})
    eventually(lambda: failures(namespace.refresh(body)) == [], what="no failure any more")


@pytest.mark.conformance(
    "[sig-apps] ReplicationController should test the lifecycle of a ReplicationController"
)
def test_replication_controller_lifecycle_from_creation_to_deletion(namespace: Namespace) -> None:
    body = replication_controller("alive", replicas=1)
    body["metadata"]["labels"] = {"static": "yes"}
    collection = namespace.path("v1", "replicationcontrollers")
    version = namespace.api.get(collection)["metadata"]["resourceVersion"]
    with namespace.api.watch(collection, resourceVersion=version, labelSelector="static=yes") as watch:

        def wait_for_status(field: str, value: int) -> None:
            watch.until(lambda event: event["object"]["status"].get(field) == value, f"{field} {value}")

        namespace.create(body)
        watch.event("ADDED", "alive")
        wait_for_status("readyReplicas", 1)
        patched = namespace.api.patch(namespace.path_of(body), {"metadata": {"labels": {"patched": "yes"}}})
        assert patched["metadata"]["labels"]["patched"] == "yes"
        zero_status = {"status": {"readyReplicas": 0, "availableReplicas": 0}}
        status = namespace.api.patch(namespace.path_of(body, "status"), zero_status)
        assert status["status"].get("readyReplicas", 0) == 0
        wait_for_status("readyReplicas", 1)  # The controller knows better.
        namespace.api.patch(namespace.path_of(body, "scale"), {"spec": {"replicas": 2}})
        wait_for_status("readyReplicas", 2)
        across_namespaces = namespace.api.get("/api/v1/replicationcontrollers", labelSelector="static=yes")[
            "items"
        ]
        assert namespace.name in {item["metadata"]["namespace"] for item in across_namespaces}
        namespace.api.delete(collection, labelSelector="static=yes")
        watch.event("DELETED", "alive")
