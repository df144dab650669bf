"""Managed fields and server-side apply, against a running API server (SQLite and etcd)."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.component.apiserver.running_server import Answer, Client, Launcher, RunningServer, pod
from tests.component.conftest import Etcd

APPLY = "application/apply-patch+yaml"
DEPLOYMENT = {
    "apiVersion": "apps/v1",
    "kind": "Deployment",
    "metadata": {"name": "web", "labels": {"app": "web"}},
    "spec": {
        "replicas": 2,
        "selector": {"matchLabels": {"app": "web"}},
        "template": {
            "metadata": {"labels": {"app": "web"}},
            "spec": {
                "containers": [
                    {"name": "web", "image": "web:1", "ports": [{"containerPort": 80}, {"containerPort": 81}]}
                ]
            },
        },
    },
}


def apply(
    client: Client, path: str, body: Any, manager: str = "applier", query: str = "", media: str = APPLY
) -> Answer:
    text = body if isinstance(body, str) else json.dumps(body)
    url = f"{path}?fieldManager={manager}{query}"
    return client.request("PATCH", url, text.encode(), {"Content-Type": media, "User-Agent": "tester/1.0"})


def config_map(name: str, data: dict[str, str], **metadata: Any) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, **metadata}, "data": data}


def owners(obj: dict[str, Any]) -> dict[tuple[str, str, str], Any]:
    return {
        (entry["manager"], entry["operation"], entry.get("subresource", "")): entry["fieldsV1"]
        for entry in obj["metadata"].get("managedFields", [])
    }


@pytest.fixture
def maps(namespace: str) -> str:
    return f"/api/v1/namespaces/{namespace}/configmaps"


@pytest.fixture
def deployments(namespace: str) -> str:
    return f"/apis/apps/v1/namespaces/{namespace}/deployments"


@pytest.fixture
def admin(apiserver: RunningServer) -> Client:
    return apiserver.admin


def test_a_created_object_says_who_set_what(admin: Client, maps: str) -> None:
    body = config_map("a", {"k": "v"}, labels={"x": "y"})
    created = admin.request("POST", maps, body, {"User-Agent": "tester/1.0 (linux)"}).json
    (entry,) = created["metadata"]["managedFields"]
    assert entry == {
        "manager": "tester",
        "operation": "Update",
        "apiVersion": "v1",
        "time": created["metadata"]["creationTimestamp"],
        "fieldsType": "FieldsV1",
        "fieldsV1": {
            "f:data": {".": {}, "f:k": {}},
            "f:metadata": {"f:labels": {".": {}, "f:x": {}}},
        },
    }


def test_an_apply_creates_changes_conflicts_and_forces(admin: Client, deployments: str) -> None:
    path = f"{deployments}/web"
    created = apply(admin, path, DEPLOYMENT)
    assert created.status == 201, created.body
    assert owners(created.json) == {
        ("applier", "Apply", ""): {
            "f:metadata": {"f:labels": {"f:app": {}}},
            "f:spec": {
                "f:replicas": {},
                "f:selector": {},
                "f:template": {
                    "f:metadata": {"f:labels": {"f:app": {}}},
                    "f:spec": {
                        "f:containers": {
                            'k:{"name":"web"}': {
                                ".": {},
                                "f:image": {},
                                "f:name": {},
                                "f:ports": {
                                    'k:{"containerPort":80,"protocol":"TCP"}': {
                                        ".": {},
                                        "f:containerPort": {},
                                    },
                                    'k:{"containerPort":81,"protocol":"TCP"}': {
                                        ".": {},
                                        "f:containerPort": {},
                                    },
                                },
                            }
                        }
                    },
                },
            },
        }
    }
    again = apply(admin, path, DEPLOYMENT)
    assert again.status == 200
    assert again.json == created.json

    scaled = admin.merge_patch(f"{path}?fieldManager=scaler", {"spec": {"replicas": 5}})
    assert owners(scaled.json)["scaler", "Update", ""] == {"f:spec": {"f:replicas": {}}}
    assert "f:replicas" not in owners(scaled.json)["applier", "Apply", ""]["f:spec"]
    refused = apply(admin, path, DEPLOYMENT)
    assert refused.status == 409
    assert refused.json["message"] == (
        'Apply failed with 1 conflict: conflict with "scaler" using apps/v1: .spec.replicas'
    )
    assert refused.json["details"]["causes"] == [
        {
            "reason": "FieldManagerConflict",
            "message": 'conflict with "scaler" using apps/v1',
            "field": ".spec.replicas",
        }
    ]
    forced = apply(admin, path, DEPLOYMENT, query="&force=true").json
    assert forced["spec"]["replicas"] == 2
    assert set(owners(forced)) == {("applier", "Apply", "")}


def test_fields_that_are_no_longer_stated_go_unless_others_have_them(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    apply(admin, path, config_map("m", {"mine": "1", "ours": "2", "kept": "3"}), "first")
    apply(admin, path, config_map("m", {"ours": "2"}), "second")
    after = apply(admin, path, config_map("m", {"kept": "3"}), "first").json
    assert after["data"] == {"ours": "2", "kept": "3"}
    assert owners(after) == {
        ("first", "Apply", ""): {"f:data": {"f:kept": {}}},
        ("second", "Apply", ""): {"f:data": {"f:ours": {}}},
    }
    assert apply(admin, path, config_map("m", {}), "second").json["data"] == {"kept": "3"}


def test_several_conflicts_are_told_by_manager(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    apply(admin, path, config_map("m", {"a": "1", "b": "2"}, labels={"x": "1"}), "one")
    apply(admin, path, config_map("m", {"c": "3"}), "two")
    body = config_map("m", {"a": "-", "b": "-", "c": "-"}, labels={"x": "2"})
    refused = apply(admin, path, body, "three").json
    assert refused["message"] == (
        'Apply failed with 4 conflicts: conflicts with "one":\n- .data.a\n- .data.b\n- .metadata.labels.x\n'
        'conflicts with "two":\n- .data.c'
    )
    assert (refused["reason"], len(refused["details"]["causes"])) == ("Conflict", 4)
    assert apply(admin, path, body, "three", "&force=true").status == 200


@pytest.mark.parametrize(
    ("body", "query", "status", "text"),
    [
        pytest.param({"apiVersion": "v1", "kind": "Secret"}, "", 400, ": /v1, Kind=Secret", id="kind"),
        pytest.param({}, "", 400, "invalid object type: /, Kind=", id="nothing"),
        pytest.param(config_map("other", {}), "", 400, "does not match the name on the URL (m)", id="name"),
        pytest.param(
            {**config_map("m", {}), "extra": 1},
            "",
            500,
            "failed to create typed patch object (/m; /v1, Kind=ConfigMap): .extra: field not declared in "
            "schema",
            id="unknown-field",
        ),
        pytest.param(
            config_map("m", {"a": 1}),  # type: ignore[dict-item]
            "",
            500,
            ".data.a: expected string, got &value.valueUnstructured{Value:1}",
            id="type",
        ),
        pytest.param(
            config_map("m", {}, managedFields=[]), "", 400, "metadata.managedFields must be nil", id="fields"
        ),
        pytest.param(
            config_map("m", {}, uid="x"),
            "",
            409,
            "uid mismatch: the provided object specified uid x",
            id="uid",
        ),
        pytest.param("[1]", "", 400, "error decoding patch: ", id="list"),
        pytest.param("a: [", "", 400, "error encoding patch: yaml: ", id="syntax"),
        pytest.param(config_map("m", {}), "&dryRun=Some", 422, "dryRun: Unsupported value", id="dry-run"),
        pytest.param(
            '{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"m"},"data":{"a":"1","a":"2"}}',
            "&fieldValidation=Strict",
            400,
            "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n"
            '  line 1: key "a" already set in map',
            id="duplicate",
        ),
    ],
)  # fmt: skip
def test_configurations_that_cannot_be_applied_are_refused(
    admin: Client, maps: str, body: Any, query: str, status: int, text: str
) -> None:
    refused = apply(admin, f"{maps}/m", body, query=query)
    assert (refused.status, text in refused.json["message"]) == (status, True), refused.body
    assert admin.get(f"{maps}/m").status == 404


def test_apply_needs_a_manager_and_a_media_type_that_is_spoken(admin: Client, maps: str) -> None:
    body = json.dumps(config_map("m", {})).encode()
    refused = admin.request("PATCH", f"{maps}/m", body, {"Content-Type": APPLY})
    assert refused.status == 422
    assert refused.json["message"] == (
        'PatchOptions.meta.k8s.io "" is invalid: fieldManager: Required value: is required for apply patch'
    )
    cbor = apply(admin, f"{maps}/m", "x", media="application/apply-patch+cbor")
    assert cbor.status == 415
    assert cbor.json["message"] == "415: Unsupported Media Type"


def test_yaml_is_applied_and_a_dry_run_changes_nothing(admin: Client, maps: str) -> None:
    text = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: m}\ndata:\n  a: 'yes'\n"
    tried = apply(admin, f"{maps}/m", text, query="&dryRun=All")
    assert (tried.status, tried.json["data"]) == (201, {"a": "yes"})
    assert admin.get(f"{maps}/m").status == 404
    assert apply(admin, f"{maps}/m", text).status == 201
    warned = apply(admin, f"{maps}/m", text + "  a: 'no'\n")
    assert (warned.status, warned.json["data"]) == (200, {"a": "no"})
    assert 'line 6: key \\"a\\" already set in map' in warned.headers["Warning"]


def test_a_patch_that_creates_needs_the_right_to_create(
    apiserver: RunningServer, admin: Client, namespace: str, maps: str
) -> None:
    rbac = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}"
    rules = [{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["patch", "get"]}]
    assert admin.post(f"{rbac}/roles", {"metadata": {"name": "r"}, "rules": rules}).status == 201
    binding = {
        "metadata": {"name": "r"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "r"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": f"u-{namespace}"}],
    }
    assert admin.post(f"{rbac}/rolebindings", binding).status == 201
    user = apiserver.user(f"u-{namespace}")
    refused = apply(user, f"{maps}/m", config_map("m", {}))
    assert refused.status == 403
    assert refused.json["message"].startswith('configmaps "m" is forbidden')
    apply(admin, f"{maps}/m", config_map("m", {}))
    assert apply(user, f"{maps}/m", config_map("m", {"a": "1"})).status == 200


def test_a_stale_resource_version_conflicts(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    version = apply(admin, path, config_map("m", {"a": "1"})).json["metadata"]["resourceVersion"]
    current = apply(admin, path, config_map("m", {"a": "2"}, resourceVersion=version))
    assert current.status == 200
    stale = apply(admin, path, config_map("m", {"a": "3"}, resourceVersion=version))
    assert (stale.status, "the object has been modified" in stale.json["message"]) == (409, True)
    patched = admin.merge_patch(path, {"metadata": {"resourceVersion": version}, "data": {"b": "1"}})
    assert patched.status == 409


def test_status_and_main_resource_own_only_what_they_write(admin: Client, deployments: str) -> None:
    path = f"{deployments}/web"
    apply(admin, path, DEPLOYMENT)
    status = {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "web"},
        "spec": {"replicas": 9},
        "status": {
            "replicas": 1,
            "conditions": [{"type": "Available", "status": "True", "reason": "r", "message": "m"}],
        },
    }
    applied = apply(admin, f"{path}/status", status, "controller")
    assert applied.status == 200, applied.body
    found = applied.json
    assert (found["spec"]["replicas"], found["status"]["replicas"]) == (2, 1)
    fields = owners(found)["controller", "Apply", "status"]
    assert fields["f:status"]["f:conditions"]['k:{"type":"Available"}']["f:status"] == {}
    assert "f:spec" not in fields
    patched = admin.merge_patch(
        f"{path}/status?fieldManager=other", {"spec": {"replicas": 7}, "status": {"replicas": 2}}
    ).json
    assert owners(patched)["other", "Update", "status"] == {"f:status": {"f:replicas": {}}}
    assert apply(admin, f"{deployments}/none/status", status | {"metadata": {"name": "none"}}).status == 404


def test_scale_takes_the_replicas_from_their_owner(admin: Client, deployments: str) -> None:
    path = f"{deployments}/web"
    apply(admin, path, DEPLOYMENT)
    scale = {
        "apiVersion": "autoscaling/v1",
        "kind": "Scale",
        "metadata": {"name": "web"},
        "spec": {"replicas": 4},
    }
    refused = apply(admin, f"{path}/scale", scale, "scaler")
    assert (refused.status, refused.json["message"]) == (
        409,
        'Apply failed with 1 conflict: conflict with "applier": .spec.replicas',
    )
    assert apply(admin, f"{path}/scale", scale, "scaler", "&force=true").json["spec"] == {"replicas": 4}
    found = admin.get(path).json
    assert found["spec"]["replicas"] == 4
    assert owners(found)["scaler", "Apply", "scale"] == {"f:spec": {"f:replicas": {}}}
    assert "f:replicas" not in owners(found)["applier", "Apply", ""]["f:spec"]
    admin.merge_patch(f"{path}/scale?fieldManager=hpa", {"spec": {"replicas": 6}})
    assert owners(admin.get(path).json)["hpa", "Update", "scale"] == {"f:spec": {"f:replicas": {}}}
    again = apply(admin, path, DEPLOYMENT)
    assert again.json["message"].endswith(
        'conflict with "hpa" with subresource "scale" using apps/v1: .spec.replicas'
    )


def test_ephemeral_containers_can_be_applied(admin: Client, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/pods"
    assert admin.post(f"{path}?fieldManager=maker", pod("p")).status == 201
    container = {"name": "debug", "image": "example.com/debug"}
    body = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "p", "labels": {"x": "y"}},
        "spec": {"ephemeralContainers": [container]},
    }
    applied = apply(admin, f"{path}/p/ephemeralcontainers", body, "debugger")
    assert applied.status == 200, applied.body
    assert applied.json["spec"]["ephemeralContainers"][0]["name"] == "debug"
    assert owners(applied.json)["debugger", "Apply", "ephemeralcontainers"] == {
        "f:spec": {"f:ephemeralContainers": {'k:{"name":"debug"}': {".": {}, "f:image": {}, "f:name": {}}}}
    }
    assert apply(admin, f"{path}/p/ephemeralcontainers", body, "debugger").json == applied.json
    assert apply(admin, f"{path}/p/binding", body, "debugger").status == 405


def test_clients_may_send_reset_or_spoil_managed_fields(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    created = admin.post(f"{maps}?fieldManager=maker", config_map("m", {"a": "1"})).json
    without = {**created, "metadata": {**created["metadata"]}}
    del without["metadata"]["managedFields"], without["metadata"]["resourceVersion"]
    kept = admin.request("PUT", f"{path}?fieldManager=other", without | {"data": {"a": "1", "b": "2"}}).json
    assert owners(kept) == {
        ("maker", "Update", ""): {"f:data": {".": {}, "f:a": {}}},
        ("other", "Update", ""): {"f:data": {"f:b": {}}},
    }
    spoiled = {
        **kept,
        "metadata": {**kept["metadata"], "managedFields": [{"operation": "Eat", "manager": "x"}]},
    }
    unchanged = admin.request("PUT", path, spoiled)
    assert unchanged.json == kept
    own = [{**kept["metadata"]["managedFields"][0], "manager": "renamed"}]
    renamed = admin.request("PUT", path, {**kept, "metadata": {**kept["metadata"], "managedFields": own}})
    assert set(owners(renamed.json)) == {("renamed", "Update", "")}
    for empty in ([{}], []):
        current = admin.get(path).json
        reset = {**current, "metadata": {**current["metadata"], "managedFields": empty}}
        assert "managedFields" not in admin.request("PUT", path, reset).json["metadata"]
    # Nobody is tracked again before somebody applies: then what is there has an owner, too.
    changed = admin.merge_patch(path, {"data": {"c": "3"}})
    assert "managedFields" not in changed.json["metadata"]
    applied = apply(admin, path, config_map("m", {"d": "4"})).json
    assert set(owners(applied)) == {("applier", "Apply", ""), ("before-first-apply", "Update", "")}


def test_a_write_that_changes_nothing_keeps_version_and_times(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    first = apply(admin, path, config_map("m", {"a": "1"})).json
    assert apply(admin, path, config_map("m", {"a": "1"})).json == first
    assert admin.merge_patch(f"{path}?fieldManager=other", {"data": {"a": "1"}}).json == first
    assert admin.request("PUT", f"{path}?fieldManager=other", first).json == first
    shared = apply(admin, path, config_map("m", {"a": "1"}), "second").json
    assert set(owners(shared)) == {("applier", "Apply", ""), ("second", "Apply", "")}


def test_only_ten_updating_managers_are_kept_apart(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    admin.post(f"{maps}?fieldManager=m0", config_map("m", {"k0": "0"}))
    for number in range(1, 14):
        answer = admin.merge_patch(f"{path}?fieldManager=m{number}", {"data": {f"k{number}": "x"}})
    found = owners(answer.json)
    assert len(found) == 10
    assert ("ancient-changes", "Update", "") in found
    assert ("m13", "Update", "") in found
    fields = [name for entry in found.values() for name in entry["f:data"] if name != "."]
    assert sorted(fields) == sorted(f"f:k{number}" for number in range(14))


def test_owners_in_another_version_lose_what_changes_there(admin: Client, namespace: str) -> None:
    base = f"/namespaces/{namespace}/horizontalpodautoscalers/h"
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    first = {
        "apiVersion": "autoscaling/v1",
        "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "h"},
        "spec": {"maxReplicas": 5, "scaleTargetRef": target, "targetCPUUtilizationPercentage": 50},
    }
    created = apply(admin, f"/apis/autoscaling/v1{base}", first, "old")
    assert created.status == 201, created.body
    second = {
        "apiVersion": "autoscaling/v2",
        "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "h"},
        "spec": {"maxReplicas": 7, "scaleTargetRef": target},
    }
    refused = apply(admin, f"/apis/autoscaling/v2{base}", second, "new")
    assert refused.json["message"] == ('Apply failed with 1 conflict: conflict with "old": .spec.maxReplicas')
    forced = apply(admin, f"/apis/autoscaling/v2{base}", second, "new", "&force=true")
    assert forced.json["spec"]["metrics"][0]["resource"]["name"] == "cpu"
    found = {entry["manager"]: entry for entry in forced.json["metadata"]["managedFields"]}
    assert found["old"]["apiVersion"] == "autoscaling/v1"
    assert found["old"]["fieldsV1"]["f:spec"] == {
        "f:scaleTargetRef": {},
        "f:targetCPUUtilizationPercentage": {},
    }
    # The reference is one field in version 1 and three in version 2.
    assert found["new"]["fieldsV1"]["f:spec"] == {
        "f:maxReplicas": {},
        "f:scaleTargetRef": {"f:apiVersion": {}, "f:kind": {}, "f:name": {}},
    }
    less = {**first, "spec": {"maxReplicas": 7, "scaleTargetRef": target}}
    pruned = apply(admin, f"/apis/autoscaling/v1{base}", less, "old", "&force=true").json
    # What nobody states any longer goes, and version 2's default takes its place.
    assert pruned["spec"]["targetCPUUtilizationPercentage"] == 80


def test_patches_that_leave_no_object_of_the_kind_are_unprocessable(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    admin.post(maps, config_map("m", {"a": "1"}))
    wrong = admin.merge_patch(path, {"data": {"a": 1}})
    assert wrong.status == 422
    assert ' "" is invalid: patch: Invalid value: "{' in wrong.json["message"]
    assert "json: cannot unmarshal number into Go struct field" in wrong.json["message"]
    strict = admin.merge_patch(f"{path}?fieldValidation=Strict", {"extra": 1})
    assert (strict.status, 'strict decoding error: unknown field \\"extra\\"' in strict.body.decode()) == (
        422,
        True,
    )
    strategic = admin.request(
        "PATCH",
        f"{path}?fieldValidation=Strict",
        {"extra": {"a": 1}},
        {"Content-Type": "application/strategic-merge-patch+json"},
    )
    assert 'patch: Invalid value: "map[extra:map[a:1]]"' in strategic.json["message"]
    renamed = admin.merge_patch(path, {"metadata": {"name": "other"}})
    assert (renamed.status, "does not match the name on the URL" in renamed.json["message"]) == (400, True)


def test_json_patches_are_limited_and_tested(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    admin.post(maps, config_map("m", {"a": "1"}))
    media = {"Content-Type": "application/json-patch+json"}
    operation = {"op": "add", "path": "/data/b", "value": "x"}
    many = admin.request("PATCH", path, [operation] * 10_001, media)
    assert many.status == 413
    assert "The allowed maximum operations in a JSON patch is 10000, got 10001" in many.json["message"]
    failed = admin.request("PATCH", path, [{"op": "test", "path": "/data/a", "value": "2"}, operation], media)
    assert failed.status == 422
    assert admin.get(path).json["data"] == {"a": "1"}
    for body in (1, "x", {"op": "add"}, [1]):
        assert admin.request("PATCH", path, json.dumps(body).encode(), media).status == 400
    unknown = admin.request("PATCH", path, [{**operation, "extra": 1}], media)
    assert unknown.headers["Warning"] == '299 - "json patch unknown field \\"[0].extra\\""'


def test_patches_may_read_and_write_managed_fields(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    admin.post(f"{maps}?fieldManager=maker", config_map("m", {"a": "1"}))
    media = {"Content-Type": "application/json-patch+json"}
    renamed = [
        {"op": "test", "path": "/metadata/managedFields/0/manager", "value": "maker"},
        {"op": "replace", "path": "/metadata/managedFields/0/manager", "value": "renamed"},
    ]
    assert set(owners(admin.request("PATCH", path, renamed, media).json)) == {("renamed", "Update", "")}
    assert admin.request("PATCH", path, renamed, media).status == 422
    for number, reset in enumerate(([], [{}])):
        tracked = admin.post(maps, config_map(f"reset-{number}", {"a": "1"})).json["metadata"]
        removed = admin.merge_patch(f"{maps}/reset-{number}", {"metadata": {"managedFields": reset}}).json
        assert tracked["managedFields"] and "managedFields" not in removed["metadata"]


def test_repeated_owner_references_are_stored_once_with_a_warning(admin: Client, maps: str) -> None:
    reference = {"apiVersion": "v1", "kind": "Secret", "name": "s", "uid": "u-1"}
    created = admin.post(maps, config_map("m", {}, ownerReferences=[reference, reference]))
    assert created.json["metadata"]["ownerReferences"] == [reference]
    assert "contains duplicate entries; API server dedups" in created.headers["Warning"]
    assert created.headers["Warning"].endswith('duplicate UID(s) observed: u-1"')


def on(etcd: Etcd) -> dict[str, str | None]:
    return {
        "datastore": None,
        "etcd_servers": ",".join(etcd.endpoints),
        "etcd_cafile": etcd.pki.cafile,
        "etcd_certfile": etcd.pki.certfile,
        "etcd_keyfile": etcd.pki.keyfile,
    }


def test_owners_survive_a_restart_on_etcd(launch: Launcher, etcd: Etcd) -> None:
    flags = on(etcd)
    path = "/api/v1/namespaces/default/configmaps/m"
    first = launch(**flags)
    created = apply(first.admin, path, config_map("m", {"a": "1", "b": "2"})).json
    first.stop()
    admin = launch(**flags).admin
    assert admin.get(path).json == created
    refused = apply(admin, path, config_map("m", {"a": "-"}), "other")
    assert refused.json["message"] == 'Apply failed with 1 conflict: conflict with "applier": .data.a'
    assert apply(admin, path, config_map("m", {"b": "2"})).json["data"] == {"b": "2"}


def test_what_is_too_large_with_managed_fields_is_stored_without(launch: Launcher, etcd: Etcd) -> None:
    admin = launch(**on(etcd)).admin
    maps = "/api/v1/namespaces/default/configmaps"
    data = {f"a-rather-long-name-of-{number:06}": "x" for number in range(26_000)}
    created = admin.post(maps, config_map("large", data))
    assert created.status == 201, created.body[:300]
    assert "managedFields" not in created.json["metadata"]
    small = config_map("small", {"a": "1"})
    assert admin.post(maps, small).status == 201
    grown = admin.merge_patch(f"{maps}/small", {"data": data})
    assert (grown.status, "managedFields" in grown.json["metadata"]) == (200, False)
    applied = apply(admin, f"{maps}/third", config_map("third", data))
    assert "request is too large" in applied.json["message"]
