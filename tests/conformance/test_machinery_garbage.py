"""The garbage collector and namespaces.

Source: test/e2e/apimachinery/{garbage_collector,namespace}.go.
"""

from typing import Any

import pytest

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace
from tests.conformance.workloads import IDLE, replication_controller
from tests.e2e.cluster import eventually, idle_pod, names, service, workload


def _owner_names(obj: Object) -> list[str]:
    return [owner["name"] for owner in obj["metadata"].get("ownerReferences", [])]


def _owner_reference(obj: Object) -> Object:
    """An owner reference to a created object."""
    fields = {"apiVersion": obj["apiVersion"], "kind": obj["kind"]}
    return {**fields, "name": obj["metadata"]["name"], "uid": obj["metadata"]["uid"]}


def _owner_case(body: Object, dependent_resource: str, policy: str, test: str) -> Any:
    conformance_mark = pytest.mark.conformance(f"[sig-api-machinery] Garbage collector should {test}")
    return pytest.param(
        body, dependent_resource, policy, marks=conformance_mark, id=f"{body['kind']}-{policy}"
    )


@pytest.mark.parametrize(
    ("owner", "below", "policy"),
    [
        _owner_case(
            replication_controller("owner", replicas=2),
            "/api/v1 pods",
            "Background",
            "delete pods created by rc when not orphaning",
        ),
        _owner_case(
            replication_controller("owner", replicas=2),
            "/api/v1 pods",
            "Orphan",
            "orphan pods created by rc if delete options say so",
        ),
        _owner_case(
            workload("Deployment", "owner", IDLE, replicas=2),
            "/apis/apps/v1 replicasets",
            "Background",
            "delete RS created by deployment when not orphaning",
        ),
        _owner_case(
            workload("Deployment", "owner", IDLE, replicas=2),
            "/apis/apps/v1 replicasets",
            "Orphan",
            "orphan RS created by deployment when deleteOptions.PropagationPolicy is Orphan",
        ),
    ],
)
def test_garbage_collector_deletes_or_orphans_dependents_by_propagation_policy(
    namespace: Namespace, owner: Object, below: str, policy: str
) -> None:
    collection = f"/namespaces/{namespace.name}/".join(below.split())
    namespace.create(owner)

    def dependents() -> list[Object]:
        items: list[Object] = namespace.api.get(collection)["items"]
        return items

    eventually(lambda: len(namespace.pods()) == 2, what="2 pods")
    before = names(dependents())
    namespace.api.delete(namespace.path_of(owner), {"propagationPolicy": policy})
    namespace.wait_for_deletion(namespace.path_of(owner))
    if policy == "Orphan":
        assert names(dependents()) == before
        assert all(not _owner_names(obj) for obj in dependents())
    else:
        eventually(lambda: dependents() == [] and namespace.pods() == [], what="all dependents gone")


@pytest.mark.conformance(
    "[sig-api-machinery] Garbage collector should keep the rc around until all its pods are deleted if the "
    "deleteOptions says so"
)
def test_foreground_deletion_keeps_owner_until_dependents_are_deleted(namespace: Namespace) -> None:
    owner = replication_controller("owner", replicas=2)
    owner["spec"]["template"]["metadata"]["finalizers"] = ["example.com/hold"]
    namespace.create(owner)
    eventually(lambda: len(namespace.pods()) == 2, what="2 pods")
    deleted = namespace.api.delete(namespace.path_of(owner), {"propagationPolicy": "Foreground"})
    assert deleted["metadata"]["finalizers"] == ["foregroundDeletion"]

    def are_all_terminating() -> bool:
        return all("deletionTimestamp" in pod["metadata"] for pod in namespace.pods())

    eventually(are_all_terminating, what="the pods on their way")
    for name in names(namespace.pods()):
        assert "deletionTimestamp" in namespace.refresh(owner)["metadata"]
        namespace.api.patch(namespace.path("v1", "pods", name), {"metadata": {"finalizers": None}})
    namespace.wait_for_deletion(namespace.path_of(owner))
    assert namespace.pods() == []


@pytest.mark.conformance(
    "[sig-api-machinery] Garbage collector should not delete dependents that have both valid owner and "
    "owner that's waiting for dependents to be deleted"
)
def test_garbage_collector_keeps_pod_with_remaining_owner(namespace: Namespace) -> None:
    first, second = replication_controller("first", replicas=4), replication_controller("second", replicas=0)
    namespace.create(first)
    second_owner = _owner_reference(namespace.create(second))
    pods = eventually(lambda: namespace.pods(), lambda actual: len(actual) == 4, what="4 pods")
    shared = sorted(names(pods))[:2]
    for name in shared:
        add = [{"op": "add", "path": "/metadata/ownerReferences/-", "value": second_owner}]
        namespace.api.patch(namespace.path("v1", "pods", name), add, "json")
    namespace.api.delete(namespace.path_of(first), {"propagationPolicy": "Foreground"})
    namespace.wait_for_deletion(namespace.path_of(first))
    remaining = eventually(lambda: namespace.pods(), lambda actual: len(actual) == 2, what="2 pods left")
    assert sorted(names(remaining)) == shared
    assert [(_owner_names(pod), "deletionTimestamp" in pod["metadata"]) for pod in remaining] == [
        (["second"], False)
    ] * 2


@pytest.mark.conformance("[sig-api-machinery] Garbage collector should not be blocked by dependency circle")
def test_garbage_collector_deletes_owner_reference_cycle(namespace: Namespace) -> None:
    pods = [namespace.create(idle_pod(f"pod-{n}")) for n in range(3)]
    for n, pod in enumerate(pods):
        patch = {
            "metadata": {
                "ownerReferences": [_owner_reference({**pods[n - 1], "apiVersion": "v1", "kind": "Pod"})]
            }
        }
        namespace.api.patch(namespace.path("v1", "pods", pod["metadata"]["name"]), patch)
    namespace.api.delete(namespace.path("v1", "pods", "pod-0"), {"propagationPolicy": "Foreground"})
    eventually(lambda: namespace.pods() == [], what="all three gone")


# -- namespaces


@pytest.mark.conformance(
    "[sig-api-machinery] Namespaces should ensure that all pods are removed when a namespace is deleted"
)
@pytest.mark.conformance(
    "[sig-api-machinery] Namespaces should ensure that all services are removed when a namespace is deleted"
)
def test_namespace_deletion_removes_pods_and_services(namespace: Namespace) -> None:
    """A new namespace with the same name starts empty."""
    namespace.run(idle_pod("running"))
    namespace.create(service("served"))
    url = f"/api/v1/namespaces/{namespace.name}"
    namespace.api.delete(url)
    namespace.wait_for_deletion(url)
    body = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace.name}}
    namespace.api.make(body)
    assert namespace.pods() == []
    assert namespace.api.get(namespace.path("v1", "services"))["items"] == []


@pytest.mark.conformance(
    "[sig-api-machinery] OrderedNamespaceDeletion namespace deletion should delete pod first"
)
def test_namespace_deletion_deletes_pods_first(namespace: Namespace) -> None:
    finalized_pod = idle_pod("held")
    finalized_pod["metadata"]["finalizers"] = ["example.com/hold"]
    namespace.run(finalized_pod)
    namespace.create({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kept"}})
    url = f"/api/v1/namespaces/{namespace.name}"
    namespace.api.delete(url)

    def remaining() -> bool:
        conditions = namespace.api.get(url)["status"].get("conditions", [])
        return any(c["type"] == "NamespaceFinalizersRemaining" and c["status"] == "True" for c in conditions)

    eventually(remaining, what="the namespace waits for a finalizer")
    assert "deletionTimestamp" in namespace.pod("held")["metadata"]
    assert (
        "deletionTimestamp" not in namespace.api.get(namespace.path("v1", "configmaps", "kept"))["metadata"]
    )
    namespace.api.patch(namespace.path("v1", "pods", "held"), {"metadata": {"finalizers": None}})
    namespace.wait_for_deletion(url)


@pytest.mark.conformance("[sig-api-machinery] Namespaces should patch a Namespace")
@pytest.mark.conformance("[sig-api-machinery] Namespaces should apply an update to a Namespace")
@pytest.mark.conformance("[sig-api-machinery] Namespaces should apply changes to a namespace status")
@pytest.mark.conformance("[sig-api-machinery] Namespaces should apply a finalizer to a Namespace")
def test_namespace_supports_patch_update_status_and_finalize(namespace: Namespace) -> None:
    api, url = namespace.api, f"/api/v1/namespaces/{namespace.name}"
    patched = api.patch(url, {"metadata": {"labels": {"patched": "yes"}}}, "strategic")
    assert patched["metadata"]["labels"]["patched"] == "yes"

    def label(obj: Object) -> None:
        obj["metadata"]["labels"]["updated"] = "yes"

    assert api.update_with_retry(url, label)["metadata"]["labels"]["updated"] == "yes"

    assert api.get(f"{url}/status")["status"]["phase"] == "Active"
    condition = {"type": "Patched", "status": "True", "reason": "E2E", "message": "by patch"}
    status = api.patch(f"{url}/status", {"status": {"conditions": [condition]}})["status"]
    assert [entry["type"] for entry in status["conditions"]] == ["Patched"]

    def add(obj: Object) -> None:
        obj["status"]["conditions"].append({**condition, "type": "Updated"})

    status = api.update_with_retry(f"{url}/status", add)["status"]
    assert [entry["type"] for entry in status["conditions"]] == ["Patched", "Updated"]

    current = api.get(url)
    current["spec"]["finalizers"].append("example.com/fake")
    current = api.replace(f"{url}/finalize", current)
    assert current["spec"]["finalizers"] == ["kubernetes", "example.com/fake"]
    current["spec"]["finalizers"].remove("example.com/fake")
    assert api.replace(f"{url}/finalize", current)["spec"]["finalizers"] == ["kubernetes"]
