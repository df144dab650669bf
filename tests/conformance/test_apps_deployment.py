"""Upstream's conformance tests for Deployments. Source: test/e2e/apps/deployment.go."""

import copy
from typing import Any

import pytest

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace
from tests.e2e.cluster import container, eventually, workload

IDLE = {"terminationGracePeriodSeconds": 0, "containers": [container("sleep", "infinity")]}
REVISION = "deployment.kubernetes.io/revision"


def _with_container_fields(spec: Object, **fields: Any) -> Object:
    """A pod template whose container differs in some fields."""
    return {**spec, "containers": [{**spec["containers"][0], **fields}]}


#: Such pods never start: nobody has this image.
NOWHERE = _with_container_fields(IDLE, image="localhost/not-there:404", imagePullPolicy="Never")


def _replica_sets_by_template(namespace: Namespace) -> dict[str, Object]:
    """ReplicaSets by the image of their template and its command."""
    return {
        replica_set["metadata"]["name"]: replica_set
        for replica_set in namespace.api.get(namespace.path("apps/v1", "replicasets"))["items"]
    }


def _desired_replica_counts(namespace: Namespace) -> list[int]:
    return sorted(
        replica_set["spec"]["replicas"] for replica_set in _replica_sets_by_template(namespace).values()
    )


def _wait_for_rollout(namespace: Namespace, deployment: Object, seconds: float = 60) -> Object:
    def is_complete(obj: Object) -> bool:
        status, replicas = obj.get("status", {}), obj["spec"]["replicas"]
        counts = {status.get(name, 0) for name in ("replicas", "updatedReplicas", "availableReplicas")}
        return counts == {replicas} and status["observedGeneration"] >= obj["metadata"]["generation"]

    return eventually(
        lambda: namespace.refresh(deployment), is_complete, seconds=seconds, what="the rollout complete"
    )


def _roll_out_template(namespace: Namespace, deployment: Object, spec: Object) -> Object:
    """Rolls out a new pod spec."""

    def edit(obj: Object) -> None:
        obj["spec"]["template"]["spec"] = spec

    changed: Object = namespace.api.update_with_retry(namespace.path_of(deployment), edit)
    return changed


@pytest.mark.conformance(
    "[sig-apps] Deployment RecreateDeployment should delete old pods and create new ones"
)
def test_recreate_strategy_deletes_old_pods_before_creating_new_ones(namespace: Namespace) -> None:
    deployment = workload("Deployment", "anew", IDLE, replicas=2, strategy={"type": "Recreate"})
    namespace.create(deployment)
    first = _wait_for_rollout(namespace, deployment)
    assert first["metadata"]["annotations"][REVISION] == "1"
    old = {pod["metadata"]["name"] for pod in namespace.pods()}
    version = namespace.api.get(namespace.path("v1", "pods"))["metadata"]["resourceVersion"]
    with namespace.api.watch(namespace.path("v1", "pods"), resourceVersion=version) as watch:
        _roll_out_template(
            namespace, deployment, _with_container_fields(IDLE, env=[{"name": "NEW", "value": "1"}])
        )
        watch.until(lambda event: event["type"] == "ADDED", "a new pod")
    deleted = {event["object"]["metadata"]["name"] for event in watch.events if event["type"] == "DELETED"}
    assert deleted == old
    assert _wait_for_rollout(namespace, deployment)["metadata"]["annotations"][REVISION] == "2"


@pytest.mark.conformance(
    "[sig-apps] Deployment RollingUpdateDeployment should delete old pods and create new ones"
)
def test_deployment_adopts_replicaset_and_replaces_its_pods(namespace: Namespace) -> None:
    """Revision numbers continue from the ReplicaSet's revision."""
    older = workload("ReplicaSet", "older", IDLE, replicas=1)
    older["spec"]["selector"] = {"matchLabels": {"app": "rolled"}}
    older["spec"]["template"]["metadata"]["labels"] = {"app": "rolled", "pod": "older"}
    older["metadata"] |= {"annotations": {REVISION: "3546343826724305832"}, "labels": {"app": "rolled"}}
    namespace.create(older)
    eventually(lambda: namespace.refresh(older)["status"].get("readyReplicas"), what="the older pod")
    deployment = workload("Deployment", "rolled", IDLE, replicas=1)
    namespace.create(deployment)
    completed = _wait_for_rollout(namespace, deployment)
    assert completed["metadata"]["annotations"][REVISION] == "3546343826724305833"
    eventually(lambda: len(namespace.pods(app="rolled")), lambda count: count == 1, what="one pod left")
    assert _desired_replica_counts(namespace) == [0, 1]
    owner = namespace.refresh(older)["metadata"]["ownerReferences"][0]
    assert (owner["uid"], owner["controller"]) == (completed["metadata"]["uid"], True)


@pytest.mark.conformance("[sig-apps] Deployment deployment should delete old replica sets")
def test_replicasets_beyond_revision_history_limit_are_deleted(namespace: Namespace) -> None:
    deployment = workload("Deployment", "forgetful", IDLE, replicas=1, revisionHistoryLimit=0)
    namespace.create(deployment)
    _wait_for_rollout(namespace, deployment)
    first = set(_replica_sets_by_template(namespace))
    _roll_out_template(
        namespace, deployment, _with_container_fields(IDLE, env=[{"name": "NEW", "value": "1"}])
    )
    _wait_for_rollout(namespace, deployment)
    remaining = eventually(
        lambda: set(_replica_sets_by_template(namespace)),
        lambda sets: len(sets) == 1,
        what="one ReplicaSet left",
    )
    assert remaining != first


@pytest.mark.conformance("[sig-apps] Deployment deployment should support rollover")
def test_deployment_rollover_supersedes_rollout_in_progress(namespace: Namespace) -> None:
    rolling = {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0, "maxSurge": 1}}
    deployment = workload("Deployment", "rollover", IDLE, replicas=1, minReadySeconds=1, strategy=rolling)
    namespace.create(deployment)
    _wait_for_rollout(namespace, deployment)
    _roll_out_template(namespace, deployment, NOWHERE)
    eventually(
        lambda: _desired_replica_counts(namespace),
        lambda counts: counts == [1, 1],
        what="a rollout that hangs",
    )
    _roll_out_template(
        namespace, deployment, _with_container_fields(IDLE, env=[{"name": "NEW", "value": "1"}])
    )
    completed = _wait_for_rollout(namespace, deployment)
    assert completed["metadata"]["annotations"][REVISION] == "3"
    eventually(
        lambda: _desired_replica_counts(namespace), lambda counts: counts == [0, 0, 1], what="the others at 0"
    )


@pytest.mark.conformance("[sig-apps] Deployment deployment should support proportional scaling")
def test_deployment_scales_proportionally_during_rollout(namespace: Namespace) -> None:
    """10 replicas, maxSurge 3, maxUnavailable 2: 8 old and 5 new pods, then 20 and 13 at 30 replicas."""
    rolling = {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 2, "maxSurge": 3}}
    deployment = workload("Deployment", "proportional", IDLE, replicas=10, strategy=rolling)
    namespace.create(deployment)
    _wait_for_rollout(namespace, deployment, seconds=120)
    _roll_out_template(namespace, deployment, NOWHERE)
    eventually(
        lambda: _desired_replica_counts(namespace),
        lambda counts: counts == [5, 8],
        what="8 old pods and 5 new",
    )

    def has_expected_replicas(obj: Object) -> bool:
        return (obj["status"].get("availableReplicas"), obj["status"].get("updatedReplicas")) == (8, 5)

    eventually(lambda: namespace.refresh(deployment), has_expected_replicas, what="8 pods available")
    namespace.api.patch(namespace.path_of(deployment, "scale"), {"spec": {"replicas": 30}})
    eventually(
        lambda: _desired_replica_counts(namespace),
        lambda counts: counts == [13, 20],
        what="20 old pods and 13 new",
    )


@pytest.mark.conformance("[sig-apps] Deployment should run the lifecycle of a Deployment")
def test_deployment_lifecycle_from_creation_to_deletion(namespace: Namespace) -> None:
    deployment = workload("Deployment", "alive", IDLE, replicas=1)
    deployment["metadata"]["labels"] = {"static": "yes"}
    collection = namespace.path("apps/v1", "deployments")
    version = namespace.api.get(collection)["metadata"]["resourceVersion"]
    with namespace.api.watch(collection, resourceVersion=version, labelSelector="static=yes") as watch:
        namespace.create(deployment)
        watch.event("ADDED", "alive")

        def ready(count: int) -> None:
            watch.until(
                lambda event: event["object"].get("status", {}).get("readyReplicas") == count,
                f"{count} pods ready",
            )

        ready(1)
        patch = copy.deepcopy({"metadata": {"labels": {"patched": "yes"}}, "spec": {"replicas": 2}})
        patch["spec"]["template"] = {"spec": {"containers": [{"name": "main", "env": [{"name": "A"}]}]}}
        patched = namespace.api.patch(namespace.path_of(deployment), patch, "strategic")
        assert patched["spec"]["template"]["spec"]["containers"][0]["command"] == ["sleep", "infinity"]
        ready(2)
        zero_status = {"status": {"readyReplicas": 0, "availableReplicas": 0}}
        written = namespace.api.patch(namespace.path_of(deployment, "status"), zero_status)["status"]
        assert written.get("readyReplicas", 0) == 0
        ready(2)  # The controller knows better.
        across_namespaces = namespace.api.get(
            "/apis/apps/v1/deployments", labelSelector="static=yes,patched=yes"
        )
        assert namespace.name in {item["metadata"]["namespace"] for item in across_namespaces["items"]}
        namespace.api.delete(collection, labelSelector="static=yes")
        watch.event("DELETED", "alive")
