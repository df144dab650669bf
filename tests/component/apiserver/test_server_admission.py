"""Admission plugins that are configured by a file, on a running server."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.component.apiserver.access_webhook import AccessWebhook
from tests.component.apiserver.running_server import Launcher, RunningServer, pod


def _review_images(review: dict[str, Any]) -> dict[str, Any]:
    denied = [item["image"] for item in review["spec"]["containers"] if "evil" in item["image"]]
    return {"allowed": not denied, **({"reason": f"{denied[0]} is on the list"} if denied else {})}


@pytest.fixture(scope="module")
def webhook(launcher: Launcher) -> Iterator[AccessWebhook]:
    webhook = AccessWebhook(launcher.authority, launcher.folder, _review_images)
    yield webhook
    webhook.close()


def write_admission_config(folder: Path, webhook: AccessWebhook) -> Path:
    """Writes the plugins' configurations, one of them in a separate file."""
    events = {
        "apiVersion": "eventratelimit.admission.k8s.io/v1alpha1",
        "kind": "Configuration",
        "limits": [{"type": "Namespace", "qps": 1, "burst": 3}],
    }
    (folder / "events.yaml").write_text(yaml.safe_dump(events))
    plugins = [
        {"name": "EventRateLimit", "path": str(folder / "events.yaml")},
        {
            "name": "PodNodeSelector",
            "configuration": {"podNodeSelectorPluginConfig": {"clusterDefaultNodeSelector": "pool=default"}},
        },
        {
            "name": "PodTolerationRestriction",
            "configuration": {
                "apiVersion": "podtolerationrestriction.admission.k8s.io/v1alpha1",
                "kind": "Configuration",
                "default": [{"key": "pool", "operator": "Exists"}],
            },
        },
        {
            "name": "PodSecurity",
            "configuration": {
                "apiVersion": "pod-security.admission.config.k8s.io/v1",
                "kind": "PodSecurityConfiguration",
                "defaults": {"enforce": "baseline", "warn": "restricted"},
            },
        },
        {
            "name": "ResourceQuota",
            "configuration": {
                "apiVersion": "apiserver.config.k8s.io/v1",
                "kind": "ResourceQuotaConfiguration",
                "limitedResources": [
                    {"resource": "persistentvolumeclaims", "matchContains": ["requests.storage"]}
                ],
            },
        },
        {
            "name": "ImagePolicyWebhook",
            "configuration": {"imagePolicy": {"kubeConfigFile": str(webhook.kubeconfig), "allowTTL": 60}},
        },
    ]
    path = folder / "admission.yaml"
    document = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration"}
    path.write_text(yaml.safe_dump({**document, "plugins": plugins}))
    return path


@pytest.fixture(scope="module")
def server(launcher: Launcher, webhook: AccessWebhook) -> Iterator[RunningServer]:
    path = write_admission_config(launcher.folder, webhook)
    plugins = (
        "PodNodeSelector,PodTolerationRestriction,EventRateLimit,ImagePolicyWebhook,NamespaceAutoProvision,"
        "AlwaysPullImages,OwnerReferencesPermissionEnforcement,ExtendedResourceToleration,DenyServiceExternalIPs"
    )
    server = launcher(**{"enable-admission-plugins": plugins, "admission-control-config-file": str(path)})
    yield server
    server.stop()
    launcher.servers.remove(server)


def create_default_service_account(server: RunningServer, namespace: str) -> None:
    """Creates the default ServiceAccount. One of the plugins then creates the namespace."""
    created = server.admin.post(
        f"/api/v1/namespaces/{namespace}/serviceaccounts", {"metadata": {"name": "default"}}
    )
    assert created.status == 201, created.json


def test_pod_passes_all_configured_admission_plugins(server: RunningServer, webhook: AccessWebhook) -> None:
    create_default_service_account(server, "all")
    created = server.admin.post("/api/v1/namespaces/all/pods", pod("p"))
    assert created.status == 201, created.json
    spec = created.json["spec"]
    assert spec["nodeSelector"] == {"pool": "default"}
    assert {"key": "pool", "operator": "Exists"} in spec["tolerations"]
    assert spec["containers"][0]["imagePullPolicy"] == "Always"
    assert "would violate PodSecurity" in (created.headers.get("Warning") or "")
    assert webhook.reviews[-1]["spec"]["namespace"] == "all"


def test_image_policy_webhook_rejects_denied_image(server: RunningServer) -> None:
    create_default_service_account(server, "images")
    evil = pod("p")
    evil["spec"]["containers"][0]["image"] = "example.com/evil:1"
    rejected = server.admin.post("/api/v1/namespaces/images/pods", evil)
    assert rejected.status == 403
    assert rejected.json["message"] == (
        'pods "p" is forbidden: image policy webhook backend denied one or more images: example.com/evil:1 '
        "is on "
        "the list"
    )


def test_pod_security_enforces_configured_default_level(server: RunningServer) -> None:
    create_default_service_account(server, "level")
    violating = pod("p")
    violating["spec"]["hostNetwork"] = True
    rejected = server.admin.post("/api/v1/namespaces/level/pods", violating)
    assert rejected.status == 403
    assert (
        'violates PodSecurity "baseline:latest": host namespaces (hostNetwork=true)'
        in rejected.json["message"]
    )


def test_event_rate_limit_returns_429(server: RunningServer) -> None:
    create_default_service_account(server, "noisy")
    involved = {"kind": "Pod", "namespace": "noisy", "name": "p"}
    statuses = [
        server.admin.post(
            "/api/v1/namespaces/noisy/events",
            {"metadata": {"name": f"e{number}"}, "involvedObject": involved},
        )
        for number in range(5)
    ]
    assert [response.status for response in statuses[:3]] == [201, 201, 201]
    rejected = [response for response in statuses if response.status == 429]
    assert (
        rejected
        and rejected[0].json["message"] == "Too many requests: limit reached on type Namespace for key noisy"
    )
    assert "retryAfterSeconds" not in rejected[0].json.get("details", {})


def test_limited_resource_is_rejected_without_matching_quota(server: RunningServer) -> None:
    create_default_service_account(server, "claims")
    claim = {
        "metadata": {"name": "c"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    }
    path = "/api/v1/namespaces/claims/persistentvolumeclaims"
    rejected = server.admin.post(path, claim)
    assert rejected.status == 403
    assert "insufficient quota to consume: requests.storage" in rejected.json["message"]
    quota = {"metadata": {"name": "q"}, "spec": {"hard": {"requests.storage": "5Gi"}}}
    assert server.admin.post("/api/v1/namespaces/claims/resourcequotas", quota).status == 201
    assert server.admin.post(path, claim).status == 201


def test_deny_service_external_ips_rejects_service(server: RunningServer) -> None:
    create_default_service_account(server, "addresses")
    service = {"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}], "externalIPs": ["1.2.3.4"]}}
    rejected = server.admin.post("/api/v1/namespaces/addresses/services", service)
    assert rejected.status == 403
    assert "Use of external IPs is denied by admission control" in rejected.json["message"]


@pytest.mark.parametrize(
    ("plugin", "document", "said"),
    [
        pytest.param("EventRateLimit", {"limits": []}, "EventRateLimit: expected eventratelimit", id="kind"),
        pytest.param(
            "PodSecurity",
            {
                "apiVersion": "pod-security.admission.config.k8s.io/v1",
                "kind": "PodSecurityConfiguration",
                "defaults": {"enforced": "baseline"},
            },
            "PodSecurity: unknown field 'defaults.enforced' (did you mean 'enforce'?)",
            id="near-miss",
        ),
        pytest.param(
            "ImagePolicyWebhook",
            {"imagePolicy": {"kubeConfigFile": "/nowhere/k.conf"}},
            "/nowhere/k.conf",
            id="no-kubeconfig",
        ),
    ],
)
def test_invalid_admission_config_gives_one_line_error(
    launch: Launcher, tmp_path: Path, plugin: str, document: dict[str, Any], said: str
) -> None:
    path = tmp_path / "admission.yaml"
    head = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration"}
    path.write_text(yaml.safe_dump({**head, "plugins": [{"name": plugin, "configuration": document}]}))
    server = launch(
        wait=False,
        **{"enable-admission-plugins": plugin, "admission-control-config-file": str(path)},
    )
    assert server.process.wait(60) == 1
    lines = [line for line in server.log.splitlines() if said in line]
    assert len(lines) == 1, server.log
    assert "Traceback" not in server.log
