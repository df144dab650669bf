"""Custom resources with authorization, quotas, namespaces and kubectl apply."""

import json
from typing import Any

import pytest

from tests.component.apiserver.apiextensions import crds
from tests.component.apiserver.running_server import Client, RunningServer

APPLY = {"Content-Type": "application/apply-patch+yaml"}


@pytest.fixture
def admin(apiserver: RunningServer) -> Client:
    return apiserver.admin


def test_rbac_rules_apply_to_custom_resources(
    admin: Client, apiserver: RunningServer, namespace: str
) -> None:
    base = crds.create(admin, crds.crd(crds.crd_version(subresources={"status": {}})))
    path, version = f"{base}/namespaces/{namespace}/crontabs", base.removeprefix("/apis/")
    group = version.partition("/")[0]
    someone = apiserver.user("someone")
    rejected = someone.get(path)
    assert (rejected.status, rejected.json["message"]) == (
        403,
        f'crontabs.{group} is forbidden: User "someone" cannot list resource "crontabs" in API group '
        f'"{group}" in the namespace "{namespace}"',
    )
    rbac = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}"
    rules = [{"apiGroups": [group], "resources": ["crontabs"], "verbs": ["list", "create"]}]
    assert admin.post(f"{rbac}/roles", {"metadata": {"name": "ct"}, "rules": rules}).status == 201
    binding = {
        "metadata": {"name": "ct"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "ct"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "someone"}],
    }
    assert admin.post(f"{rbac}/rolebindings", binding).status == 201
    assert someone.post(path, crds.crontab("a", version)).status == 201
    assert len(someone.get(path).json["items"]) == 1
    assert someone.get(f"{path}/a").status == 403
    assert someone.merge_patch(f"{path}/a/status", {}).status == 403


def test_resource_quota_counts_custom_resources(admin: Client, namespace: str) -> None:
    base = crds.create(admin, crds.crd())
    path, version = f"{base}/namespaces/{namespace}/crontabs", base.removeprefix("/apis/")
    group = version.partition("/")[0]
    assert admin.post(path, crds.crontab("before", version)).status == 201
    quota = {"metadata": {"name": "q"}, "spec": {"hard": {f"count/crontabs.{group}": "2"}}}
    assert admin.post(f"/api/v1/namespaces/{namespace}/resourcequotas", quota).status == 201
    assert admin.post(path, crds.crontab("a", version)).status == 201
    rejected = admin.post(path, crds.crontab("b", version))
    assert rejected.status == 403
    assert f"exceeded quota: q, requested: count/crontabs.{group}=1" in rejected.json["message"]


def test_custom_resource_in_missing_namespace_returns_404(admin: Client) -> None:
    base = crds.create(admin, crds.crd())
    missing = admin.post(
        f"{base}/namespaces/nowhere/crontabs", crds.crontab("a", base.removeprefix("/apis/"))
    )
    assert (missing.status, missing.json["message"]) == (404, 'namespaces "nowhere" not found')


def test_cluster_scoped_custom_resources_have_no_namespace(admin: Client) -> None:
    base = crds.create(admin, crds.crd(scope="Cluster"))
    body = crds.crontab("a", base.removeprefix("/apis/"))
    assert admin.post(f"{base}/crontabs", body).status == 201
    assert admin.get(f"{base}/crontabs/a").status == 200
    assert admin.get(f"{base}/namespaces/default/crontabs/a").status == 404
    assert admin.request("DELETE", f"{base}/crontabs").json["items"][0]["metadata"]["name"] == "a"
    assert admin.get(f"{base}/crontabs").json["items"] == []


def test_custom_resources_support_pagination_and_generate_name(admin: Client, namespace: str) -> None:
    base = crds.create(admin, crds.crd())
    path, version = f"{base}/namespaces/{namespace}/crontabs", base.removeprefix("/apis/")
    for _ in range(5):
        body = crds.crontab("", version)
        body["metadata"] = {"generateName": "job-"}
        assert admin.post(path, body).status == 201
    first = admin.get(f"{path}?limit=3").json
    assert (len(first["items"]), first["metadata"]["remainingItemCount"]) == (3, 2)
    second = admin.get(f"{path}?limit=3&continue={first['metadata']['continue']}").json
    names = [item["metadata"]["name"] for item in (*first["items"], *second["items"])]
    assert len(set(names)) == 5 and names == sorted(names)


def test_server_side_apply_merges_custom_resource_by_key_and_reports_conflicts(
    admin: Client, namespace: str
) -> None:
    base = crds.create(admin, crds.crd())
    path, version = f"{base}/namespaces/{namespace}/crontabs/a", base.removeprefix("/apis/")

    def apply(manager: str, force: bool = False, **spec: object) -> tuple[int, dict[str, object]]:
        body = {"apiVersion": version, "kind": "CronTab", "metadata": {"name": "a"}, "spec": spec}
        query = f"fieldManager={manager}" + ("&force=true" if force else "")
        response = admin.request("PATCH", f"{path}?{query}", body, APPLY)
        return response.status, response.json

    cron = "* * * * *"
    assert apply("one", cronSpec=cron, ports=[{"name": "x", "number": 1}])[0] == 201
    assert apply("two", ports=[{"name": "y", "number": 2}])[0] == 200
    status, conflict = apply("two", ports=[{"name": "x", "number": 3}])
    assert (status, conflict["message"]) == (
        409,
        'Apply failed with 1 conflict: conflict with "one": .spec.ports[name="x"].number',
    )
    _, forced = apply("two", True, ports=[{"name": "x", "number": 3}])
    spec = forced["spec"]
    assert isinstance(spec, dict) and spec["ports"] == [{"name": "x", "number": 3}]
    status, undeclared = apply("one", cronSpec=cron, nothing=1)
    assert status == 500
    assert ".spec.nothing: field not declared in schema" in str(undeclared["message"])


def test_kubectl_applies_edits_and_deletes_custom_resources(
    apiserver: RunningServer, admin: Client, namespace: str
) -> None:
    base = crds.create(admin, crds.crd(crds.crd_version(subresources={"status": {}})))
    version = base.removeprefix("/apis/")
    kind = f"crontabs.{version.partition('/')[0]}"

    def run(*arguments: str, stdin: str = "", check: bool = True) -> str:
        return apiserver.kubectl("-n", namespace, *arguments, stdin=stdin, check=check)

    manifest = crds.crontab("a", version, ports=[{"name": "x", "number": 1}])
    assert "created" in run("apply", "-f", "-", stdin=json.dumps(manifest))
    assert "unchanged" in run("apply", "-f", "-", stdin=json.dumps(manifest))
    manifest["spec"]["ports"] = [{"name": "z", "number": 9}]
    assert "+  - name: z" in run("diff", "-f", "-", stdin=json.dumps(manifest), check=False)
    assert "configured" in run("apply", "-f", "-", stdin=json.dumps(manifest))
    assert run("get", kind, "a", "-o", "jsonpath={.spec.ports[0].name}") == "z"
    invalid = crds.crontab("b", version, unknown=1)
    assert 'unknown field "spec.unknown"' in run("create", "-f", "-", stdin=json.dumps(invalid), check=False)
    assert "serverside-applied" in run("apply", "--server-side", "--force-conflicts", "-f", "-",
                                       stdin=json.dumps(manifest))  # fmt: skip
    assert "labeled" in run("label", kind, "a", "color=red")
    assert "a" in run("get", kind, "-l", "color=red", "--no-headers")
    assert "Name:         a" in run("describe", kind, "a")
    assert "deleted" in run("delete", kind, "a")


def _realistic_generated_crd(name: str) -> dict[str, Any]:
    """A CRD like generated ones: rules on unbounded lists, all type forms, empty fields and status."""
    text = {"type": "string"}
    spec = {
        "type": "object",
        "description": "Wanted state.",
        "required": ["size"],
        "properties": {
            "size": {
                "anyOf": [{"type": "integer"}, text],
                "pattern": "^[0-9]+(Mi|Gi)?$",
                "x-kubernetes-int-or-string": True,
            },
            "mode": {**text, "enum": ["", "fast"], "default": ""},
            "count": {"type": "integer", "format": "int32", "minimum": 0, "default": 0},
            "hosts": {"type": "array", "items": {**text, "format": "hostname"}},
            "labels": {"type": "object", "additionalProperties": text},
            "note": {**text, "nullable": True},
            "listeners": {
                "type": "array",
                "x-kubernetes-list-type": "map",
                "x-kubernetes-list-map-keys": ["name"],
                "items": {"type": "object", "required": ["name"], "properties": {"name": text}},
                "x-kubernetes-validations": [
                    {"rule": "self.all(l, l.name != 'none')", "message": "none is no name"}
                ],
            },
            "template": {
                "type": "object",
                "x-kubernetes-embedded-resource": True,
                "x-kubernetes-preserve-unknown-fields": True,
            },
        },
        "x-kubernetes-validations": [
            {"rule": "!has(oldSelf.labels) || self.labels == oldSelf.labels", "message": "labels are fixed"},
            {"rule": "!has(self.labels) || self.labels.all(k, k.size() < 64)"},
            {"rule": "type(self.size) == int || self.size.endsWith('i')"},
        ],
    }
    version = {
        "name": "v1beta1",
        "served": True,
        "storage": True,
        "additionalPrinterColumns": [
            {"name": "Size", "type": "string", "jsonPath": ".spec.size", "priority": 0, "description": ""}
        ],
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}},
        "subresources": {"status": {}},
        "selectableFields": [{"jsonPath": ".spec.mode"}],
    }
    crd_object = crds.crd(version)
    crd_object["metadata"] |= {"creationTimestamp": None, "annotations": {"made-by.example.com": name}}
    crd_object["status"] = {
        "acceptedNames": {"kind": "", "plural": ""},
        "conditions": [],
        "storedVersions": [],
    }
    return crd_object


@pytest.mark.parametrize("how", [(), ("--server-side",)], ids=["client-side", "server-side"])
def test_kubectl_diff_is_empty_after_applying_crd(apiserver: RunningServer, how: tuple[str, ...]) -> None:
    manifest = json.dumps(_realistic_generated_crd("tests"))
    assert "crontabs" in apiserver.kubectl("apply", *how, "-f", "-", stdin=manifest)
    assert apiserver.kubectl("diff", *how, "-f", "-", stdin=manifest) == ""
    apiserver.kubectl("apply", *how, "-f", "-", stdin=manifest)
