"""Server-side apply of custom resources: lists by schema, several versions, status and scale."""

import json
from typing import Any

import pytest

from tests.component.apiserver.apiextensions import crds
from tests.component.apiserver.running_server import Answer, Client, RunningServer

ENTRY = {
    "type": "object",
    "properties": {
        "port": {"type": "integer"},
        "protocol": {"type": "string", "default": "TCP"},
        "label": {"type": "string"},
    },
    "required": ["port"],
}
SCHEMA = {
    "type": "object",
    "properties": {
        "spec": {
            "type": "object",
            "properties": {
                "replicas": {"type": "integer"},
                "tags": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"},
                "ports": {
                    "type": "array",
                    "items": ENTRY,
                    "x-kubernetes-list-type": "map",
                    "x-kubernetes-list-map-keys": ["port", "protocol"],
                },
                "selector": {
                    "type": "object",
                    "additionalProperties": {"type": "string"},
                    "x-kubernetes-map-type": "atomic",
                },
                "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": True},
            },
        },
        "status": {"type": "object", "properties": {"replicas": {"type": "integer"}}},
    },
}


def crd_version(name: str, *, storage: bool) -> dict[str, Any]:
    return {
        "name": name,
        "served": True,
        "storage": storage,
        "schema": {"openAPIV3Schema": SCHEMA},
        "subresources": {
            "status": {},
            "scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"},
        },
    }


@pytest.fixture
def admin(apiserver: RunningServer) -> Client:
    return apiserver.admin


@pytest.fixture
def group(admin: Client) -> str:
    crd_object = crds.crd(crd_version("v1", storage=True), crd_version("v1beta1", storage=False))
    crds.create(admin, crd_object)
    return str(crd_object["spec"]["group"])


def crontab(name: str, api_version: str, **spec: Any) -> dict[str, Any]:
    return {"apiVersion": api_version, "kind": "CronTab", "metadata": {"name": name}, "spec": spec}


def apply(client: Client, path: str, body: Any, manager: str = "applier", query: str = "") -> Answer:
    media = {"Content-Type": "application/apply-patch+yaml"}
    return client.request("PATCH", f"{path}?fieldManager={manager}{query}", json.dumps(body).encode(), media)


def fields_by_manager(obj: dict[str, Any]) -> dict[tuple[str, str], Any]:
    entries = obj["metadata"].get("managedFields", ())
    return {(entry["manager"], entry.get("subresource", "")): entry["fieldsV1"] for entry in entries}


def test_apply_merges_custom_resource_lists_by_crd_schema(admin: Client, namespace: str, group: str) -> None:
    path = f"/apis/{group}/v1/namespaces/{namespace}/crontabs/c"
    first = crontab(
        "c",
        f"{group}/v1",
        tags=["a", "b"],
        ports=[{"port": 80, "label": "x"}],
        selector={"k": "v"},
        free={"a": {"b": 1}},
    )
    created = apply(admin, path, first)
    assert created.status == 201, created.body
    second = crontab("c", f"{group}/v1", tags=["c"], ports=[{"port": 80, "protocol": "UDP"}])
    merged = apply(admin, path, second, "other").json
    assert sorted(merged["spec"]["tags"]) == ["a", "b", "c"]
    assert [(port["port"], port["protocol"]) for port in merged["spec"]["ports"]] == [
        (80, "TCP"),
        (80, "UDP"),
    ]
    assert fields_by_manager(merged) == {
        ("applier", ""): {
            "f:spec": {
                "f:free": {"f:a": {".": {}, "f:b": {}}},
                "f:ports": {'k:{"port":80,"protocol":"TCP"}': {".": {}, "f:label": {}, "f:port": {}}},
                "f:selector": {},
                "f:tags": {'v:"a"': {}, 'v:"b"': {}},
            }
        },
        ("other", ""): {
            "f:spec": {
                "f:ports": {'k:{"port":80,"protocol":"UDP"}': {".": {}, "f:port": {}, "f:protocol": {}}},
                "f:tags": {'v:"c"': {}},
            }
        },
    }
    conflicting = crontab("c", f"{group}/v1", selector={"k": "w"})
    rejected = apply(admin, path, conflicting, "third")
    assert rejected.json["message"] == 'Apply failed with 1 conflict: conflict with "applier": .spec.selector'
    reduced = crontab("c", f"{group}/v1", tags=["a"])
    remaining = apply(admin, path, reduced).json["spec"]
    assert remaining == {"tags": ["a", "c"], "ports": [{"port": 80, "protocol": "UDP"}]}
    unknown = apply(admin, path, crontab("c", f"{group}/v1", unknown=1))
    assert (unknown.status, ".spec.unknown: field not declared in schema" in unknown.json["message"]) == (
        500,
        True,
    )


def test_custom_resource_field_ownership_spans_api_versions(
    admin: Client, namespace: str, group: str
) -> None:
    base = f"/namespaces/{namespace}/crontabs/c"
    apply(
        admin,
        f"/apis/{group}/v1beta1{base}",
        crontab("c", f"{group}/v1beta1", replicas=1, tags=["a"]),
        "beta",
    )
    rejected = apply(admin, f"/apis/{group}/v1{base}", crontab("c", f"{group}/v1", replicas=2), "stable")
    assert rejected.json["message"] == 'Apply failed with 1 conflict: conflict with "beta": .spec.replicas'
    patched = admin.merge_patch(
        f"/apis/{group}/v1{base}?fieldManager=patcher", {"spec": {"replicas": 3}}
    ).json
    assert fields_by_manager(patched) == {
        ("beta", ""): {"f:spec": {"f:tags": {'v:"a"': {}}}},
        ("patcher", ""): {"f:spec": {"f:replicas": {}}},
    }
    versions = {entry["manager"]: entry["apiVersion"] for entry in patched["metadata"]["managedFields"]}
    assert versions == {"beta": f"{group}/v1beta1", "patcher": f"{group}/v1"}
    # The configuration no longer states the tag, in the other version: it goes all the same.
    pruned = apply(admin, f"/apis/{group}/v1{base}", crontab("c", f"{group}/v1", replicas=3), "beta").json
    assert "tags" not in pruned["spec"]


def test_custom_resource_status_and_scale_have_separate_managers(
    admin: Client, namespace: str, group: str
) -> None:
    path = f"/apis/{group}/v1/namespaces/{namespace}/crontabs/c"
    apply(admin, path, crontab("c", f"{group}/v1", replicas=1))
    status = {
        "apiVersion": f"{group}/v1",
        "kind": "CronTab",
        "metadata": {"name": "c"},
        "spec": {"replicas": 5},
        "status": {"replicas": 1},
    }
    applied = apply(admin, f"{path}/status", status, "controller")
    assert applied.status == 200, applied.body
    assert fields_by_manager(applied.json)["controller", "status"] == {"f:status": {"f:replicas": {}}}
    scaled = admin.merge_patch(f"{path}/scale?fieldManager=hpa", {"spec": {"replicas": 4}})
    assert scaled.status == 200, scaled.body
    stored = admin.get(path).json
    assert stored["spec"]["replicas"] == 4
    assert fields_by_manager(stored)["hpa", "scale"] == {"f:spec": {"f:replicas": {}}}
    rejected = apply(admin, path, crontab("c", f"{group}/v1", replicas=1))
    owner = 'conflict with "hpa" with subresource "scale" using'
    assert rejected.json["message"] == f"Apply failed with 1 conflict: {owner} {group}/v1: .spec.replicas"


def test_empty_apply_releases_fields_but_keeps_custom_resource(
    admin: Client, namespace: str, group: str
) -> None:
    path = f"/apis/{group}/v1/namespaces/{namespace}/crontabs/c"
    body = crontab("c", f"{group}/v1", replicas=1)
    body["metadata"] |= {"labels": {"a": "b"}, "creationTimestamp": "2020-01-01T00:00:00Z"}
    assert apply(admin, path, body).status == 201
    empty = {"apiVersion": f"{group}/v1", "kind": "CronTab", "metadata": {"name": "c"}}
    remaining = apply(admin, path, empty)
    assert remaining.status == 200, remaining.body
    assert "spec" not in remaining.json and "labels" not in remaining.json["metadata"]
    missing = admin.get(f"{path}/nonsense")
    assert (missing.status, missing.json["message"]) == (404, f'crontabs.{group} "c" not found')
