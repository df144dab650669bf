"""DaemonSets and their revisions. Source: test/e2e/apps/{daemon_set,controller_revision}.go.

Nodes only get labels that are unique to a test, so other tests are not affected.
"""

from collections.abc import Iterator

import pytest

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace
from tests.e2e.cluster import container, eventually, names, workload

IDLE = {"terminationGracePeriodSeconds": 0, "containers": [container("sleep", "infinity")]}


def _nodes_with_ready_pod(namespace: Namespace) -> list[str]:
    """Nodes with a ready pod that is not terminating."""
    return sorted(
        pod["spec"].get("nodeName", "")
        for pod in namespace.pods()
        if "deletionTimestamp" not in pod["metadata"]
        and any(c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", []))
    )


def _wait_for_pod_on_every_node(namespace: Namespace) -> list[str]:
    nodes = sorted(names(namespace.cluster.nodes()))
    return eventually(
        lambda: _nodes_with_ready_pod(namespace),
        lambda actual: actual == nodes,
        what=f"a pod on each of {nodes}",
    )


def _update_template(namespace: Namespace, daemons: Object, value: str, **fields: str) -> Object:
    """Updates the pod template, using an environment variable to tell versions apart."""
    changed = {"name": "main", "env": [{"name": "VERSION", "value": value}], **fields}
    patch = {"spec": {"template": {"spec": {"containers": [changed]}}}}
    patched: Object = namespace.api.patch(namespace.path_of(daemons), patch, "strategic")
    return patched


@pytest.mark.conformance("[sig-apps] Daemon set should run and stop simple daemon")
def test_daemonset_runs_pod_on_each_node_and_recreates_deleted_pod(namespace: Namespace) -> None:
    namespace.create(workload("DaemonSet", "simple", IDLE))
    _wait_for_pod_on_every_node(namespace)
    victim = namespace.pods()[0]
    namespace.api.delete(namespace.path_of(victim | {"apiVersion": "v1", "kind": "Pod"}))
    namespace.wait_for_deletion(namespace.path("v1", "pods", victim["metadata"]["name"]))
    _wait_for_pod_on_every_node(namespace)


@pytest.mark.conformance("[sig-apps] Daemon set should retry creating failed daemon pods")
def test_daemonset_replaces_failed_pod(namespace: Namespace) -> None:
    namespace.create(workload("DaemonSet", "retried", IDLE))
    _wait_for_pod_on_every_node(namespace)
    name = namespace.pods()[0]["metadata"]["name"]
    namespace.api.patch(namespace.path("v1", "pods", name, "status"), {"status": {"phase": "Failed"}})
    namespace.wait_for_deletion(namespace.path("v1", "pods", name))
    _wait_for_pod_on_every_node(namespace)


@pytest.fixture
def label(namespace: Namespace) -> Iterator[tuple[str, str]]:
    """A node and the name of a label on it that only this test uses."""
    node, name = namespace.cluster.nodes()[0]["metadata"]["name"], f"{namespace.name}.example.com/color"
    yield node, name
    namespace.api.patch(f"/api/v1/nodes/{node}", {"metadata": {"labels": {name: None}}})


@pytest.mark.conformance("[sig-apps] Daemon set should run and stop complex daemon")
def test_daemonset_pods_follow_node_label_changes(namespace: Namespace, label: tuple[str, str]) -> None:
    node, name = label
    daemons = workload("DaemonSet", "complex", {**IDLE, "nodeSelector": {name: "blue"}})
    namespace.create(daemons)
    eventually(
        lambda: namespace.refresh(daemons)["status"].get("observedGeneration") == 1, what="a look at it"
    )
    assert namespace.pods() == []
    for color, expected in (("blue", [node]), ("green", [])):
        namespace.api.patch(f"/api/v1/nodes/{node}", {"metadata": {"labels": {name: color}}})
        eventually(
            lambda: _nodes_with_ready_pod(namespace),
            lambda actual, expected=expected: actual == expected,
            what=f"{color}: {expected}",
        )
    selector = {"spec": {"template": {"spec": {"nodeSelector": {name: "green"}}}}}
    namespace.api.patch(namespace.path_of(daemons), selector)
    eventually(
        lambda: _nodes_with_ready_pod(namespace),
        lambda actual: actual == [node],
        what="a daemon for green nodes",
    )


@pytest.mark.conformance(
    "[sig-apps] Daemon set should update pod when spec was updated and update strategy is RollingUpdate"
)
def test_daemonset_rolling_update_replaces_pods_on_template_change(namespace: Namespace) -> None:
    daemons = workload("DaemonSet", "updated", IDLE)
    namespace.create(daemons)
    _wait_for_pod_on_every_node(namespace)
    first = {pod["metadata"]["labels"]["controller-revision-hash"] for pod in namespace.pods()}
    _update_template(namespace, daemons, "2")

    def updated() -> bool:
        pods = namespace.pods()
        return all(pod["spec"]["containers"][0].get("env") for pod in pods) and len(pods) > 0

    eventually(updated, what="all daemons of the new template")
    _wait_for_pod_on_every_node(namespace)
    second = {pod["metadata"]["labels"]["controller-revision-hash"] for pod in namespace.pods()}
    assert len(first) == len(second) == 1
    assert first != second


@pytest.mark.conformance("[sig-apps] Daemon set should rollback without unnecessary restarts")
def test_daemonset_rollback_does_not_restart_pods_that_were_not_updated(namespace: Namespace) -> None:
    daemons = workload("DaemonSet", "back", IDLE)
    namespace.create(daemons)
    _wait_for_pod_on_every_node(namespace)
    before = {pod["metadata"]["uid"] for pod in namespace.pods()}
    _update_template(namespace, daemons, "bad", image="localhost/not-there:404", imagePullPolicy="Never")
    broken_uids = eventually(
        lambda: {pod["metadata"]["uid"] for pod in namespace.pods()} - before, what="the first bad daemon"
    )
    surviving = {pod["metadata"]["uid"] for pod in namespace.pods()} & before
    assert surviving, "one at a time is replaced, and a bad one stops the rollout"
    namespace.kubectl("rollout", "undo", "daemonset/back")
    eventually(
        lambda: not {pod["metadata"]["uid"] for pod in namespace.pods()} & broken_uids,
        what="the bad daemon gone",
    )
    _wait_for_pod_on_every_node(namespace)
    assert surviving <= {pod["metadata"]["uid"] for pod in namespace.pods()}


@pytest.mark.conformance("[sig-apps] ControllerRevision should manage the lifecycle of a ControllerRevision")
def test_daemonset_controller_revisions_can_be_updated_and_deleted(namespace: Namespace) -> None:
    daemons = workload("DaemonSet", "revised", IDLE)
    namespace.create(daemons)
    collection = namespace.path("apps/v1", "controllerrevisions")

    def revisions(count: int, **query: str) -> list[Object]:
        return eventually(
            lambda: namespace.api.get(collection, **query)["items"],
            lambda actual: len(actual) == count,
            what=f"{count} revisions",
        )

    first = revisions(1, labelSelector="app=revised")[0]
    url = f"{collection}/{first['metadata']['name']}"
    patched = namespace.api.patch(url, {"metadata": {"labels": {"step": "patched"}}})
    assert (patched["metadata"]["labels"]["step"], patched["revision"]) == ("patched", 1)

    # A sync would merge the two equal revisions below, so wait until the controller has nothing left to do.
    nodes = _wait_for_pod_on_every_node(namespace)
    eventually(
        lambda: namespace.refresh(daemons)["status"].get("numberAvailable") == len(nodes),
        what="the DaemonSet's final status",
    )
    second = {
        "apiVersion": "apps/v1",
        "kind": "ControllerRevision",
        "metadata": {
            "name": "by-hand",
            "labels": first["metadata"]["labels"],
            "ownerReferences": first["metadata"]["ownerReferences"],
        },
        "data": first["data"],
        "revision": 2,
    }
    namespace.create(second)
    revisions(2, labelSelector="app=revised")
    namespace.api.delete(url)
    namespace.wait_for_deletion(url)

    def relabel(obj: Object) -> None:
        obj["metadata"]["labels"]["step"] = "updated"

    changed = namespace.api.update_with_retry(namespace.path_of(second), relabel)
    assert changed["metadata"]["labels"]["step"] == "updated"
    _update_template(namespace, daemons, "3")
    latest = max(revisions(2, labelSelector="app=revised"), key=lambda revision: revision["revision"])
    assert latest["revision"] == 3
    namespace.api.delete(collection, labelSelector="step=updated")
    assert names(revisions(1, labelSelector="app=revised")) == [latest["metadata"]["name"]]
