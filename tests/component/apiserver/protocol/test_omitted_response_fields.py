"""Omitted and empty fields in responses, which clients tell apart, match upstream's responses."""

from typing import Any

import pytest

from tests.component.apiserver.running_server import RunningServer, pod

TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"
METADATA = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io"
AGGREGATED = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"


def make_crd(plural: str, kind: str) -> dict[str, Any]:
    schema = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    subresources = {
        "status": {},
        "scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"},
    }
    version = {"name": "v1", "served": True, "storage": True, "subresources": subresources}
    return {
        "metadata": {"name": f"{plural}.forms.example.org"},
        "spec": {
            "group": "forms.example.org",
            "scope": "Cluster",
            "names": {"plural": plural, "kind": kind},
            "versions": [{**version, "schema": {"openAPIV3Schema": schema}}],
        },
    }


def test_list_items_of_builtin_resources_omit_kind(apiserver: RunningServer, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    for name in ("a", "b"):
        apiserver.admin.post(path, {"metadata": {"name": name}, "data": {"of": name}})
    listing = apiserver.admin.get(path).json
    assert (listing["kind"], listing["apiVersion"]) == ("ConfigMapList", "v1")
    assert [{*item} for item in listing["items"]] == [{"metadata", "data"}] * 2
    assert [item["data"] for item in listing["items"]] == [{"of": "a"}, {"of": "b"}]
    assert apiserver.admin.get(f"{path}/a").json["kind"] == "ConfigMap"


def test_list_items_of_custom_resources_include_kind(apiserver: RunningServer) -> None:
    admin, path = apiserver.admin, "/apis/forms.example.org/v1/forms"
    crds_path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    assert admin.post(crds_path, make_crd("forms", "Form")).json["status"]["conditions"] == []
    apiserver.kubectl("wait", "--for=condition=Established", "crd/forms.forms.example.org")
    obj = {"apiVersion": "forms.example.org/v1", "kind": "Form", "metadata": {"name": "f"}}
    assert admin.post(path, obj).status == 201
    listing = admin.get(path).json
    assert [(item["apiVersion"], item["kind"]) for item in listing["items"]] == [
        ("forms.example.org/v1", "Form")
    ]
    assert listing["metadata"]["continue"] == ""


@pytest.mark.parametrize(
    ("resource", "form", "field", "expected"),
    [
        ("secrets", METADATA, "items", None),
        ("secrets", "application/json", "items", []),
        ("secrets", TABLE, "rows", []),
        ("limitranges", TABLE, "rows", None),
    ],
)
def test_empty_list_field_is_null_where_upstream_returns_null(
    apiserver: RunningServer, namespace: str, resource: str, form: str, field: str, expected: Any
) -> None:
    assert (
        apiserver.admin.get(f"/api/v1/namespaces/{namespace}/{resource}", Accept=form).json[field] == expected
    )


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/", 200),
        ("/apis", 200),
        ("/apis/apps", 200),
        ("/openapi/v3", 200),
        ("/flagz", 200),
        ("/api", 405),
        ("/api/v1", 405),
        ("/apis/apps/v1", 405),
        ("/version", 405),
        ("/api/v2", 404),
        ("/apis/apps/v9", 404),
        ("/apis/none.example.org", 404),
    ],
)
def test_post_to_discovery_paths_returns_upstream_status_codes(
    apiserver: RunningServer, path: str, status: int
) -> None:
    assert apiserver.admin.post(path, {}).status == status


def test_unsupported_media_type_errors_have_empty_details(apiserver: RunningServer, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    routed = apiserver.admin.get(path, Accept="text/html")
    assert (routed.status, routed.json["details"]) == (406, {})
    negotiated = apiserver.admin.get(path, Accept="application/json;as=Nonsense;v=v1;g=meta.k8s.io")
    assert (negotiated.status, "details" in negotiated.json) == (406, False)
    patched = apiserver.admin.request("PATCH", f"{path}/a", {}, {"Content-Type": "application/json"})
    assert (patched.status, patched.json["details"]) == (415, {})


def test_log_of_unscheduled_pod_returns_204(apiserver: RunningServer, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/pods"
    apiserver.admin.post(path, pod("p"))
    response = apiserver.admin.get(f"{path}/p/log")
    assert (response.status, response.body, response.headers["Content-Type"]) == (204, b"", None)


def test_aggregated_discovery_sets_response_kind_group_only_if_different(apiserver: RunningServer) -> None:
    response = apiserver.admin.get("/apis", Accept=AGGREGATED)
    assert response.headers.get_all("Cache-Control") == ["public"]
    groups = response.json["items"]
    apps = next(group for group in groups if group["metadata"] == {"name": "apps"})
    deployments = next(item for item in apps["versions"][0]["resources"] if item["resource"] == "deployments")
    assert deployments["responseKind"] == {"group": "", "version": "", "kind": "Deployment"}
    kinds = {item["subresource"]: item["responseKind"] for item in deployments["subresources"]}
    assert kinds == {
        "scale": {"group": "autoscaling", "version": "v1", "kind": "Scale"},
        "status": {"group": "", "version": "", "kind": "Deployment"},
    }
