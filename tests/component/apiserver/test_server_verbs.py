"""API verbs on the real server: the status codes, formats and messages that clients rely on."""

import gzip
import json
import re

import pytest

from tests.component.apiserver.running_server import Client, RunningServer, pod

TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json"
PARTIAL_LIST = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io"


@pytest.fixture
def admin(apiserver: RunningServer) -> Client:
    return apiserver.admin


def config_map(name: str, **data: str) -> dict[str, object]:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}


def config_maps_path(namespace: str) -> str:
    return f"/api/v1/namespaces/{namespace}/configmaps"


def test_config_map_can_be_created_read_replaced_and_deleted(admin: Client, namespace: str) -> None:
    created = admin.post(config_maps_path(namespace), config_map("a", key="1"))
    assert created.status == 201
    metadata = created.json["metadata"]
    assert metadata["uid"] and metadata["resourceVersion"] and metadata["creationTimestamp"]
    path = f"{config_maps_path(namespace)}/a"
    assert admin.get(path).json == created.json
    replaced = admin.request("PUT", path, {**created.json, "data": {"key": "2"}})
    assert replaced.status == 200 and replaced.json["data"] == {"key": "2"}
    stale = admin.request("PUT", path, {**created.json, "data": {"key": "3"}})
    assert stale.status == 409 and stale.json["reason"] == "Conflict"
    deleted = admin.request("DELETE", path)
    assert deleted.json["status"] == "Success"
    assert deleted.json["details"] == {"name": "a", "kind": "configmaps", "uid": metadata["uid"]}
    assert admin.get(path).json["message"] == 'configmaps "a" not found'


def test_json_merge_and_strategic_patches_are_applied(admin: Client, namespace: str) -> None:
    admin.post(f"/api/v1/namespaces/{namespace}/pods", pod("p", labels={"a": "1"}))
    path = f"/api/v1/namespaces/{namespace}/pods/p"
    merged = admin.merge_patch(path, {"metadata": {"labels": {"b": "2"}}})
    assert merged.json["metadata"]["labels"] == {"a": "1", "b": "2"}
    operations = [{"op": "remove", "path": "/metadata/labels/a"}]
    patched = admin.request("PATCH", path, operations, {"Content-Type": "application/json-patch+json"})
    assert patched.json["metadata"]["labels"] == {"b": "2"}
    image = {"spec": {"containers": [{"name": "c", "image": "example.com/app:2"}]}}
    strategic = admin.request(
        "PATCH", path, image, {"Content-Type": "application/strategic-merge-patch+json"}
    )
    assert strategic.json["spec"]["containers"][0]["image"] == "example.com/app:2"
    assert strategic.json["spec"]["containers"][0]["terminationMessagePath"] == "/dev/termination-log"
    rejected = admin.request("PATCH", path, {}, {"Content-Type": "application/apply-patch+yaml"})
    assert rejected.status == 422
    assert "fieldManager: Required value: is required for apply patch" in rejected.json["message"]
    rejected = admin.request("PATCH", path, {}, {"Content-Type": "application/apply-patch+cbor"})
    assert rejected.status == 415
    assert rejected.json["message"] == "415: Unsupported Media Type"


def test_unknown_fields_warn_or_fail_per_field_validation(admin: Client, namespace: str) -> None:
    body = {**config_map("w"), "extra": 1}
    warned = admin.post(config_maps_path(namespace), body)
    assert warned.status == 201
    assert warned.headers["Warning"] == '299 - "unknown field \\"extra\\""'
    strict = admin.post(config_maps_path(namespace) + "?fieldValidation=Strict", body)
    assert strict.status == 400
    expected = 'ConfigMap in version "v1" cannot be handled as a ConfigMap: strict decoding error: '
    assert strict.json["message"] == expected + 'unknown field "extra"'


def test_dry_run_create_stores_nothing(admin: Client, namespace: str) -> None:
    response = admin.post(config_maps_path(namespace) + "?dryRun=All", config_map("dry"))
    assert response.status == 201 and response.json["metadata"]["uid"]
    assert admin.get(f"{config_maps_path(namespace)}/dry").status == 404


def test_list_supports_pagination_and_selectors(admin: Client, namespace: str) -> None:
    for number in range(5):
        labels = {"odd": str(number % 2)}
        body = {**config_map(f"m{number}"), "metadata": {"name": f"m{number}", "labels": labels}}
        admin.post(config_maps_path(namespace), body)
    first = admin.get(config_maps_path(namespace) + "?limit=2").json
    assert [item["metadata"]["name"] for item in first["items"]] == ["m0", "m1"]
    assert first["metadata"]["remainingItemCount"] == 3
    second_page = admin.get(
        f"{config_maps_path(namespace)}?limit=10&continue={first['metadata']['continue']}"
    ).json
    assert [item["metadata"]["name"] for item in second_page["items"]] == ["m2", "m3", "m4"]
    by_label = admin.get(config_maps_path(namespace) + "?labelSelector=odd%3D1").json
    assert [item["metadata"]["name"] for item in by_label["items"]] == ["m1", "m3"]
    by_name = admin.get(config_maps_path(namespace) + "?fieldSelector=metadata.name%3Dm2").json
    assert [item["metadata"]["name"] for item in by_name["items"]] == ["m2"]
    invalid = admin.get(config_maps_path(namespace) + "?fieldSelector=spec.x%3D1")
    assert invalid.status == 400


def test_delete_collection_honors_label_selector(admin: Client, namespace: str) -> None:
    for name in ("a", "b", "c"):
        body = {**config_map(name), "metadata": {"name": name, "labels": {"doomed": str(name != "c")}}}
        admin.post(config_maps_path(namespace), body)
    response = admin.request("DELETE", config_maps_path(namespace) + "?labelSelector=doomed%3DTrue")
    assert response.json["kind"] == "ConfigMapList" and len(response.json["items"]) == 2
    remaining = admin.get(config_maps_path(namespace)).json["items"]
    assert [item["metadata"]["name"] for item in remaining] == ["c"]


def test_response_format_follows_accept_header(admin: Client, namespace: str) -> None:
    admin.post(config_maps_path(namespace), config_map("t", key="1"))
    table = admin.get(f"{config_maps_path(namespace)}/t", Accept=TABLE).json
    assert table["kind"] == "Table"
    assert [column["name"] for column in table["columnDefinitions"]] == ["Name", "Data", "Age"]
    assert table["rows"][0]["cells"][:2] == ["t", 1]
    partial = admin.get(config_maps_path(namespace), Accept=PARTIAL_LIST).json
    assert partial["kind"] == "PartialObjectMetadataList" and "data" not in partial["items"][0]
    yaml = admin.get(f"{config_maps_path(namespace)}/t", Accept="application/yaml")
    assert yaml.headers["Content-Type"] == "application/yaml" and b"kind: ConfigMap" in yaml.body
    accept = "application/vnd.kubernetes.protobuf,application/json"
    assert admin.get(f"{config_maps_path(namespace)}/t", Accept=accept).body.startswith(b"k8s\x00")
    assert admin.get(f"{config_maps_path(namespace)}/t", Accept="text/html").status == 406
    assert b'\n  "kind"' in admin.get(f"{config_maps_path(namespace)}/t?pretty=true").body


def test_large_response_is_gzipped_when_client_accepts_it(admin: Client, namespace: str) -> None:
    for number in range(3):
        admin.post(config_maps_path(namespace), config_map(f"large-{number}", blob="x" * 400_000))
    uncompressed = admin.get(config_maps_path(namespace))
    packed = admin.get(config_maps_path(namespace), **{"Accept-Encoding": "gzip"})
    assert packed.headers["Content-Encoding"] == "gzip" and len(packed.body) < len(uncompressed.body) / 10
    assert json.loads(gzip.decompress(packed.body))["items"] == uncompressed.json["items"]


@pytest.mark.parametrize(
    ("method", "path", "status", "message"),
    [
        ("GET", "/api/v1/unknown", 404, "the server could not find the requested resource"),
        ("GET", "/api/v2/pods", 404, "the server could not find the requested resource"),
        ("GET", "/apis/apps/v9/deployments", 404, "the server could not find the requested resource"),
        ("GET", "/api/v1/namespaces/n/pods/p/x", 404, "the server could not find the requested resource"),
        ("GET", "/apis/none.example.com/v1/things", 404, "404 page not found"),
        ("GET", "/debug/nothing", 404, "404 page not found"),
        (
            "POST",
            "/api/v1/configmaps",
            405,
            "the server does not allow this method on the requested resource",
        ),
        (
            "POST",
            "/api/v1/namespaces/n/configmaps/c",
            405,
            "the server does not allow this method on the requested resource",
        ),
        (
            "PUT",
            "/api/v1/namespaces/n/configmaps",
            405,
            "the server does not allow this method on the requested resource",
        ),
        ("GET", "/api/v1/namespaces/none/pods/x", 404, 'pods "x" not found'),
        ("GET", "/api/v1/pods?limit=x", 400, 'strconv.ParseInt: parsing "x": invalid syntax'),
    ],
)
def test_invalid_requests_get_upstream_status_and_message(
    admin: Client, method: str, path: str, status: int, message: str
) -> None:
    response = admin.request(method, path, {} if method == "POST" else None)
    assert response.status == status
    text = response.body.decode()
    assert (json.loads(text)["message"] if text.startswith("{") else text.strip()) == message


def test_object_name_in_body_must_match_request_path(admin: Client, namespace: str) -> None:
    admin.post(config_maps_path(namespace), config_map("one"))
    response = admin.request("PUT", f"{config_maps_path(namespace)}/one", config_map("two"))
    assert response.status == 400
    assert response.json["message"] == (
        "the name of the object (two) does not match the name on the URL (one)"
    )
    wrong_namespace = {**config_map("x"), "metadata": {"name": "x", "namespace": "elsewhere"}}
    response = admin.post(config_maps_path(namespace), wrong_namespace)
    assert response.json["message"] == (
        "the namespace of the provided object does not match the namespace sent on the request"
    )


def test_oversized_body_returns_413(admin: Client, namespace: str) -> None:
    response = admin.post(config_maps_path(namespace), config_map("big", blob="x" * (3 << 20)))
    assert response.status == 413 and response.json["reason"] == "RequestEntityTooLarge"


def test_unauthorized_callers_get_401_or_403_with_reason(apiserver: RunningServer, namespace: str) -> None:
    alice = apiserver.user("alice", "devs")
    response = alice.get(f"/api/v1/namespaces/{namespace}/pods")
    assert response.status == 403
    assert response.json["message"] == (
        'pods is forbidden: User "alice" cannot list resource "pods" in API group "" '
        f'in the namespace "{namespace}"'
    )
    nodes = alice.get("/api/v1/nodes/x")
    assert nodes.json["message"] == (
        'nodes "x" is forbidden: User "alice" cannot get resource "nodes" in API group "" '
        "at the cluster scope"
    )
    assert alice.get("/metrics").json["message"] == 'forbidden: User "alice" cannot get path "/metrics"'
    assert apiserver.anonymous.get("/healthz").status == 200
    assert apiserver.anonymous.get("/api/v1/pods").status == 403
    assert apiserver.token("nonsense").get("/api/v1/pods").json["reason"] == "Unauthorized"


def test_impersonation_is_allowed_to_admins_only(apiserver: RunningServer, namespace: str) -> None:
    as_bob = {"Impersonate-User": "bob", "Impersonate-Group": "devs"}
    path = f"/api/v1/namespaces/{namespace}/pods"
    response = apiserver.admin.get(path, **as_bob)
    assert response.status == 403 and 'User "bob" cannot list' in response.json["message"]
    response = apiserver.user("alice").get(path, **as_bob)
    # Constrained impersonation is tried first, and its refusal is the one that is told.
    assert response.json["message"] == (
        'pods is forbidden: User "alice" cannot impersonate-on:user-info:list resource "pods" '
        f'in API group "" in the namespace "{namespace}"'
    )


def test_responses_have_audit_id_and_requests_are_counted_in_metrics(admin: Client) -> None:
    response = admin.get("/version")
    assert re.fullmatch(r"[0-9a-f-]{36}", response.headers["Audit-Id"])
    assert response.json["gitVersion"].startswith("v1.37.3+kubeforge.")
    with_audit_id = admin.get("/version", **{"Audit-ID": "mine"})
    assert with_audit_id.headers["Audit-Id"] == "mine"
    metrics = admin.get("/metrics").body.decode()
    assert 'apiserver_request_total{code="200",component="apiserver",dry_run=""' in metrics
    assert "apiserver_request_duration_seconds_bucket" in metrics
    assert 'apiserver_current_inflight_requests{request_kind="mutating"} 0.0' in metrics


def test_readyz_lists_checks_and_supports_exclude(admin: Client) -> None:
    verbose = admin.get("/readyz?verbose").body.decode()
    assert "[+]etcd ok\n" in verbose and verbose.endswith("readyz check passed\n")
    assert "[+]etcd excluded: ok" in admin.get("/livez?verbose&exclude=etcd").body.decode()
    assert admin.get("/readyz/ping").body == b"ok"
    assert admin.get("/readyz/none").status == 404


def test_403_reaches_client_that_is_still_sending_body(apiserver: RunningServer, namespace: str) -> None:
    response = apiserver.user("alice").post(
        config_maps_path(namespace), config_map("x", blob="x" * (8 << 20))
    )
    assert response.status == 403


def test_delete_collection_streams_large_list_of_deleted_objects(
    apiserver: RunningServer, namespace: str
) -> None:
    admin, path = apiserver.admin, f"/api/v1/namespaces/{namespace}/configmaps"
    for number in range(120):
        body = {"metadata": {"name": f"c{number:03}", "labels": {"large": ""}}, "data": {"k": "x" * 6000}}
        assert admin.post(path, body).status == 201
    response = admin.request("DELETE", f"{path}?labelSelector=large")
    assert (response.status, response.headers["Transfer-Encoding"]) == (200, "chunked")
    assert response.json["kind"] == "ConfigMapList"
    assert [item["metadata"]["name"] for item in response.json["items"]] == [f"c{n:03}" for n in range(120)]
    assert admin.get(f"{path}?labelSelector=large").json["items"] == []
