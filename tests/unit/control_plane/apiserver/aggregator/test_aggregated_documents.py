"""The order of API groups, and merging the documents of several servers."""

import json
from typing import Any

from control_plane.apiserver.aggregator import discovery, openapi, priorities, transport
from control_plane.apiserver.aggregator.priorities import GroupVersionPriority
from control_plane.apiserver.request import UserInfo


def test_groups_and_versions_are_ordered_by_their_priorities() -> None:
    ordered = priorities.order_by_priority(
        [
            priorities.local_priority("apps", "v1"),
            priorities.local_priority("autoscaling", "v1"),
            priorities.local_priority("autoscaling", "v2"),
            priorities.local_priority("b.example.com", "v1"),
            priorities.local_priority("a.example.com", "v1beta1"),
            priorities.local_priority("a.example.com", "v1"),
            priorities.local_priority("apiregistration.k8s.io", "v1"),
            priorities.local_priority("flowcontrol.apiserver.k8s.io", "v1"),
            priorities.local_priority("resource.k8s.io", "v1"),
            GroupVersionPriority("first.example.com", "v1", 20000, 10),
            GroupVersionPriority("metrics.k8s.io", "v1beta1", 100, 100),
        ]
    )
    assert list(ordered) == [
        "apiregistration.k8s.io",
        "first.example.com",
        "apps",
        "autoscaling",
        "resource.k8s.io",
        "flowcontrol.apiserver.k8s.io",
        "a.example.com",
        "b.example.com",
        "metrics.k8s.io",
    ]
    assert ordered["autoscaling"] == ["v2", "v1"]
    assert ordered["a.example.com"] == ["v1", "v1beta1"]


def document(**extra: Any) -> bytes:
    return json.dumps(
        {"swagger": "2.0", "info": {"title": "t"}, "paths": {}, "definitions": {}} | extra
    ).encode()


def reference(name: str) -> dict[str, Any]:
    return {"schema": {"$ref": f"#/definitions/{name}"}}


def test_openapi_merge_takes_only_group_paths_and_referenced_schemas() -> None:
    local = document(paths={"/a": {}}, definitions={"Meta": {"type": "object", "description": "one"}})
    remote = document(
        paths={"/apis/g/v1/x": reference("X"), "/apis/other": reference("Y"), "/apis/g/v10/x": {}},
        definitions={
            "X": {"properties": {"meta": {"$ref": "#/definitions/Meta"}}},
            "Y": {"type": "string"},
            "Meta": {"type": "object", "description": "the same in other words"},
        },
    )
    merged = json.loads(openapi.merge_v2_documents(local, [("/apis/g/v1", remote)]))
    assert sorted(merged["paths"]) == ["/a", "/apis/g/v1/x"]
    assert sorted(merged["definitions"]) == ["Meta", "X"]
    assert merged["definitions"]["Meta"]["description"] == "one"


def test_openapi_merge_renames_conflicting_definition() -> None:
    local = document(definitions={"Meta": {"type": "object"}})
    remote = document(
        paths={"/apis/g/v1/x": reference("X")},
        definitions={"X": {"items": {"$ref": "#/definitions/Meta"}}, "Meta": {"type": "string"}},
    )
    merged = json.loads(openapi.merge_v2_documents(local, [("/apis/g/v1", remote)]))
    assert merged["definitions"]["Meta_v2"] == {"type": "string"}
    assert merged["definitions"]["X"] == {"items": {"$ref": "#/definitions/Meta_v2"}}


def test_a_plain_resource_list_becomes_aggregated_discovery() -> None:
    rows = [
        {"name": "pods", "namespaced": True, "kind": "PodMetrics", "verbs": ["get"], "shortNames": ["po"]},
        {"name": "pods/scale", "kind": "Scale", "group": "autoscaling", "version": "v1", "verbs": ["get"]},
    ]
    (resource,) = discovery.resources_from_resource_list({"resources": rows}, "m", "v1")
    assert resource["responseKind"] == {"group": "m", "version": "v1", "kind": "PodMetrics"}
    assert (resource["scope"], resource["shortNames"]) == ("Namespaced", ["po"])
    assert resource["subresources"] == [
        {
            "subresource": "scale",
            "responseKind": {"group": "autoscaling", "version": "v1", "kind": "Scale"},
            "verbs": ["get"],
        }
    ]


def test_user_identity_is_encoded_as_remote_headers() -> None:
    user = UserInfo("jane", uid="1", groups=("a", "b"), extra={"example.com/scope x": ("one", "two")})
    assert transport.identity_headers(user) == [
        ("X-Remote-User", "jane"),
        ("X-Remote-Uid", "1"),
        ("X-Remote-Group", "a"),
        ("X-Remote-Group", "b"),
        ("X-Remote-Extra-example.com%2Fscope%20x", "one"),
        ("X-Remote-Extra-example.com%2Fscope%20x", "two"),
    ]
