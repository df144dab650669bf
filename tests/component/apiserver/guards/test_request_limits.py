"""Limits on requests, and objects that an earlier release stored beyond them, against a real server."""

import gzip
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from control_plane.api import limits, nesting, protobuf
from control_plane.apiserver.storage import sqlite
from tests.component.apiserver.running_server import Launcher, RunningServer, pod

PATCHES = {
    "merge-patch+json": b'{"data":{"k":"a\\ud800"}}',
    "strategic-merge-patch+json": b'{"data":{"k":"a\\ud800"}}',
    "json-patch+json": b'[{"op":"add","path":"/data","value":{"k":"a\\ud800"}}]',
    "apply-patch+yaml": b'{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"m"},'
    b'"data":{"k":"a\\ud800"}}',
}
JSON = {"Content-Type": "application/json"}


def nested_object(depth: int, key: str = "f:a") -> Any:
    return json.loads(f'{{"{key}":' * depth + "{}" + "}" * depth)


def deep_pod(depth: int) -> dict[str, Any]:
    entry = {"manager": "m", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1"}
    body = {"kind": "Pod", "apiVersion": "v1", **pod("deep")}
    body["metadata"] |= {
        "namespace": "default",
        "managedFields": [{**entry, "fieldsV1": nested_object(depth)}],
    }
    return body


@pytest.fixture(autouse=True)
def recursion() -> Iterator[None]:
    """This client parses the deep objects too."""
    before = sys.getrecursionlimit()
    nesting.increase_recursion_limit()
    yield
    sys.setrecursionlimit(before)


async def test_pod_stored_beyond_depth_limit_stays_usable(
    apiserver: RunningServer, namespace: str, launch: Launcher, tmp_path: Path
) -> None:
    stored = apiserver.admin.post(f"/api/v1/namespaces/{namespace}/pods?dryRun=All", pod("deep")).json
    stored["metadata"] |= deep_pod(973)["metadata"]
    backend = sqlite.SQLiteBackend(str(tmp_path / "old.sqlite"))
    await backend.start()
    await backend.create("/registry/pods/default/deep", json.dumps(stored, separators=(",", ":")).encode())
    await backend.close()
    admin = launch(datastore=f"sqlite:///{tmp_path}/old.sqlite").admin
    pods, path = "/api/v1/namespaces/default/pods", "/api/v1/namespaces/default/pods/deep"
    table = "application/json;as=Table;v=v1;g=meta.k8s.io"
    for accept in (
        "application/json",
        "application/json;pretty=1",
        "application/yaml",
        protobuf.MEDIA_TYPE,
        table,
    ):
        for url in ("/api/v1/pods", path):
            response = admin.get(url, Accept=accept)
            assert (response.status, response.body.count(b"f:a")) == (200, 973), accept
    assert admin.get(f"{pods}?watch=1&timeoutSeconds=1", Accept=protobuf.MEDIA_TYPE).body.count(b"f:a") == 973
    for media in ("application/json", "application/yaml", protobuf.MEDIA_TYPE):
        current = admin.get(path).json
        current["metadata"]["labels"] = {"length": str(len(media))}
        body = protobuf.encode(current) if "protobuf" in media else json.dumps(current).encode()
        response = admin.request("PUT", path, body, {"Content-Type": media})
        assert response.status == 200, response.body[:300]
    assert admin.merge_patch(path, {"metadata": {"labels": {"a": "b"}}}).status == 200
    deeper = {"metadata": {"managedFields": deep_pod(974)["metadata"]["managedFields"]}}
    assert admin.merge_patch(path, deeper).status == 400
    assert admin.request("DELETE", path).status == 200
    assert admin.get(path).status == 404


def test_new_object_over_depth_limit_is_rejected(apiserver: RunningServer, namespace: str) -> None:
    body = deep_pod(973)
    body["metadata"]["namespace"] = namespace
    response = apiserver.admin.post(f"/api/v1/namespaces/{namespace}/pods", body)
    assert (response.status, "exceeded max depth" in response.json["message"]) == (400, True)


def test_repeated_patches_cannot_exceed_max_nesting_depth(apiserver: RunningServer, namespace: str) -> None:
    admin, maps = apiserver.admin, f"/api/v1/namespaces/{namespace}/configmaps"
    metadata = {"name": "m", "managedFields": deep_pod(200)["metadata"]["managedFields"]}
    assert admin.post(maps, {"metadata": metadata}).status == 201
    fields = "/metadata/managedFields/0/fieldsV1"
    for operation in ({"op": "add", "value": nested_object(200)}, {"op": "copy", "from": fields}):
        patch = json.dumps([{**operation, "path": fields + "/f:a" * 100}]).encode()
        response = admin.request("PATCH", f"{maps}/m", patch, {"Content-Type": "application/json-patch+json"})
        assert (response.status, "exceeded max depth" in response.json["message"]) == (400, True)


@pytest.mark.parametrize("media", PATCHES)
def test_lone_unicode_surrogate_is_replaced(apiserver: RunningServer, namespace: str, media: str) -> None:
    admin, maps = apiserver.admin, f"/api/v1/namespaces/{namespace}/configmaps"
    created = admin.request("POST", maps, b'{"metadata":{"name":"m","annotations":{"a":"\\udfff"}}}', JSON)
    assert created.json["metadata"]["annotations"] == {"a": "\ufffd"}
    headers = {"Content-Type": f"application/{media}"}
    assert admin.request("PATCH", f"{maps}/m?fieldManager=m", PATCHES[media], headers).json["data"] == {
        "k": "a\ufffd"
    }


def test_large_objects_are_written_and_listed_in_every_encoding(
    apiserver: RunningServer, namespace: str
) -> None:
    admin, maps = apiserver.admin, f"/api/v1/namespaces/{namespace}/configmaps"
    for index, size in enumerate((1_000_000, 10, 300_000)):
        assert admin.post(maps, {"metadata": {"name": f"m{index}"}, "data": {"k": "v" * size}}).status == 201
    assert admin.merge_patch(f"{maps}/m0", {"data": {"more": "v"}}).status == 200
    uncompressed = admin.get(maps)
    items = uncompressed.json["items"]
    assert [len(item["data"]["k"]) for item in items] == [1_000_000, 10, 300_000]
    assert uncompressed.headers["Transfer-Encoding"] == "chunked"
    as_yaml = admin.get(maps, Accept="application/yaml")
    assert as_yaml.headers["Transfer-Encoding"] == "chunked"
    assert yaml.load(as_yaml.body, Loader=yaml.CSafeLoader)["items"] == items
    assert admin.get(f"{maps}?pretty=true").json["items"] == items
    assert json.loads(gzip.decompress(admin.get(maps, **{"Accept-Encoding": "gzip"}).body))["items"] == items
    assert protobuf.decode_stored(admin.get(maps, Accept=protobuf.MEDIA_TYPE).body)["items"] == items
    for start in ("", f"&resourceVersion={int(items[1]['metadata']['resourceVersion']) - 1}"):
        with admin.open("GET", f"{maps}?watch=1{start}") as events:
            names = {json.loads(events.readline())["object"]["metadata"]["name"] for _ in range(3)}
        assert names == {"m0", "m1", "m2"}


def test_validation_error_causes_are_capped_for_many_invalid_items(
    apiserver: RunningServer, namespace: str
) -> None:
    body = {"metadata": {"name": "p"}, "spec": {"containers": [{}] * 3000}}
    response = apiserver.admin.post(f"/api/v1/namespaces/{namespace}/pods", body)
    assert (response.status, len(response.json["details"]["causes"])) == (422, limits.REPORTED_ERRORS)


def test_long_selectors_work_up_to_the_url_limit(apiserver: RunningServer) -> None:
    def get(terms: int) -> Any:
        selector = ",".join(f"k{index}!=v" for index in range(terms))
        return apiserver.admin.get(
            f"/api/v1/namespaces?labelSelector={selector},kubernetes.io/metadata.name=default"
        )

    assert [item["metadata"]["name"] for item in get(10_000).json["items"]] == ["default"]
    assert get(40_000).status == 414


def test_event_loop_stall_metric_is_exported(apiserver: RunningServer) -> None:
    assert b"kubeforge_event_loop_stall_seconds_count" in apiserver.admin.get("/metrics").body


def test_access_review_with_too_many_groups_returns_422(apiserver: RunningServer) -> None:
    def review(count: int) -> int:
        spec = {"groups": [f"g{index}" for index in range(count)], "resourceAttributes": {"verb": "get"}}
        return apiserver.admin.post(
            "/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": spec}
        ).status

    assert (review(limits.REVIEW_GROUPS), review(limits.REVIEW_GROUPS + 1)) == (201, 422)
