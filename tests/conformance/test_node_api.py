"""sig-node kinds whose tests only cover API operations.

Source: test/e2e/common/node/{lease,podtemplates,runtimeclass,configmap,secrets}.go, test/e2e/dra/dra.go,
test/e2e/node/node_lifecycle.go.
"""

from typing import Any

import pytest

from tests.conformance.api import Api, ApiError, api_path
from tests.conformance.conftest import Namespace, unique_name
from tests.conformance.lifecycle import assert_discoverable, check_api_operations
from tests.e2e.cluster import Object, idle_pod

conformance = pytest.mark.conformance


def _make_object(api_version: str, kind: str, **fields: Any) -> Object:
    return {"apiVersion": api_version, "kind": kind, **fields}


@conformance("[sig-node] Lease lease API should be available")
def test_lease_api_supports_crud(shared: Namespace) -> None:
    spec = {
        "holderIdentity": "holder",
        "leaseDurationSeconds": 30,
        "acquireTime": "2026-01-02T03:04:05.000006Z",
        "renewTime": "2026-01-02T03:04:06.000000Z",
        "leaseTransitions": 0,
    }
    group = "coordination.k8s.io/v1"
    assert_discoverable(shared.api, group, "leases")
    body = _make_object(group, "Lease", metadata={"name": unique_name("lease")}, spec=spec)
    created = shared.make(group, "leases", body)
    assert created["spec"] == spec
    url = shared.path(group, "leases", created["metadata"]["name"])
    changed = {**spec, "holderIdentity": "other", "leaseTransitions": 1}
    assert shared.api.replace(url, {**created, "spec": changed})["spec"] == changed
    patched = shared.api.patch(url, {"spec": {"leaseDurationSeconds": 60}}, kind="strategic")
    assert patched["spec"] == {**changed, "leaseDurationSeconds": 60} == shared.api.get(url)["spec"]
    check_api_operations(shared.api, shared.path(group, "leases"), _make_object(group, "Lease", spec=spec))


@conformance(
    "[sig-node] PodTemplates should run the lifecycle of PodTemplates",
    "[sig-node] PodTemplates should replace a pod template",
    "[sig-node] PodTemplates should delete a collection of pod templates",
)
def test_pod_template_api_supports_crud(shared: Namespace) -> None:
    template = {"metadata": {"labels": {"app": "x"}}, "spec": idle_pod("x")["spec"]}
    all_namespaces_path = "/api/v1/podtemplates"
    body = _make_object("v1", "PodTemplate", template=template)
    check_api_operations(shared.api, shared.path("v1", "podtemplates"), body, everywhere=all_namespaces_path)


@conformance(
    "[sig-node] ConfigMap should run through a ConfigMap lifecycle",
    "[sig-node] ConfigMap should update ConfigMap successfully",
    "[sig-node] Secrets should patch a secret",
)
@pytest.mark.parametrize(("kind", "resource"), [("ConfigMap", "configmaps"), ("Secret", "secrets")])
def test_configmap_and_secret_apis_support_crud(shared: Namespace, kind: str, resource: str) -> None:
    body = _make_object("v1", kind, data={"key": "dmFsdWU="})
    check_api_operations(shared.api, shared.path("v1", resource), body, everywhere=f"/api/v1/{resource}")
    name = unique_name("data")
    shared.make("v1", resource, {**body, "metadata": {"name": name}})
    url = shared.path("v1", resource, name)
    shared.api.patch(url, {"data": {"key": "b3RoZXI=", "more": "bW9yZQ=="}})
    assert shared.api.get(url)["data"] == {"key": "b3RoZXI=", "more": "bW9yZQ=="}
    shared.api.update_with_retry(url, lambda obj: obj["data"].pop("more"))
    assert shared.api.get(url)["data"] == {"key": "b3RoZXI="}


@conformance(
    "[sig-node] ConfigMap should fail to create ConfigMap with empty key",
    "[sig-node] Secrets should fail to create secret due to empty secret key",
)
@pytest.mark.parametrize(("kind", "resource"), [("ConfigMap", "configmaps"), ("Secret", "secrets")])
def test_configmap_or_secret_with_empty_key_is_rejected(shared: Namespace, kind: str, resource: str) -> None:
    body = _make_object("v1", kind, metadata={"name": unique_name("empty")}, data={"": "dmFsdWU="})
    with pytest.raises(ApiError) as raised:
        shared.make("v1", resource, body)
    assert (raised.value.status, raised.value.reason) == (422, "Invalid")


@conformance("[sig-node] RuntimeClass should support RuntimeClasses API operations")
def test_runtime_class_api_supports_crud(api: Api) -> None:
    assert_discoverable(api, "node.k8s.io/v1", "runtimeclasses")
    body = _make_object("node.k8s.io/v1", "RuntimeClass", handler="some-handler")
    check_api_operations(api, api_path("node.k8s.io/v1", "runtimeclasses"), body)


@conformance("[sig-node] Node Lifecycle should run through the lifecycle of a node")
def test_node_api_supports_crud(api: Api) -> None:
    # Not schedulable and not ready: no pod of another test may land there.
    ready = {"type": "Ready", "status": "True", "reason": "KubeletReady"}
    body = _make_object("v1", "Node", spec={"unschedulable": True})
    check_api_operations(api, api_path("v1", "nodes"), body, status={"conditions": [ready]})


_DEVICE = {"name": "device-0"}
_REQUEST = {"name": "request", "exactly": {"deviceClassName": "example.com"}}


@conformance(
    "[sig-node] [DRA] CRUD Tests resource.k8s.io/v1 DeviceClass",
    "[sig-node] [DRA] CRUD Tests resource.k8s.io/v1 DeviceTaintRule",
    "[sig-node] [DRA] CRUD Tests resource.k8s.io/v1 ResourceClaim",
    "[sig-node] [DRA] CRUD Tests resource.k8s.io/v1 ResourceClaimTemplate",
    "[sig-node] [DRA] CRUD Tests resource.k8s.io/v1 ResourceSlice",
)
@pytest.mark.parametrize(
    ("kind", "resource", "spec", "namespaced"),
    [
        ("DeviceClass", "deviceclasses", {}, False),
        (
            "DeviceTaintRule",
            "devicetaintrules",
            {
                "deviceSelector": {"driver": "none.example.com"},
                "taint": {"key": "example.com/t", "effect": "None"},
            },
            False,
        ),
        ("ResourceClaim", "resourceclaims", {"devices": {"requests": [_REQUEST]}}, True),
        (
            "ResourceClaimTemplate",
            "resourceclaimtemplates",
            {"spec": {"devices": {"requests": [_REQUEST]}}},
            True,
        ),
        (
            "ResourceSlice",
            "resourceslices",
            {
                "driver": "none.example.com",
                "pool": {"name": "pool", "resourceSliceCount": 1},
                "allNodes": True,
                "devices": [_DEVICE],
            },
            False,
        ),
    ],
)
def test_dra_resource_apis_support_crud(
    shared: Namespace, kind: str, resource: str, spec: Object, namespaced: bool
) -> None:
    group = "resource.k8s.io/v1"
    assert_discoverable(shared.api, group, resource)
    url = shared.path(group, resource) if namespaced else api_path(group, resource)
    check_api_operations(shared.api, url, _make_object(group, kind, spec=spec))
