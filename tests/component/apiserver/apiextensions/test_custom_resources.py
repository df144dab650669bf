"""CRDs and their custom resources on a running server, as a client sees them."""

import copy
import json
import time
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.component.apiserver.apiextensions import crds
from tests.component.apiserver.apiextensions.crds import CRDS
from tests.component.apiserver.running_server import Client, Launcher, RunningServer
from tests.component.apiserver.storage.encryption_config import read_raw_etcd_value
from tests.component.conftest import Etcd
from tests.support.waiting import eventually


@pytest.fixture
def admin(apiserver: RunningServer) -> Client:
    return apiserver.admin


def crontabs_path(client: Client, base: str, namespace: str) -> str:
    return f"{base}/namespaces/{namespace}/crontabs"


def test_crd_is_established_and_listed_in_discovery_and_openapi(admin: Client) -> None:
    crd = crds.crd(crds.crd_version(subresources={"status": {}}))
    group = crd["spec"]["group"]
    assert admin.post(CRDS, crd).status == 201
    established = crds.wait_until_established(admin, crd["metadata"]["name"])
    status = established["status"]
    assert status["storedVersions"] == ["v1"]
    assert status["acceptedNames"] == {
        "kind": "CronTab", "listKind": "CronTabList", "plural": "crontabs", "shortNames": ["ct"],
        "singular": "crontab",
    }  # fmt: skip
    reasons = {item["type"]: item["reason"] for item in status["conditions"]}
    assert reasons == {"NamesAccepted": "NoConflicts", "Established": "InitialNamesAccepted"}
    rows = admin.get(f"/apis/{group}/v1").json["resources"]
    assert [row["name"] for row in rows] == ["crontabs", "crontabs/status"]
    groups = [entry["name"] for entry in admin.get("/apis").json["groups"]]
    assert group in groups
    accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
    items_ = admin.get("/apis", Accept=accept).json["items"]
    assert group in [item["metadata"]["name"] for item in items_]
    index = admin.get("/openapi/v3").json["paths"]
    document = admin.get(index[f"apis/{group}/v1"]["serverRelativeURL"]).json
    name = ".".join((*reversed(group.split(".")), "v1", "CronTab"))
    schema = document["components"]["schemas"][name]
    assert schema["properties"]["spec"]["properties"]["replicas"]["maximum"] == 10
    assert name in admin.get("/openapi/v2").json["definitions"]


def test_new_crd_is_served_as_soon_as_it_is_established(admin: Client) -> None:
    admin.get("/apis")
    crd = crds.crd()
    created = admin.post(CRDS, crd).json["metadata"]
    query = f"fieldSelector=metadata.name={created['name']}&timeoutSeconds=30"
    with admin.open("GET", f"{CRDS}?watch=1&{query}") as watch:
        established = {"type": "Established", "status": "True"}.items()
        assert any(
            established <= condition.items()
            for line in watch
            for condition in json.loads(line)["object"]["status"].get("conditions") or ()
        )
    assert admin.get(f"/apis/{crd['spec']['group']}/v1/crontabs").status == 200


def test_custom_resources_are_pruned_defaulted_and_validated(admin: Client, namespace: str) -> None:
    base = crds.create(admin, crds.crd())
    path, version = crontabs_path(admin, base, namespace), base.removeprefix("/apis/")
    template = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "odd": 1}, "x": 1}
    body = crds.crontab("a", version, unknown=1, color=None, note=None, template=template)
    body["spec"] |= {"ports": [{"name": "x"}], "free": {"anything": [1]}}
    response = admin.post(path, body)
    assert response.status == 201
    warnings = response.headers.get_all("Warning") or []
    assert [text.split('\\"')[1] for text in warnings] == ["spec.unknown", "spec.template.metadata.odd"]
    spec = response.json["spec"]
    assert spec == {
        "cronSpec": "* * * * */5",
        "image": "busybox",
        "replicas": 1,
        "note": None,
        "ports": [{"name": "x", "number": 80}],
        "free": {"anything": [1]},
        "template": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "x": 1},
    }
    assert response.json["metadata"]["generation"] == 1
    strict = admin.post(f"{path}?fieldValidation=Strict", crds.crontab("b", version, unknown=1))
    assert strict.status == 400
    assert strict.json["message"] == (
        'CronTab in version "v1" cannot be handled as a CronTab: strict decoding error: unknown field '
        '"spec.unknown"'
    )
    text = json.dumps(crds.crontab("b", version)).replace('"cronSpec"', '"image":"x","image":"y","cronSpec"')
    json_body = {"Content-Type": "application/json"}
    duplicate = admin.request("POST", f"{path}?fieldValidation=Strict", text.encode(), json_body)
    assert duplicate.status == 400
    assert duplicate.json["message"].endswith('strict decoding error: duplicate field "spec.image"')
    invalid = admin.post(
        path,
        crds.crontab(
            "b",
            version,
            replicas=11,
            color="blue",
            port=True,
            image=5,
            ports=[{"name": "x"}, {"name": "x"}],
            template={"kind": "Pod"},
        ),
    )
    assert invalid.status == 422
    causes = {cause["field"]: cause["message"] for cause in invalid.json["details"]["causes"]}
    assert causes == {
        "spec.replicas": "Invalid value: 11: spec.replicas in body should be less than or equal to 10",
        "spec.color": 'Unsupported value: "blue": supported values: "red", "green"',
        "spec.port": 'Invalid value: "boolean": spec.port in body must be of type integer,string: "boolean"',
        "spec.image": 'Invalid value: "integer": spec.image in body must be of type string: "integer"',
        "spec.ports[1]": 'Duplicate value: {"name":"x"}',
        "spec.template.apiVersion": "Required value",
    }


def test_custom_resource_status_and_scale_subresources_are_separate(
    admin: Client, namespace: str, apiserver: RunningServer
) -> None:
    scale = {
        "specReplicasPath": ".spec.replicas",
        "statusReplicasPath": ".status.replicas",
        "labelSelectorPath": ".status.selector",
    }
    base = crds.create(admin, crds.crd(crds.crd_version(subresources={"status": {}, "scale": scale})))
    path, version = crontabs_path(admin, base, namespace), base.removeprefix("/apis/")
    body = {**crds.crontab("a", version), "status": {"replicas": 7}}
    created = admin.post(path, body).json
    assert "status" not in created
    changed = admin.request("PUT", f"{path}/a/status", {
        **created, "status": {"replicas": 3, "selector": "app=a"}, "spec": {"cronSpec": "bad"},
        "metadata": {**created["metadata"], "labels": {"not": "taken"}},
    })  # fmt: skip
    assert changed.status == 200
    assert changed.json["status"] == {"replicas": 3, "selector": "app=a"}
    assert changed.json["spec"] == created["spec"]
    assert "labels" not in changed.json["metadata"]
    assert changed.json["metadata"]["generation"] == 1
    scale_object = admin.get(f"{path}/a/scale").json
    assert (scale_object["kind"], scale_object["spec"], scale_object["status"]) == (
        "Scale", {"replicas": 1}, {"replicas": 3, "selector": "app=a"},
    )  # fmt: skip
    group = version.partition("/")[0]
    apiserver.kubectl("scale", f"crontabs.{group}/a", "--replicas=4", "-n", namespace)
    scaled = admin.get(f"{path}/a").json
    assert (scaled["spec"]["replicas"], scaled["metadata"]["generation"]) == (4, 2)
    assert admin.merge_patch(f"{path}/a/scale", {"spec": {"replicas": 11}}).status == 422
    unconditional = admin.request("PUT", f"{path}/a", crds.crontab("a", version))
    assert unconditional.status == 422
    assert "must be specified for an update" in unconditional.json["message"]


def test_policy_sees_the_real_scale_of_a_custom_resource(admin: Client, namespace: str) -> None:
    scale = {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}
    base = crds.create(admin, crds.crd(crds.crd_version(subresources={"scale": scale})))
    path, version = crontabs_path(admin, base, namespace), base.removeprefix("/apis/")
    assert admin.post(path, crds.crontab("a", version)).status == 201
    group, _, name = version.partition("/")
    rule = {"operations": ["*"], "apiGroups": [group], "apiVersions": [name], "resources": ["*/scale"]}
    message = "'status ' + string(object.status.replicas) + ', spec ' + string(object.spec.replicas)"
    specs = {
        "validatingadmissionpolicies": {
            "matchConstraints": {"resourceRules": [rule]},
            "validations": [{"expression": "false", "messageExpression": message}],
        },
        "validatingadmissionpolicybindings": {"policyName": namespace, "validationActions": ["Deny"]},
    }
    for resource, spec in specs.items():
        body = {"metadata": {"name": namespace}, "spec": spec}
        assert admin.post(f"/apis/admissionregistration.k8s.io/v1/{resource}", body).status == 201
    patch = {"spec": {"replicas": 2}, "status": {"replicas": 7}}
    refusal = eventually(
        lambda: admin.merge_patch(f"{path}/a/scale", patch).json.get("message"), "the policy"
    )
    for resource in specs:
        admin.request("DELETE", f"/apis/admissionregistration.k8s.io/v1/{resource}/{namespace}")
    assert refusal.endswith("status 0, spec 2")


def test_default_status_is_returned_when_custom_resource_is_created(admin: Client, namespace: str) -> None:
    version = crds.crd_version(subresources={"status": {}})
    schema = version["schema"]["openAPIV3Schema"]
    schema["properties"]["status"] = {
        "type": "object",
        "default": {"phase": "Unseen"},
        "properties": {"phase": {"type": "string"}, "count": {"type": "integer", "default": 0}},
    }
    # Whoever validates a creation sees no status yet.
    schema["x-kubernetes-validations"] = [
        {"rule": "oldSelf.hasValue() || !has(self.status)", "optionalOldSelf": True}
    ]
    base = crds.create(admin, crds.crd(version))
    path, api = crontabs_path(admin, base, namespace), base.removeprefix("/apis/")
    expected = {"phase": "Unseen", "count": 0}
    body = {**crds.crontab("a", api), "status": {"phase": "Mine"}}
    assert admin.post(f"{path}?dryRun=All", body).json["status"] == expected
    assert admin.post(path, body).json["status"] == expected
    assert admin.get(f"{path}/a").json["status"] == expected
    applied = admin.request(
        "PATCH",
        f"{path}/b?fieldManager=me",
        json.dumps(crds.crontab("b", api)).encode(),
        {"Content-Type": "application/apply-patch+yaml"},
    )
    assert (applied.status, applied.json["status"]) == (201, expected)


def test_crd_selectable_fields_work_in_lists_and_watches(admin: Client, namespace: str) -> None:
    crd = crds.crd(crds.crd_version(selectableFields=[{"jsonPath": ".spec.image"}]))
    base = crds.create(admin, crd)
    path, version = crontabs_path(admin, base, namespace), base.removeprefix("/apis/")
    revision = ""
    for name, image in (("a", "one"), ("b", "two"), ("c", "one")):
        revision = admin.post(path, crds.crontab(name, version, image=image)).json["metadata"][
            "resourceVersion"
        ]
    listing = admin.get(f"{path}?fieldSelector=spec.image%3Done").json
    assert listing["kind"] == "CronTabList"
    assert [item["metadata"]["name"] for item in listing["items"]] == ["a", "c"]
    rejected = admin.get(f"{path}?fieldSelector=spec.color%3Done")
    assert (rejected.status, rejected.json["message"]) == (400, "field label not supported: spec.color")
    assert admin.merge_patch(f"{path}/a", {"spec": {"image": "two"}}).status == 200
    watch = f"{path}?watch=1&resourceVersion={revision}&timeoutSeconds=1&fieldSelector=spec.image%3Done"
    events = [json.loads(line) for line in admin.get(watch).body.splitlines()]
    assert [(event["type"], event["object"]["metadata"]["name"]) for event in events] == [("DELETED", "a")]


def test_tables_show_crd_printer_columns(admin: Client, namespace: str, apiserver: RunningServer) -> None:
    columns = [
        {"name": "Spec", "type": "string", "jsonPath": ".spec.cronSpec", "description": "When."},
        {"name": "Port", "type": "integer", "jsonPath": '.spec.ports[?(@.name=="x")].number', "priority": 1},
        {"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"},
    ]
    base = crds.create(admin, crds.crd(crds.crd_version(additionalPrinterColumns=columns)))
    path, version = crontabs_path(admin, base, namespace), base.removeprefix("/apis/")
    admin.post(path, crds.crontab("a", version, ports=[{"name": "y"}, {"name": "x", "number": 8}]))
    for table in ("v1", "v1beta1"):
        accept = f"application/json;as=Table;v={table};g=meta.k8s.io"
        result = admin.get(path, Accept=accept).json
        assert [item["name"] for item in result["columnDefinitions"]] == ["Name", "Spec", "Port", "Age"]
        assert result["rows"][0]["cells"][:3] == ["a", "* * * * */5", 8]
    group = version.partition("/")[0]
    lines = apiserver.kubectl("get", f"crontabs.{group}", "-n", namespace).splitlines()
    assert lines[0].split() == ["NAME", "SPEC", "AGE"]
    explained = apiserver.kubectl("explain", "crontabs.spec.replicas", f"--api-version={version}")
    assert "replicas <integer>" in explained
    assert "CREATED AT" in apiserver.kubectl("get", "crd", f"crontabs.{group}")


def test_crd_cel_transition_rules_see_old_values(admin: Client, namespace: str) -> None:
    version = copy.deepcopy(crds.crd_version())
    spec = version["schema"]["openAPIV3Schema"]["properties"]["spec"]
    spec["x-kubernetes-validations"] = [
        {"rule": "self.replicas < 9", "messageExpression": "self.replicas > 5 ? 'too many' : 'odd'"},
        {"rule": "self.cronSpec == oldSelf.cronSpec", "message": "immutable", "fieldPath": ".cronSpec",
         "reason": "FieldValueForbidden"},
        {"rule": "oldSelf.hasValue() || self.image != 'late'", "optionalOldSelf": True,
         "message": "not at first"},
    ]  # fmt: skip
    item = spec["properties"]["ports"]
    item["maxItems"] = 10
    item["items"]["x-kubernetes-validations"] = [
        {"rule": "self.number >= oldSelf.number", "message": "ports only grow"}
    ]
    base = crds.create(admin, crds.crd(version))
    path, api_version = crontabs_path(admin, base, namespace), base.removeprefix("/apis/")

    def causes(response: Any) -> list[tuple[str, str]]:
        assert response.status == 422
        return [(cause["field"], cause["message"]) for cause in response.json["details"]["causes"]]

    response = admin.post(path, crds.crontab("a", api_version, replicas=9, image="late"))
    assert causes(response) == [("spec", "Invalid value: too many"), ("spec", "Invalid value: not at first")]
    body = crds.crontab("a", api_version, ports=[{"name": "x", "number": 5}, {"name": "y", "number": 6}])
    assert admin.post(path, body).status == 201
    ports = [{"name": "z", "number": 1}, {"name": "x", "number": 4}]
    changed = {"spec": {"cronSpec": "1 * * * *", "image": "late", "ports": ports}}
    assert causes(admin.merge_patch(f"{path}/a", changed)) == [
        ("spec.cronSpec", "Forbidden: immutable"),
        ("spec.ports[1]", "Invalid value: ports only grow"),
    ]


def test_crd_validation_ratcheting_allows_unchanged_invalid_fields(admin: Client, namespace: str) -> None:
    crd = crds.crd()
    base = crds.create(admin, crd)
    path, version = crontabs_path(admin, base, namespace), base.removeprefix("/apis/")
    assert admin.post(path, crds.crontab("a", version, replicas=9)).status == 201
    tightened = {"maximum": 5}
    name = crd["metadata"]["name"]
    schema_path = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/replicas/maximum"
    operation = [{"op": "replace", "path": schema_path, "value": tightened["maximum"]}]
    patched = admin.request(
        "PATCH", f"{CRDS}/{name}", operation, {"Content-Type": "application/json-patch+json"}
    )
    assert patched.status == 200
    assert admin.post(path, crds.crontab("b", version, replicas=9)).status == 422
    assert admin.merge_patch(f"{path}/a", {"spec": {"image": "other"}}).status == 200
    assert admin.merge_patch(f"{path}/a", {"spec": {"replicas": 8}}).status == 422


def test_new_crd_defaults_apply_to_stored_objects_and_close_watches(admin: Client, namespace: str) -> None:
    crd = crds.crd()
    base = crds.create(admin, crd)
    path, version = crontabs_path(admin, base, namespace), base.removeprefix("/apis/")
    created = admin.post(path, crds.crontab("a", version)).json
    revision = created["metadata"]["resourceVersion"]
    with admin.open("GET", f"{path}?watch=1&resourceVersion={revision}&timeoutSeconds=3600") as watch:
        current = admin.get(f"{CRDS}/{crd['metadata']['name']}").json
        properties = current["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]
        properties["properties"]["added"] = {"type": "string", "default": "new"}
        assert admin.request("PUT", f"{CRDS}/{current['metadata']['name']}", current).status == 200
        assert watch.read() == b""
    fetched = admin.get(f"{path}/a").json
    assert fetched["spec"]["added"] == "new"
    assert fetched["metadata"]["resourceVersion"] == revision
    listing = admin.get(path).json["items"]
    assert listing[0]["spec"]["added"] == "new"
    # An update that changes nothing writes what readers see.
    assert admin.merge_patch(f"{path}/a", {}).json["metadata"]["resourceVersion"] != revision


def test_custom_resources_support_neither_strategic_merge_nor_protobuf(admin: Client, namespace: str) -> None:
    base = crds.create(admin, crds.crd())
    path, version = crontabs_path(admin, base, namespace), base.removeprefix("/apis/")
    admin.post(path, crds.crontab("a", version))
    strategic = {"Content-Type": "application/strategic-merge-patch+json"}
    rejected = admin.request("PATCH", f"{path}/a", {}, strategic)
    assert rejected.status == 415
    assert "application/apply-patch+yaml" in rejected.json["message"]
    body = {"Content-Type": "application/vnd.kubernetes.protobuf"}
    assert admin.request("POST", path, crds.crontab("b", version), body).status == 415
    accept = {"Accept": "application/vnd.kubernetes.protobuf,application/json"}
    assert admin.get(f"{path}/a", **accept).json["kind"] == "CronTab"


def test_crd_name_conflict_is_reported_until_names_are_released(admin: Client) -> None:
    first = crds.crd()
    group = first["spec"]["group"]
    crds.create(admin, first)
    second = crds.crd(group=group)
    second["metadata"]["name"] = f"others.{group}"
    second["spec"]["names"] = {"plural": "others", "kind": "CronTab", "shortNames": ["ct"]}
    assert admin.post(CRDS, second).status == 201
    deadline = time.monotonic() + 60
    while True:
        conditions = {
            item["type"]: item
            for item in admin.get(f"{CRDS}/others.{group}").json["status"].get("conditions", ())
        }
        if conditions:
            break
        assert time.monotonic() < deadline
    assert conditions["NamesAccepted"]["status"] == "False"
    assert conditions["NamesAccepted"]["reason"] == "ListKindConflict"
    assert conditions["NamesAccepted"]["message"] == '"CronTabList" is already in use'
    assert conditions["Established"]["reason"] == "NotAccepted"
    assert admin.get(f"/apis/{group}/v1/others").status == 404
    assert admin.request("DELETE", f"{CRDS}/{first['metadata']['name']}").status == 200
    crds.wait_until_established(admin, f"others.{group}")
    assert admin.get(f"/apis/{group}/v1/others").status == 200


def test_deleting_crd_deletes_its_custom_resources_first(admin: Client, namespace: str) -> None:
    crd = crds.crd()
    base = crds.create(admin, crd)
    path, version = crontabs_path(admin, base, namespace), base.removeprefix("/apis/")
    with_finalizer = crds.crontab("held", version)
    with_finalizer["metadata"]["finalizers"] = ["example.com/hold"]
    admin.post(path, with_finalizer)
    admin.post(path, crds.crontab("free", version))
    name = f"{CRDS}/{crd['metadata']['name']}"
    assert admin.request("DELETE", name).status == 200
    deadline = time.monotonic() + 60
    while [item["metadata"]["name"] for item in admin.get(path).json["items"]] != ["held"]:
        assert time.monotonic() < deadline
    fetched = admin.get(name).json
    assert fetched["metadata"]["finalizers"] == ["customresourcecleanup.apiextensions.k8s.io"]
    terminating = {item["type"]: item for item in fetched["status"]["conditions"]}["Terminating"]
    assert (terminating["status"], terminating["reason"]) == ("True", "InstanceDeletionInProgress")
    rejected = admin.post(path, crds.crontab("late", version))
    assert rejected.status == 403
    apply = {"Content-Type": "application/apply-patch+yaml"}
    applied = admin.request("PATCH", f"{path}/late?fieldManager=a", crds.crontab("late", version), apply)
    assert applied.status == 403
    assert admin.merge_patch(f"{path}/held", {"metadata": {"finalizers": None}}).status == 200
    while admin.get(name).status != 404:
        assert time.monotonic() < deadline
    assert admin.get(path).status == 404


@pytest.mark.parametrize("kind", ["sqlite", "etcd"])
def test_crds_and_custom_resources_survive_restart(
    launch: Launcher, kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    flags: dict[str, str | None] = {"datastore": f"sqlite://{tmp_path}/state.db"}
    etcd: Etcd | None = None
    if kind == "etcd":
        etcd = request.getfixturevalue("etcd")
        assert etcd is not None
        flags = {
            "datastore": None,
            "etcd_servers": ",".join(etcd.endpoints),
            "etcd_cafile": etcd.pki.cafile,
            "etcd_certfile": etcd.pki.certfile,
            "etcd_keyfile": etcd.pki.keyfile,
        }
    server = launch(**flags)  # type: ignore[arg-type]
    base = crds.create(server.admin, crds.crd(group="stable.example.com"))
    path, version = crontabs_path(server.admin, base, "default"), "stable.example.com/v1"
    created = server.admin.post(path, crds.crontab("a", version))
    assert created.status == 201
    if etcd is not None:
        stored = json.loads(read_raw_etcd_value(etcd, "/registry/stable.example.com/crontabs/default/a"))
        assert stored == {
            **created.json,
            "metadata": {k: v for k, v in created.json["metadata"].items() if k != "resourceVersion"},
        }
        key = "/registry/apiextensions.k8s.io/customresourcedefinitions/crontabs.stable.example.com"
        assert json.loads(read_raw_etcd_value(etcd, key))["kind"] == "CustomResourceDefinition"
    server.stop()
    restarted = launch(**flags).admin  # type: ignore[arg-type]
    assert restarted.get(f"{path}/a").json == created.json
    assert restarted.post(path, crds.crontab("b", version)).status == 201


def test_expensive_cel_rules_do_not_block_other_requests(
    admin: Client, namespace: str, apiserver: RunningServer
) -> None:
    version = copy.deepcopy(crds.crd_version(subresources={"status": {}}))
    spec = version["schema"]["openAPIV3Schema"]["properties"]["spec"]
    spec["properties"]["numbers"] = {"type": "array", "maxItems": 300, "items": {"type": "integer"}}
    spec["x-kubernetes-validations"] = [
        {"rule": "!has(self.numbers) || self.numbers.all(x, self.numbers.exists_one(y, x == y))",
         "message": "numbers must differ"}
    ]  # fmt: skip
    base = crds.create(admin, crds.crd(version))
    path, api_version = crontabs_path(admin, base, namespace), base.removeprefix("/apis/")
    body = crds.crontab("a", api_version, numbers=list(range(200)))
    created = admin.post(path, body)
    assert created.status == 201
    assert admin.merge_patch(f"{path}/a/status", {"status": {"replicas": 1}}).status == 200
    duplicate = admin.merge_patch(f"{path}/a", {"spec": {"numbers": [*range(199), 0]}})
    assert duplicate.status == 422
    assert duplicate.json["details"]["causes"][0]["message"] == "Invalid value: numbers must differ"
    both = admin.merge_patch(f"{path}/a", {"spec": {"numbers": [*range(199), 0], "replicas": 11}})
    assert [cause["field"] for cause in both.json["details"]["causes"]] == ["spec.replicas", "spec"]
    assert admin.merge_patch(f"{path}/a", {"spec": {"numbers": [*range(100)]}}).status == 200


def test_large_crd_is_accepted(admin: Client) -> None:
    version = copy.deepcopy(crds.crd_version())
    root = version["schema"]["openAPIV3Schema"]["properties"]
    field = {"type": "object", "properties": {f"field{n}": {"type": "string"} for n in range(30)}}
    root["spec"] = {"type": "object", "properties": {f"part{n}": field for n in range(80)}}
    crd = crds.crd(version)
    assert len(json.dumps(crd)) > 64 * 1024
    crds.create(admin, crd)
    invalid = crds.crd(copy.deepcopy(version))
    del invalid["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["type"]
    rejected = admin.post(CRDS, invalid)
    assert rejected.status == 422
    assert "must not be empty for specified object fields" in rejected.json["message"]
    name = f"{CRDS}/{crd['metadata']['name']}"
    assert admin.merge_patch(name, {"spec": {"names": {"categories": ["all"]}}}).status == 200
    assert admin.merge_patch(name, {"spec": {"scope": "Cluster"}}).status == 422


def test_openapi_v2_is_served_in_protobuf(admin: Client) -> None:
    base = crds.create(admin, crds.crd())
    accept = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf"
    data = admin.get("/openapi/v2", Accept=accept).body
    group = base.split("/")[2]
    assert ".".join((*reversed(group.split(".")), "v1", "CronTab")).encode() in data


def test_ratcheted_errors_and_ineffective_crd_fields_give_warnings(admin: Client, namespace: str) -> None:
    version = copy.deepcopy(crds.crd_version())
    spec = version["schema"]["openAPIV3Schema"]["properties"]["spec"]
    spec["properties"]["image"]["format"] = "oci-reference"
    crd = crds.crd(version)
    response = admin.post(CRDS, crd)
    assert response.headers.get_all("Warning") == ['299 - "unrecognized format \\"oci-reference\\""']
    name = crd["metadata"]["name"]
    crds.wait_until_established(admin, name)
    group = crd["spec"]["group"]
    path = f"/apis/{group}/v1/namespaces/{namespace}/crontabs"
    assert admin.post(path, crds.crontab("a", f"{group}/v1", replicas=9)).status == 201
    current = admin.get(f"{CRDS}/{name}").json
    schema = current["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]
    schema["properties"]["replicas"]["x-kubernetes-validations"] = [
        {"rule": "self < 5", "message": "too many"}
    ]
    updated = admin.request("PUT", f"{CRDS}/{name}", current)
    assert updated.status == 200
    assert updated.headers.get_all("Warning") is None
    ratcheted = admin.merge_patch(f"{path}/a", {"spec": {"image": "x"}})
    assert ratcheted.status == 200
    assert ratcheted.headers.get_all("Warning") == ['299 - "spec.replicas: Invalid value: 9: too many"']
    assert admin.merge_patch(f"{path}/a", {"spec": {"replicas": 8}}).status == 422


numbers = st.integers() | st.floats(allow_nan=False, allow_infinity=False)
anything = st.recursive(
    st.none() | st.booleans() | numbers | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
)


@settings(max_examples=60, deadline=None, suppress_health_check=list(HealthCheck))
@given(anything, anything, st.sampled_from(["spec", "metadata", "status", "kind", "apiVersion"]))
def test_fuzzed_crds_and_custom_resources_never_return_500(
    apiserver: RunningServer, fuzz_target_path: str, part: Any, patch: Any, field: str
) -> None:
    """``fuzzed`` is the collection path of the test's own CRD."""
    admin = apiserver.admin
    body = crds.crontab("fuzz", fuzz_target_path.split("/namespaces")[0].removeprefix("/apis/"))
    original = body.get(field)
    body[field] = {**original, **part} if isinstance(part, dict) and isinstance(original, dict) else part
    assert admin.post(fuzz_target_path, body).status < 500
    assert admin.merge_patch(f"{fuzz_target_path}/known", {field: patch}).status < 500
    operations = [{"op": "add", "path": f"/{field}/x", "value": patch}]
    json_patch = {"Content-Type": "application/json-patch+json"}
    assert admin.request("PATCH", f"{fuzz_target_path}/known", operations, json_patch).status < 500
    crd = crds.crd(group="fuzz.example.com")
    crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"] = part
    assert admin.post(f"{CRDS}?dryRun=All", crd).status < 500
    crd["spec"][str(field)] = patch
    assert admin.post(f"{CRDS}?dryRun=All", crd).status < 500


@pytest.fixture(scope="module")
def fuzz_target_path(apiserver: RunningServer) -> str:
    base = crds.create(apiserver.admin, crds.crd(crds.crd_version(subresources={"status": {}})))
    path = f"{base}/namespaces/default/crontabs"
    existing = crds.crontab("known", base.removeprefix("/apis/"))
    assert apiserver.admin.post(path, existing).status == 201
    return path
