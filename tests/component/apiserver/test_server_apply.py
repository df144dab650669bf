"""Managed fields and server-side apply, against a running API server (SQLite and etcd)."""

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


def fields_by_manager(obj: dict[str, Any]) -> dict[tuple[str, str, str], Any]:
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


def test_create_records_managed_fields(admin: Client, maps: str) -> None:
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


def test_apply_creates_updates_conflicts_and_forces(admin: Client, deployments: str) -> None:
    path = f"{deployments}/web"
    created = apply(admin, path, DEPLOYMENT)
    assert created.status == 201, created.body
    assert fields_by_manager(created.json) == {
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
    reapplied = apply(admin, path, DEPLOYMENT)
    assert reapplied.status == 200
    assert reapplied.json == created.json

    scaled = admin.merge_patch(f"{path}?fieldManager=scaler", {"spec": {"replicas": 5}})
    assert fields_by_manager(scaled.json)["scaler", "Update", ""] == {"f:spec": {"f:replicas": {}}}
    assert "f:replicas" not in fields_by_manager(scaled.json)["applier", "Apply", ""]["f:spec"]
    rejected = apply(admin, path, DEPLOYMENT)
    assert rejected.status == 409
    assert rejected.json["message"] == (
        'Apply failed with 1 conflict: conflict with "scaler" using apps/v1: .spec.replicas'
    )
    assert rejected.json["details"]["causes"] == [
        {
            "reason": "FieldManagerConflict",
            "message": 'conflict with "scaler" using apps/v1',
            "field": ".spec.replicas",
        }
    ]
    forced = apply(admin, path, DEPLOYMENT, query="&force=true").json
    assert forced["spec"]["replicas"] == 2
    assert set(fields_by_manager(forced)) == {("applier", "Apply", "")}


def test_apply_removes_omitted_fields_unless_another_manager_owns_them(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    apply(admin, path, config_map("m", {"mine": "1", "ours": "2", "kept": "3"}), "first")
    apply(admin, path, config_map("m", {"ours": "2"}), "second")
    after = apply(admin, path, config_map("m", {"kept": "3"}), "first").json
    assert after["data"] == {"ours": "2", "kept": "3"}
    assert fields_by_manager(after) == {
        ("first", "Apply", ""): {"f:data": {"f:kept": {}}},
        ("second", "Apply", ""): {"f:data": {"f:ours": {}}},
    }
    assert apply(admin, path, config_map("m", {}), "second").json["data"] == {"kept": "3"}


def test_apply_conflicts_are_reported_per_manager(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    apply(admin, path, config_map("m", {"a": "1", "b": "2"}, labels={"x": "1"}), "one")
    apply(admin, path, config_map("m", {"c": "3"}), "two")
    body = config_map("m", {"a": "-", "b": "-", "c": "-"}, labels={"x": "2"})
    rejected = apply(admin, path, body, "three").json
    assert rejected["message"] == (
        'Apply failed with 4 conflicts: conflicts with "one":\n- .data.a\n- .data.b\n- .metadata.labels.x\n'
        'conflicts with "two":\n- .data.c'
    )
    assert (rejected["reason"], len(rejected["details"]["causes"])) == ("Conflict", 4)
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
            "error strict decoding patch: error converting YAML to JSON: yaml: unmarshal errors:\n"
            '  line 1: key "a" already set in map',
            id="duplicate",
        ),
    ],
)  # fmt: skip
def test_invalid_apply_configuration_is_rejected(
    admin: Client, maps: str, body: Any, query: str, status: int, text: str
) -> None:
    rejected = apply(admin, f"{maps}/m", body, query=query)
    assert (rejected.status, text in rejected.json["message"]) == (status, True), rejected.body
    assert admin.get(f"{maps}/m").status == 404


def test_apply_requires_field_manager_and_supported_media_type(admin: Client, maps: str) -> None:
    body = json.dumps(config_map("m", {})).encode()
    rejected = admin.request("PATCH", f"{maps}/m", body, {"Content-Type": APPLY})
    assert rejected.status == 422
    assert rejected.json["message"] == (
        'PatchOptions.meta.k8s.io "" is invalid: fieldManager: Required value: is required for apply patch'
    )
    cbor = apply(admin, f"{maps}/m", "x", media="application/apply-patch+cbor")
    assert cbor.status == 415
    assert cbor.json["message"] == "415: Unsupported Media Type"


def test_apply_accepts_yaml_and_dry_run_stores_nothing(admin: Client, maps: str) -> None:
    text = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: m}\ndata:\n  a: 'yes'\n"
    dry_run = apply(admin, f"{maps}/m", text, query="&dryRun=All")
    assert (dry_run.status, dry_run.json["data"]) == (201, {"a": "yes"})
    assert admin.get(f"{maps}/m").status == 404
    assert apply(admin, f"{maps}/m", text).status == 201
    warned = apply(admin, f"{maps}/m", text + "  a: 'no'\n")
    assert (warned.status, warned.json["data"]) == (200, {"a": "no"})
    assert 'line 6: key \\"a\\" already set in map' in warned.headers["Warning"]


def test_apply_that_creates_requires_create_permission(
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
    rejected = apply(user, f"{maps}/m", config_map("m", {}))
    assert rejected.status == 403
    assert rejected.json["message"].startswith('configmaps "m" is forbidden')
    apply(admin, f"{maps}/m", config_map("m", {}))
    assert apply(user, f"{maps}/m", config_map("m", {"a": "1"})).status == 200


def test_stale_resource_version_returns_409(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    version = apply(admin, path, config_map("m", {"a": "1"})).json["metadata"]["resourceVersion"]
    current = apply(admin, path, config_map("m", {"a": "2"}, resourceVersion=version))
    assert current.status == 200
    stale = apply(admin, path, config_map("m", {"a": "3"}, resourceVersion=version))
    assert (stale.status, "the object has been modified" in stale.json["message"]) == (409, True)
    patched = admin.merge_patch(path, {"metadata": {"resourceVersion": version}, "data": {"b": "1"}})
    assert patched.status == 409


def test_status_and_main_resource_managers_own_separate_fields(admin: Client, deployments: str) -> None:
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
    stored = applied.json
    assert (stored["spec"]["replicas"], stored["status"]["replicas"]) == (2, 1)
    fields = fields_by_manager(stored)["controller", "Apply", "status"]
    assert fields["f:status"]["f:conditions"]['k:{"type":"Available"}']["f:status"] == {}
    assert "f:spec" not in fields
    patched = admin.merge_patch(
        f"{path}/status?fieldManager=other", {"spec": {"replicas": 7}, "status": {"replicas": 2}}
    ).json
    assert fields_by_manager(patched)["other", "Update", "status"] == {"f:status": {"f:replicas": {}}}
    assert apply(admin, f"{deployments}/none/status", status | {"metadata": {"name": "none"}}).status == 404


def test_scale_subresource_takes_ownership_of_replicas(admin: Client, deployments: str) -> None:
    path = f"{deployments}/web"
    apply(admin, path, DEPLOYMENT)
    scale = {
        "apiVersion": "autoscaling/v1",
        "kind": "Scale",
        "metadata": {"name": "web"},
        "spec": {"replicas": 4},
    }
    rejected = apply(admin, f"{path}/scale", scale, "scaler")
    assert (rejected.status, rejected.json["message"]) == (
        409,
        'Apply failed with 1 conflict: conflict with "applier": .spec.replicas',
    )
    assert apply(admin, f"{path}/scale", scale, "scaler", "&force=true").json["spec"] == {"replicas": 4}
    stored = admin.get(path).json
    assert stored["spec"]["replicas"] == 4
    assert fields_by_manager(stored)["scaler", "Apply", "scale"] == {"f:spec": {"f:replicas": {}}}
    assert "f:replicas" not in fields_by_manager(stored)["applier", "Apply", ""]["f:spec"]
    admin.merge_patch(f"{path}/scale?fieldManager=hpa", {"spec": {"replicas": 6}})
    assert fields_by_manager(admin.get(path).json)["hpa", "Update", "scale"] == {"f:spec": {"f:replicas": {}}}
    reapplied = apply(admin, path, DEPLOYMENT)
    assert reapplied.json["message"].endswith(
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
    assert fields_by_manager(applied.json)["debugger", "Apply", "ephemeralcontainers"] == {
        "f:spec": {"f:ephemeralContainers": {'k:{"name":"debug"}': {".": {}, "f:image": {}, "f:name": {}}}}
    }
    assert apply(admin, f"{path}/p/ephemeralcontainers", body, "debugger").json == applied.json
    assert apply(admin, f"{path}/p/binding", body, "debugger").status == 405


def test_managed_fields_may_be_omitted_replaced_reset_or_invalid(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    created = admin.post(f"{maps}?fieldManager=maker", config_map("m", {"a": "1"})).json
    stripped = {**created, "metadata": {**created["metadata"]}}
    del stripped["metadata"]["managedFields"], stripped["metadata"]["resourceVersion"]
    preserved = admin.request(
        "PUT", f"{path}?fieldManager=other", stripped | {"data": {"a": "1", "b": "2"}}
    ).json
    assert fields_by_manager(preserved) == {
        ("maker", "Update", ""): {"f:data": {".": {}, "f:a": {}}},
        ("other", "Update", ""): {"f:data": {"f:b": {}}},
    }
    invalid_object = {
        **preserved,
        "metadata": {**preserved["metadata"], "managedFields": [{"operation": "Eat", "manager": "x"}]},
    }
    unchanged = admin.request("PUT", path, invalid_object)
    assert unchanged.json == preserved
    custom_entries = [{**preserved["metadata"]["managedFields"][0], "manager": "renamed"}]
    renamed = admin.request(
        "PUT", path, {**preserved, "metadata": {**preserved["metadata"], "managedFields": custom_entries}}
    )
    assert set(fields_by_manager(renamed.json)) == {("renamed", "Update", "")}
    for empty in ([{}], []):
        current = admin.get(path).json
        reset = {**current, "metadata": {**current["metadata"], "managedFields": empty}}
        assert "managedFields" not in admin.request("PUT", path, reset).json["metadata"]
    # Nobody is tracked again before somebody applies: then what is there has an owner, too.
    changed = admin.merge_patch(path, {"data": {"c": "3"}})
    assert "managedFields" not in changed.json["metadata"]
    applied = apply(admin, path, config_map("m", {"d": "4"})).json
    assert set(fields_by_manager(applied)) == {("applier", "Apply", ""), ("before-first-apply", "Update", "")}


def test_no_op_apply_keeps_resource_version_and_timestamps(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    first = apply(admin, path, config_map("m", {"a": "1"})).json
    assert apply(admin, path, config_map("m", {"a": "1"})).json == first
    assert admin.merge_patch(f"{path}?fieldManager=other", {"data": {"a": "1"}}).json == first
    assert admin.request("PUT", f"{path}?fieldManager=other", first).json == first
    shared = apply(admin, path, config_map("m", {"a": "1"}), "second").json
    assert set(fields_by_manager(shared)) == {("applier", "Apply", ""), ("second", "Apply", "")}


def test_update_managers_beyond_ten_are_merged(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    admin.post(f"{maps}?fieldManager=m0", config_map("m", {"k0": "0"}))
    for number in range(1, 14):
        response = admin.merge_patch(f"{path}?fieldManager=m{number}", {"data": {f"k{number}": "x"}})
    by_manager = fields_by_manager(response.json)
    assert len(by_manager) == 10
    assert ("ancient-changes", "Update", "") in by_manager
    assert ("m13", "Update", "") in by_manager
    fields = [name for entry in by_manager.values() for name in entry["f:data"] if name != "."]
    assert sorted(fields) == sorted(f"f:k{number}" for number in range(14))


def test_managed_fields_ownership_is_tracked_across_api_versions(admin: Client, namespace: str) -> None:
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
    rejected = apply(admin, f"/apis/autoscaling/v2{base}", second, "new")
    assert rejected.json["message"] == (
        'Apply failed with 1 conflict: conflict with "old": .spec.maxReplicas'
    )
    forced = apply(admin, f"/apis/autoscaling/v2{base}", second, "new", "&force=true")
    assert forced.json["spec"]["metrics"][0]["resource"]["name"] == "cpu"
    by_manager = {entry["manager"]: entry for entry in forced.json["metadata"]["managedFields"]}
    assert by_manager["old"]["apiVersion"] == "autoscaling/v1"
    assert by_manager["old"]["fieldsV1"]["f:spec"] == {
        "f:scaleTargetRef": {},
        "f:targetCPUUtilizationPercentage": {},
    }
    # The reference is one field in version 1 and three in version 2.
    assert by_manager["new"]["fieldsV1"]["f:spec"] == {
        "f:maxReplicas": {},
        "f:scaleTargetRef": {"f:apiVersion": {}, "f:kind": {}, "f:name": {}},
    }
    reduced = {**first, "spec": {"maxReplicas": 7, "scaleTargetRef": target}}
    pruned = apply(admin, f"/apis/autoscaling/v1{base}", reduced, "old", "&force=true").json
    # What nobody states any longer goes, and version 2's default takes its place.
    assert pruned["spec"]["targetCPUUtilizationPercentage"] == 80


def test_patch_producing_invalid_object_is_rejected(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    admin.post(maps, config_map("m", {"a": "1"}))
    invalid = admin.merge_patch(path, {"data": {"a": 1}})
    assert invalid.status == 422
    assert ' "" is invalid: patch: Invalid value: "{' in invalid.json["message"]
    assert "json: cannot unmarshal number into Go struct field" in invalid.json["message"]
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


def test_json_patch_enforces_operation_limit_and_test_operations(admin: Client, maps: str) -> None:
    path = f"{maps}/m"
    admin.post(maps, config_map("m", {"a": "1"}))
    media = {"Content-Type": "application/json-patch+json"}
    operation = {"op": "add", "path": "/data/b", "value": "x"}
    too_many = admin.request("PATCH", path, [operation] * 10_001, media)
    assert too_many.status == 413
    assert "The allowed maximum operations in a JSON patch is 10000, got 10001" in too_many.json["message"]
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
    assert set(fields_by_manager(admin.request("PATCH", path, renamed, media).json)) == {
        ("renamed", "Update", "")
    }
    assert admin.request("PATCH", path, renamed, media).status == 422
    for number, reset in enumerate(([], [{}])):
        tracked = admin.post(maps, config_map(f"reset-{number}", {"a": "1"})).json["metadata"]
        removed = admin.merge_patch(f"{maps}/reset-{number}", {"metadata": {"managedFields": reset}}).json
        assert tracked["managedFields"] and "managedFields" not in removed["metadata"]


def test_duplicate_owner_references_are_deduplicated_with_warning(admin: Client, maps: str) -> None:
    reference = {"apiVersion": "v1", "kind": "Secret", "name": "s", "uid": "u-1"}
    created = admin.post(maps, config_map("m", {}, ownerReferences=[reference, reference]))
    assert created.json["metadata"]["ownerReferences"] == [reference]
    assert "contains duplicate entries; API server dedups" in created.headers["Warning"]
    assert created.headers["Warning"].endswith('duplicate UID(s) observed: u-1"')


def etcd_flags(etcd: Etcd) -> dict[str, str | None]:
    return {
        "datastore": None,
        "etcd_servers": ",".join(etcd.endpoints),
        "etcd_cafile": etcd.pki.cafile,
        "etcd_certfile": etcd.pki.certfile,
        "etcd_keyfile": etcd.pki.keyfile,
    }


def test_managed_fields_survive_restart_on_etcd(launch: Launcher, etcd: Etcd) -> None:
    flags = etcd_flags(etcd)
    path = "/api/v1/namespaces/default/configmaps/m"
    first = launch(**flags)
    created = apply(first.admin, path, config_map("m", {"a": "1", "b": "2"})).json
    first.stop()
    admin = launch(**flags).admin
    assert admin.get(path).json == created
    rejected = apply(admin, path, config_map("m", {"a": "-"}), "other")
    assert rejected.json["message"] == 'Apply failed with 1 conflict: conflict with "applier": .data.a'
    assert apply(admin, path, config_map("m", {"b": "2"})).json["data"] == {"b": "2"}


def test_oversized_object_is_stored_without_managed_fields(launch: Launcher, etcd: Etcd) -> None:
    admin = launch(**etcd_flags(etcd)).admin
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
