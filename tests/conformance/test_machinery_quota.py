"""ResourceQuotas. Source: test/e2e/apimachinery/resource_quota.go."""

from typing import Any

import pytest

from tests.conformance.api import ApiError, Object
from tests.conformance.conftest import Namespace, NewNamespace
from tests.conformance.workloads import IDLE, replication_controller
from tests.e2e.cluster import container, eventually, idle_pod, names, pod, service, workload

DONGLE = "example.com/dongle"
HARD = {
    "pods": "5",
    "services": "3",
    "services.nodeports": "1",
    "replicationcontrollers": "10",
    "count/replicasets.apps": "5",
    "resourcequotas": "1",
    "configmaps": "10",
    "secrets": "10",
    "cpu": "1",
    "memory": "500Mi",
    "ephemeral-storage": "50Gi",
    f"requests.{DONGLE}": "3",
}


def _quota(name: str = "quota", hard: Object | None = None, **spec: Any) -> Object:
    return {
        "apiVersion": "v1",
        "kind": "ResourceQuota",
        "metadata": {"name": name},
        "spec": {"hard": hard or HARD, **spec},
    }


def _wait_for_quota_used(namespace: Namespace, quota: Object, **expected: str) -> None:
    expected_value = {name.replace("__", "."): value for name, value in expected.items()}
    eventually(
        lambda: namespace.refresh(quota).get("status", {}).get("used", {}),
        lambda used: expected_value.items() <= used.items(),
        what=f"{expected_value} used",
    )


def _pod_requesting(name: str, requests: Object, **spec: Any) -> Object:
    """A pod that is never scheduled. Its requests only count against the quota."""
    limits = {key: value for key, value in requests.items() if key == DONGLE}
    resources = {"requests": requests, "limits": limits}
    gate = [{"name": "example.com/never"}]
    return pod(name, container("sleep", "1", resources=resources), schedulingGates=gate, **spec)


def _assert_forbidden(namespace: Namespace, body: Object) -> None:
    with pytest.raises(ApiError, match="exceeded quota") as error:
        namespace.create(body)
    assert error.value.status == 403


@pytest.mark.conformance(
    "[sig-api-machinery] ResourceQuota should create a ResourceQuota and ensure its status is promptly "
    "calculated."
)
def test_resource_quota_usage_counts_the_quota_itself(namespace: Namespace) -> None:
    quota = _quota()
    namespace.create(quota)
    _wait_for_quota_used(namespace, quota, resourcequotas="1", pods="0")
    assert namespace.refresh(quota)["status"]["hard"] == HARD


def _quota_lifecycle_case(subject: str, body: Object, quota_resource: str) -> Any:
    test = f"[sig-api-machinery] ResourceQuota should create a ResourceQuota and capture the life of a {subject}."
    return pytest.param(
        body, quota_resource, id=subject.replace(" ", "-"), marks=pytest.mark.conformance(test)
    )


@pytest.mark.parametrize(
    ("body", "counted"),
    [
        _quota_lifecycle_case(
            "configMap", {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}}, "configmaps"
        ),
        _quota_lifecycle_case(
            "secret", {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a"}}, "secrets"
        ),
        _quota_lifecycle_case(
            "replica set", workload("ReplicaSet", "a", IDLE, replicas=0), "count/replicasets.apps"
        ),
        _quota_lifecycle_case(
            "replication controller", replication_controller("a", replicas=0), "replicationcontrollers"
        ),
    ],
)
def test_resource_quota_counts_object_until_it_is_deleted(
    namespace: Namespace, body: Object, counted: str
) -> None:
    quota = _quota()
    namespace.create(quota)
    _wait_for_quota_used(namespace, quota, resourcequotas="1")
    before = int(namespace.refresh(quota)["status"]["used"][counted])
    namespace.create(body)
    _wait_for_quota_used(namespace, quota, **{counted: str(before + 1)})
    namespace.api.delete(namespace.path_of(body))
    _wait_for_quota_used(namespace, quota, **{counted: str(before)})


@pytest.mark.conformance(
    "[sig-api-machinery] ResourceQuota should create a ResourceQuota and capture the life of a service."
)
def test_resource_quota_counts_services_and_node_ports(namespace: Namespace) -> None:
    quota = _quota()
    namespace.create(quota)
    _wait_for_quota_used(namespace, quota, resourcequotas="1")
    cluster_ip_service, port = service("plain"), service("port", type="NodePort")
    namespace.create(cluster_ip_service)
    namespace.create(port)
    _assert_forbidden(namespace, service("balanced", type="LoadBalancer"))
    _wait_for_quota_used(namespace, quota, services="2", services__nodeports="1")
    for body in (cluster_ip_service, port):
        namespace.api.delete(namespace.path_of(body))
    _wait_for_quota_used(namespace, quota, services="0", services__nodeports="0")


@pytest.mark.conformance(
    "[sig-api-machinery] ResourceQuota should create a ResourceQuota and capture the life of a pod."
)
def test_resource_quota_counts_pod_requests(namespace: Namespace) -> None:
    quota = _quota()
    namespace.create(quota)
    _wait_for_quota_used(namespace, quota, resourcequotas="1")
    requests = {"cpu": "500m", "memory": "252Mi", "ephemeral-storage": "30Gi", DONGLE: "2"}
    within_quota = _pod_requesting("fits", requests)
    namespace.create(within_quota)
    used = {"pods": "1", "cpu": "500m", "memory": "252Mi", "ephemeral-storage": "30Gi"}
    _wait_for_quota_used(namespace, quota, **used, **{f"requests.{DONGLE}": "2"})
    _assert_forbidden(
        namespace, _pod_requesting("cpu", {"cpu": "600m", "memory": "100Mi", "ephemeral-storage": "1Gi"})
    )
    _assert_forbidden(
        namespace, _pod_requesting("dongle", {**requests, "memory": "100Mi", "ephemeral-storage": "1Gi"})
    )
    smaller = {"name": "main", "resources": {"requests": {"cpu": "100m"}}}
    with pytest.raises(ApiError) as unchangeable:
        namespace.api.patch(namespace.path_of(within_quota), {"spec": {"containers": [smaller]}}, "strategic")
    assert unchangeable.value.status == 422
    _wait_for_quota_used(namespace, quota, **used)
    namespace.api.delete(namespace.path_of(within_quota), gracePeriodSeconds=0)
    _wait_for_quota_used(namespace, quota, pods="0", cpu="0", memory="0")


SCOPES = [
    pytest.param(
        ("BestEffort", "NotBestEffort"),
        idle_pod("first"),
        _pod_requesting("second", {"cpu": "100m"}),
        marks=pytest.mark.conformance(
            "[sig-api-machinery] ResourceQuota should verify ResourceQuota with best effort scope."
        ),
        id="effort",
    ),
    pytest.param(
        ("Terminating", "NotTerminating"),
        _pod_requesting("first", {"cpu": "100m"}, activeDeadlineSeconds=3600),
        _pod_requesting("second", {"cpu": "100m"}),
        marks=pytest.mark.conformance(
            "[sig-api-machinery] ResourceQuota should verify ResourceQuota with terminating scopes."
        ),
        id="deadline",
    ),
]


@pytest.mark.parametrize(("scopes", "first", "second"), SCOPES)
def test_resource_quota_scope_counts_only_matching_pods(
    namespace: Namespace, scopes: tuple[str, str], first: Object, second: Object
) -> None:
    quotas = [_quota(scope.lower(), {"pods": "5"}, scopes=[scope]) for scope in scopes]
    for quota in quotas:
        namespace.create(quota)
        _wait_for_quota_used(namespace, quota, pods="0")
    for body, matching_quota, other_quota in ((first, *quotas), (second, *quotas[::-1])):
        namespace.create(body)
        _wait_for_quota_used(namespace, matching_quota, pods="1")
        assert namespace.refresh(other_quota)["status"]["used"] == {"pods": "0"}
        namespace.api.delete(namespace.path_of(body), gracePeriodSeconds=0)
        _wait_for_quota_used(namespace, matching_quota, pods="0")


@pytest.mark.conformance(
    "[sig-api-machinery] ResourceQuota should be able to update and delete ResourceQuota."
)
@pytest.mark.conformance("[sig-api-machinery] ResourceQuota should manage the lifecycle of a ResourceQuota")
def test_resource_quota_is_updated_listed_and_deleted(new_namespace: NewNamespace) -> None:
    namespace = new_namespace()
    quota = _quota(hard={"cpu": "1", "memory": "500Mi"})
    quota["metadata"]["labels"] = {"of": namespace.name}
    namespace.create(quota)

    def edit(obj: Object) -> None:
        obj["spec"]["hard"] = {"cpu": "2", "memory": "1Gi"}

    assert namespace.api.update_with_retry(namespace.path_of(quota), edit)["spec"]["hard"] == {
        "cpu": "2",
        "memory": "1Gi",
    }
    patched = namespace.api.patch(namespace.path_of(quota), {"spec": {"hard": {"memory": "750Mi"}}})
    assert patched["spec"]["hard"] == {"cpu": "2", "memory": "750Mi"}
    selector = f"of={namespace.name}"
    assert names(namespace.api.get("/api/v1/resourcequotas", labelSelector=selector)["items"]) == ["quota"]
    namespace.api.delete(namespace.path("v1", "resourcequotas"), labelSelector=selector)
    namespace.wait_for_deletion(namespace.path_of(quota))


@pytest.mark.conformance("[sig-api-machinery] ResourceQuota should apply changes to a resourcequota status")
def test_overwritten_resource_quota_status_is_reconciled_from_spec(namespace: Namespace) -> None:
    quota = _quota(hard={"cpu": "500m", "memory": "500Mi"})
    namespace.create(quota)
    status = namespace.path_of(quota, "status")

    def wait_for_hard_limits(hard: Object) -> None:
        eventually(
            lambda: namespace.api.get(status)["status"].get("hard"),
            lambda actual: actual == hard,
            what=f"{hard} in the status",
        )

    wait_for_hard_limits({"cpu": "500m", "memory": "500Mi"})

    def edit(obj: Object) -> None:
        obj["status"]["hard"] = {"cpu": "1", "memory": "1Gi"}

    for tampered in (
        namespace.api.update_with_retry(status, edit),
        namespace.api.patch(status, {"status": {"hard": {"cpu": "1", "memory": "1Gi"}}}),
    ):
        assert tampered["status"]["hard"] == {"cpu": "1", "memory": "1Gi"}
        assert tampered["spec"]["hard"] == {"cpu": "500m", "memory": "500Mi"}
    wait_for_hard_limits({"cpu": "500m", "memory": "500Mi"})
    namespace.api.patch(namespace.path_of(quota), {"spec": {"hard": {"cpu": "2"}}})
    wait_for_hard_limits({"cpu": "2", "memory": "500Mi"})
