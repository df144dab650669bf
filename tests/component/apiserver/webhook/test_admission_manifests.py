"""Webhooks and policies from files apply at once, are beyond the API's reach, and are reloaded."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest

from tests.component.apiserver.running_server import Launcher, RunningServer
from tests.component.apiserver.webhook.conftest import WebhookServer, config_map
from tests.support.service_logs import only_line
from tests.support.waiting import eventually

_GROUP = "admissionregistration.k8s.io/v1"
_MAPS = "/api/v1/namespaces/default/configmaps"
_POLICIES = f"/apis/{_GROUP}/validatingadmissionpolicies"
_RELOADS = "apiserver_manifest_admission_config_controller"


def write(directory: Path, name: str, *documents: dict[str, Any]) -> None:
    """Writes the file atomically, as upstream requires."""
    new = directory / f"{name}.new"
    new.write_text("\n---\n".join(json.dumps(document) for document in documents))
    new.rename(directory / name)


def write_admission_config(folder: Path, **directories: Path) -> str:
    """The ``--admission-control-config-file`` for plugins that each have a directory."""
    plugins = [
        {
            "name": plugin,
            "configuration": {
                "apiVersion": "apiserver.config.k8s.io/v1",
                "kind": "WebhookAdmissionConfiguration" if "Webhook" in plugin else f"{plugin}Configuration",
                "staticManifestsDir": str(path),
            },
        }
        for plugin, path in directories.items()
    ]
    path = folder / "admission.yaml"
    head = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration"}
    path.write_text(json.dumps({**head, "plugins": plugins}))
    return str(path)


def resource_rule(group: str, resource: str, *operations: str) -> dict[str, Any]:
    return {
        "apiGroups": [group],
        "apiVersions": ["*"],
        "operations": list(operations),
        "resources": [resource],
    }


def admission_policy(name: str, expression: str, message: str, *rules: dict[str, Any]) -> dict[str, Any]:
    return {
        "apiVersion": _GROUP,
        "kind": "ValidatingAdmissionPolicy",
        "metadata": {"name": f"{name}.static.k8s.io"},
        "spec": {
            "matchConstraints": {"resourceRules": list(rules)},
            "validations": [{"expression": expression, "message": message}],
        },
    }


def policy_binding(name: str, **spec: Any) -> dict[str, Any]:
    return {
        "apiVersion": _GROUP,
        "kind": "ValidatingAdmissionPolicyBinding",
        "metadata": {"name": f"{name}-binding.static.k8s.io"},
        "spec": {"policyName": f"{name}.static.k8s.io", "validationActions": ["Deny"], **spec},
    }


DENY_MAPS = admission_policy(
    "no-maps",
    "!object.metadata.name.startsWith('bad')",
    "not this",
    resource_rule("", "configmaps", "CREATE"),
)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    directory = tmp_path / "manifests"
    directory.mkdir()
    return directory


def test_static_manifest_admission_policy_is_enforced(launch: Launcher, tmp_path: Path, folder: Path) -> None:
    guard = admission_policy(
        "guard",
        "oldObject.metadata.?labels.protected.orValue('') != 'true'",
        "it is protected",
        resource_rule("admissionregistration.k8s.io", "*", "UPDATE", "DELETE"),
    )
    write(folder, "maps.yaml", DENY_MAPS, policy_binding("no-maps"))
    write(
        folder, "guard.json", {"apiVersion": "v1", "kind": "List", "items": [policy_binding("guard"), guard]}
    )
    server = launch(
        admission_control_config_file=write_admission_config(tmp_path, ValidatingAdmissionPolicy=folder)
    )
    admin = server.admin
    denied = admin.post(_MAPS, config_map("bad"))
    assert denied.status == 422
    assert denied.json["message"].endswith(
        "'no-maps.static.k8s.io' with binding 'no-maps-binding.static.k8s.io' denied request: not this"
    )
    assert admin.post(_MAPS, config_map("good")).status == 201
    # The API neither shows it nor takes its name, and its own policies can be protected by it alone.
    assert admin.get(_POLICIES).json["items"] == []
    reserved_name = admin.post(_POLICIES, {**guard, "metadata": {"name": "mine.static.k8s.io"}})
    assert (
        reserved_name.status == 422
        and "reserved for static manifest-based configurations" in reserved_name.json["message"]
    )
    protected = {**DENY_MAPS, "metadata": {"name": "mine", "labels": {"protected": "true"}}}
    assert admin.post(_POLICIES, protected).status == 201
    deletion = admin.request("DELETE", f"{_POLICIES}/mine")
    assert deletion.status == 422 and "it is protected" in deletion.json["message"]


def test_static_admission_manifests_are_reloaded_when_changed(
    launch: Launcher, tmp_path: Path, folder: Path
) -> None:
    server = launch(
        admission_control_config_file=write_admission_config(tmp_path, ValidatingAdmissionPolicy=folder)
    )
    admin = server.admin
    create = f"{_MAPS}?dryRun=All"
    assert admin.post(create, config_map("bad")).status == 201
    write(folder, "maps.yaml", DENY_MAPS, policy_binding("no-maps"))
    eventually(lambda: admin.post(create, config_map("bad")).status == 422, "the new policy is in force")
    write(folder, "broken.yaml", policy_binding("nobody"))
    eventually(lambda: reload_count(server, "failure"), "the bad file was noticed")
    assert admin.post(create, config_map("bad")).status == 422
    (folder / "broken.yaml").unlink()
    (folder / "maps.yaml").unlink()
    eventually(lambda: admin.post(create, config_map("bad")).status == 201, "the policy is gone")
    assert reload_count(server, "success") == 2


def reload_count(server: RunningServer, status: str) -> float:
    lines = server.admin.get("/metrics").body.decode().splitlines()
    values = [
        float(line.rpartition(" ")[2])
        for line in lines
        if line.startswith(f"{_RELOADS}_automatic_reloads_total{{")
        and 'plugin="ValidatingAdmissionPolicy"' in line
        and f'status="{status}"' in line
    ]
    return sum(values)


def test_static_manifest_webhooks_run_before_api_webhooks(
    launch: Launcher, tmp_path: Path, folder: Path, webhook_server: WebhookServer
) -> None:
    bundle = base64.b64encode(webhook_server.authority.cafile.read_bytes()).decode()

    def hooks(name: str, path: str, *rules: dict[str, Any]) -> dict[str, Any]:
        entry = {
            "name": "hook.example.com",
            "clientConfig": {"url": webhook_server.url(path), "caBundle": bundle},
            "rules": list(rules),
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
        }
        kind = "MutatingWebhookConfiguration"
        return {"apiVersion": _GROUP, "kind": kind, "metadata": {"name": name}, "webhooks": [entry]}

    write(
        folder,
        "hooks.yaml",
        hooks(
            "z.static.k8s.io",
            "/of-file",
            resource_rule("", "configmaps", "CREATE"),
            resource_rule("*", "*", "DELETE"),
        ),
    )
    server = launch(
        admission_control_config_file=write_admission_config(tmp_path, MutatingAdmissionWebhook=folder)
    )
    admin = server.admin
    configurations = f"/apis/{_GROUP}/mutatingwebhookconfigurations"
    rules = (resource_rule("", "configmaps", "CREATE"), resource_rule("*", "*", "DELETE"))
    assert admin.post(configurations, hooks("a", "/of-api", *rules)).status == 201
    webhook_server.forget()
    assert eventually(
        lambda: (
            admin.post(f"{_MAPS}?dryRun=All", config_map("a")).status == 201
            and webhook_server.received_requests("/of-api")
        ),
        "the API's webhook is known",
    )
    assert [call["path"] for call in webhook_server.received_requests()][-2:] == ["/of-file", "/of-api"]
    webhook_server.forget()
    assert admin.request("DELETE", f"{configurations}/a").status == 200
    assert [call["path"] for call in webhook_server.received_requests()] == ["/of-file"]
    webhook_server.forget()


@pytest.mark.parametrize(
    ("documents", "message"),
    [
        pytest.param([config_map("a")], "unsupported resource type v1, ConfigMap", id="kind"),
        pytest.param(
            [{**DENY_MAPS, "metadata": {"name": "mine"}}],
            'ValidatingAdmissionPolicy "mine" must have a name ending with ".static.k8s.io"',
            id="name",
        ),
        pytest.param([{**DENY_MAPS, "sepc": {}}], 'strict decoding error: unknown field "sepc"', id="field"),
        pytest.param([DENY_MAPS, DENY_MAPS], 'duplicate name "no-maps.static.k8s.io"', id="twice"),
        pytest.param(
            [admission_policy("p", "object.", "", resource_rule("", "pods", "CREATE"))],
            "compilation failed",
            id="expression",
        ),
        pytest.param(
            [policy_binding("other")],
            'references policy "other.static.k8s.io" which does not exist',
            id="reference",
        ),
        pytest.param(
            [DENY_MAPS, policy_binding("no-maps", paramRef={"name": "a", "parameterNotFoundAction": "Deny"})],
            "spec.paramRef is not supported for static manifests",
            id="parameters",
        ),
    ],
)
def test_invalid_static_admission_manifests_fail_startup(
    launch: Launcher, tmp_path: Path, folder: Path, documents: list[dict[str, Any]], message: str
) -> None:
    write(folder, "a.yaml", *documents)
    path = write_admission_config(tmp_path, ValidatingAdmissionPolicy=folder)
    server = launch(wait=False, admission_control_config_file=path)
    assert server.process.wait(60) == 1
    assert message in only_line(server.log)
