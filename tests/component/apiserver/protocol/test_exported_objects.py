"""Creating and applying exported or tool-written objects gives the same responses as upstream."""

import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.component.apiserver.running_server import Answer, Client, RunningServer

YAML = {"Content-Type": "application/yaml"}
META = {"apiVersion": "v1", "kind": "ConfigMap"}


def apply(client: Client, path: str, body: Any, manager: str = "one") -> Answer:
    text = body if isinstance(body, str) else json.dumps(body)
    media = {"Content-Type": "application/apply-patch+yaml"}
    return client.request("PATCH", f"{path}?fieldManager={manager}&force=true", text.encode(), media)


@pytest.fixture
def maps(namespace: str) -> str:
    return f"/api/v1/namespaces/{namespace}/configmaps"


def test_server_side_apply_removes_omitted_fields_and_keeps_object(
    apiserver: RunningServer, maps: str
) -> None:
    admin, item = apiserver.admin, f"{maps}/s"
    metadata = {"name": "s", "labels": {"a": "b"}, "annotations": {"c": "d"}}
    assert apply(admin, item, {**META, "metadata": metadata, "data": {"x": "y"}}).status == 201
    emptied = apply(admin, item, {**META, "metadata": {"name": "s"}})
    assert emptied.status == 200, emptied.body
    assert emptied.json.keys() == {"apiVersion", "kind", "metadata"}
    assert emptied.json["metadata"].keys() == {
        "name",
        "namespace",
        "uid",
        "resourceVersion",
        "creationTimestamp",
    }


def test_apply_ignores_resource_version_and_timestamp_of_new_object(
    apiserver: RunningServer, maps: str
) -> None:
    metadata = {"name": "s", "resourceVersion": "4711", "creationTimestamp": "2020-01-01T00:00:00Z"}
    created = apply(apiserver.admin, f"{maps}/s", {**META, "metadata": metadata, "data": {"a": "b"}})
    assert created.status == 201, created.body
    assert created.json["metadata"]["creationTimestamp"] > "2020-01-01T00:00:00Z"
    del metadata["resourceVersion"]
    reapplied = apply(apiserver.admin, f"{maps}/s", {**META, "metadata": metadata, "data": {"a": "c"}})
    assert reapplied.status == 200, reapplied.body
    assert reapplied.json["metadata"]["creationTimestamp"] == created.json["metadata"]["creationTimestamp"]


def test_apply_with_stale_resource_version_conflicts(apiserver: RunningServer, maps: str) -> None:
    apiserver.admin.post(maps, {"metadata": {"name": "s"}})
    body = {**META, "metadata": {"name": "s", "resourceVersion": "1"}, "data": {"a": "b"}}
    assert apply(apiserver.admin, f"{maps}/s", body).status == 409


def test_null_annotation_value_becomes_empty_string(apiserver: RunningServer, maps: str) -> None:
    admin, item = apiserver.admin, f"{maps}/s"
    last = {"kubectl.kubernetes.io/last-applied-configuration": "{}"}
    admin.post(maps, {"metadata": {"name": "s", "annotations": last}})
    applied = apply(
        admin, item, "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: s, annotations: {sum: }}", "kubectl"
    )
    assert applied.status == 200, applied.body
    annotations = applied.json["metadata"]["annotations"]
    assert annotations["sum"] == ""
    assert annotations.keys() == {"sum", *last}


def test_fields_are_serialized_in_upstream_order(apiserver: RunningServer, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/services/s"
    ports = [{"port": 8080, "name": "b", "protocol": "TCP"}, {"port": 90, "name": "a", "protocol": "TCP"}]
    body = {
        "kind": "Service",
        "apiVersion": "v1",
        "spec": {"selector": {"z": "1", "a": "1"}, "ports": ports},
        "metadata": {"name": "s", "labels": {"a": "b"}},
    }
    (entry,) = apply(apiserver.admin, path, body).json["metadata"]["managedFields"]
    assert json.dumps(entry["fieldsV1"], separators=(",", ":")) == json.dumps(
        {
            "f:metadata": {"f:labels": {"f:a": {}}},
            "f:spec": {
                "f:ports": {
                    f'k:{{"port":{port},"protocol":"TCP"}}': {
                        ".": {},
                        "f:name": {},
                        "f:port": {},
                        "f:protocol": {},
                    }
                    for port in (90, 8080)
                },
                "f:selector": {},
            },
        },
        separators=(",", ":"),
    )


def test_yaml_time_of_day_stays_a_string(apiserver: RunningServer, maps: str) -> None:
    body = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: shop}\ndata: {open: 12:30:00}\n"
    assert apply(apiserver.admin, f"{maps}/shop", body).json["data"] == {"open": "12:30:00"}


def test_dry_run_create_accepts_resource_version(apiserver: RunningServer, maps: str) -> None:
    """The storage layer checks the resourceVersion after validation, and a dry run never reaches it."""
    admin = apiserver.admin
    body: dict[str, Any] = {"metadata": {"name": "s", "resourceVersion": "4711"}}
    assert admin.post(f"{maps}?dryRun=All", body).status == 201
    rejected = admin.post(maps, body)
    assert (rejected.status, rejected.json["message"]) == (
        500,
        "resourceVersion should not be set on objects to be created",
    )
    invalid = admin.post(maps, {"metadata": {"name": "S", "resourceVersion": "4711"}})
    assert invalid.status == 422


@pytest.mark.parametrize("way", ["create", "apply", "update"])
def test_metadata_namespace_is_dropped_from_cluster_scoped_object(
    apiserver: RunningServer, namespace: str, way: str
) -> None:
    admin, roles = apiserver.admin, "/apis/rbac.authorization.k8s.io/v1/clusterroles"
    name = f"reader-{namespace}-{way}"
    body = {
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRole",
        "metadata": {"name": name, "namespace": "kube-system"},
        "rules": [],
    }
    if way == "update":
        admin.post(roles, {**body, "metadata": {"name": name}})
        response = admin.request("PUT", f"{roles}/{name}", body)
    else:
        response = admin.post(roles, body) if way == "create" else apply(admin, f"{roles}/{name}", body)
    assert response.status in (200, 201), response.body
    assert "namespace" not in response.json["metadata"]


def test_large_yaml_body_does_not_block_other_requests(apiserver: RunningServer, maps: str) -> None:
    lines = "".join(f"  k{number}: v\n" for number in range(45_000))
    body = f"apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: long}}\ndata:\n{lines}"
    admin = apiserver.admin
    with ThreadPoolExecutor(1) as pool:
        slow_apply = pool.submit(apply, admin, f"{maps}/long", body)
        response_count = 0
        while not slow_apply.done():
            assert admin.get("/version").status == 200
            response_count += 1
        assert slow_apply.result().status == 201
    assert response_count > 3
    created = admin.request("POST", f"{maps}?dryRun=All", body.replace("long", "more").encode(), YAML)
    assert created.status == 201 and len(created.json["data"]) == 45_000
