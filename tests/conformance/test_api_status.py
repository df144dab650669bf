"""Subresources that many kinds share: status, scale, collections across namespaces.

Source: test/e2e/apps/{deployment,replica_set,statefulset,daemon_set,job,rc}.go and others, which repeat them.
"""

import copy
from typing import Any

import pytest

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace, NewNamespace
from tests.conformance.workloads import IDLE, job, replication_controller
from tests.e2e.cluster import eventually, names, workload


def _conformance_case(name: str, test: str, body: Object) -> Any:
    return pytest.param(body, id=body["kind"], marks=pytest.mark.conformance(f"{name} {test}"))


@pytest.mark.parametrize(
    "body",
    [
        _conformance_case(
            "[sig-apps] Deployment",
            "should validate Deployment Status endpoints",
            workload("Deployment", "with-status", IDLE),
        ),
        _conformance_case(
            "[sig-apps] ReplicaSet",
            "should validate Replicaset Status endpoints",
            workload("ReplicaSet", "with-status", IDLE),
        ),
        _conformance_case(
            "[sig-apps] StatefulSet Basic StatefulSet functionality",
            "should validate Statefulset Status endpoints",
            workload("StatefulSet", "with-status", IDLE, serviceName="none"),
        ),
        _conformance_case(
            "[sig-apps] Daemon set",
            "should verify changes to a daemon set status",
            workload("DaemonSet", "with-status", IDLE),
        ),
        _conformance_case(
            "[sig-apps] Job",
            "should apply changes to a job status",
            job("with-status", "sleep", "infinity", parallelism=1),
        ),
    ],
)
def test_status_subresource_supports_get_update_and_patch(namespace: Namespace, body: Object) -> None:
    created = namespace.create(body)
    status = namespace.path_of(body, "status")
    eventually(lambda: namespace.pods(), what="the controller's first pod")
    with namespace.api.watch(
        namespace.path_of({"apiVersion": body["apiVersion"], "kind": body["kind"]}),
        resourceVersion=created["metadata"]["resourceVersion"],
    ) as watch:
        assert namespace.api.get(status)["metadata"]["uid"] == created["metadata"]["uid"]

        def conditions(obj: Object) -> list[str]:
            return [entry["type"] for entry in obj["status"].get("conditions") or []]

        condition = {"type": "StatusUpdate", "status": "True", "reason": "E2E", "message": "by update"}

        def add(obj: Object) -> None:
            obj["status"].setdefault("conditions", []).append(condition)
            obj["metadata"].setdefault("annotations", {})["updated"] = "yes"
            obj["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = 7

        updated = namespace.api.update_with_retry(status, add)
        assert "StatusUpdate" in conditions(updated)
        assert updated["spec"] == created["spec"], "an update of the status must not change the spec"
        watch.until(lambda event: "StatusUpdate" in conditions(event["object"]), "the updated status")
        patch = {"status": {"conditions": [{**condition, "type": "StatusPatched"}]}}
        patched = namespace.api.patch(status, patch)
        assert conditions(patched) == ["StatusPatched"]
        watch.until(lambda event: "StatusPatched" in conditions(event["object"]), "the patched status")


@pytest.mark.parametrize(
    "body",
    [
        _conformance_case(
            "[sig-apps] Deployment",
            "Deployment should have a working scale subresource",
            workload("Deployment", "scaled", IDLE, replicas=1),
        ),
        _conformance_case(
            "[sig-apps] ReplicaSet",
            "Replicaset should have a working scale subresource",
            workload("ReplicaSet", "scaled", IDLE, replicas=1),
        ),
        _conformance_case(
            "[sig-apps] StatefulSet Basic StatefulSet functionality",
            "should have a working scale subresource",
            workload("StatefulSet", "scaled", IDLE, replicas=1, serviceName="none"),
        ),
        _conformance_case(
            "[sig-apps] ReplicationController",
            "should get and update a ReplicationController scale",
            replication_controller("scaled", replicas=1),
        ),
    ],
)
def test_scale_subresource_scales_workload(namespace: Namespace, body: Object) -> None:
    namespace.create(body)
    scale = namespace.path_of(body, "scale")
    scale_object = namespace.api.get(scale)
    assert (scale_object["apiVersion"], scale_object["kind"]) == ("autoscaling/v1", "Scale")
    assert scale_object["spec"] == {"replicas": 1}
    scale_object["spec"]["replicas"] = 2
    del scale_object["metadata"]["resourceVersion"]  # whatever the controller wrote meanwhile
    assert namespace.api.replace(scale, scale_object)["spec"]["replicas"] == 2
    assert namespace.refresh(body)["spec"]["replicas"] == 2
    assert namespace.api.patch(scale, {"spec": {"replicas": 4}})["spec"]["replicas"] == 4
    eventually(lambda: namespace.api.get(scale)["status"]["replicas"], lambda n: n == 4, what="4 pods")


@pytest.mark.parametrize(
    "body",
    [
        _conformance_case(
            "[sig-apps] ReplicaSet",
            "should list and delete a collection of ReplicaSets",
            workload("ReplicaSet", "listed", IDLE, replicas=1),
        ),
        _conformance_case(
            "[sig-apps] StatefulSet Basic StatefulSet functionality",
            "should list, patch and delete a collection of StatefulSets",
            workload("StatefulSet", "listed", IDLE, replicas=1, serviceName="none"),
        ),
        _conformance_case(
            "[sig-apps] Daemon set",
            "should list and delete a collection of DaemonSets",
            workload("DaemonSet", "listed", IDLE),
        ),
    ],
)
def test_workloads_are_listed_and_deleted_by_label(new_namespace: NewNamespace, body: Object) -> None:
    """The collection's pods are deleted with it."""
    namespace, other_namespace = new_namespace(), new_namespace()
    labels = {"of": namespace.name}
    body = copy.deepcopy(body) | {"metadata": {"name": "listed", "labels": labels}}
    namespace.create(body)
    other_namespace.create({**body, "metadata": {"name": "stays"}})
    all_namespaces_path = namespace.api.path_of({"apiVersion": body["apiVersion"], "kind": body["kind"]})
    selector = f"of={namespace.name}"
    assert names(namespace.api.get(all_namespaces_path, labelSelector=selector)["items"]) == ["listed"]
    patch = {"metadata": {"labels": {"patched": "yes"}}, "spec": {"minReadySeconds": 1}}
    patched = namespace.api.patch(namespace.path_of(body), patch, "strategic")
    assert (patched["metadata"]["labels"], patched["spec"]["minReadySeconds"]) == (
        {**labels, "patched": "yes"},
        1,
    )
    eventually(lambda: namespace.pods(), what="a pod")
    collection = namespace.path_of({"apiVersion": body["apiVersion"], "kind": body["kind"]})
    namespace.api.delete(collection, labelSelector=selector)
    eventually(lambda: not namespace.api.get(collection)["items"], what="the collection gone")
    eventually(lambda: not namespace.pods(), what="its pods gone")
    assert names(other_namespace.api.get(other_namespace.path_of(body | {"metadata": {}}))["items"]) == [
        "stays"
    ]
