"""The API server's guards for upstream's security advisories. docs/advisories.md names these tests."""

import asyncio
import json
import uuid
from typing import Any

import pytest

from tests.component.apiserver.apiextensions import crds
from tests.component.apiserver.fake_kubelet import FakeKubelet
from tests.component.apiserver.running_server import Launcher, RunningServer
from tests.component.apiserver.webhook.conftest import Hooks, config_map
from tests.support.waiting import eventually

UPGRADE = {"Connection": "Upgrade", "Upgrade": "SPDY/3.1", "X-Stream-Protocol-Version": "v4.channel.k8s.io"}


def bind_role(apiserver: RunningServer, user: str, role: str) -> None:
    subjects = [{"kind": "User", "name": user}]
    binding = {
        "metadata": {"name": user},
        "roleRef": {"kind": "ClusterRole", "name": role},
        "subjects": subjects,
    }
    assert (
        apiserver.admin.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).status == 201
    )


@pytest.mark.parametrize("subresource", ["exec", "attach", "portforward", "log", "node-proxy"])
def test_redirect_from_a_kubelet_is_neither_followed_nor_passed_on(
    apiserver: RunningServer, scheduled: str, kubelet: FakeKubelet, subresource: str
) -> None:
    requests = []

    async def redirect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        target = b"https://localhost:%d/exec/other/pod/c" % kubelet.port
        writer.write(b"HTTP/1.1 302 Found\r\nLocation: %b\r\nContent-Length: 0\r\n\r\n" % target)
        writer.close()

    kubelet.override = redirect
    path = f"{scheduled}/{subresource}?command=sh&stdout=true&ports=80"
    if subresource == "node-proxy":
        path = f"/api/v1/nodes/{apiserver.admin.get(scheduled).json['spec']['nodeName']}/proxy/exec/a/b/c"
    method, headers = ("GET", {}) if subresource == "log" else ("POST", UPGRADE)
    response = apiserver.admin.request(method, path, headers=headers)
    assert response.status > 300 and "Location" not in response.headers
    assert len(requests) == 1


def test_redirect_from_a_webhook_is_not_followed(apiserver: RunningServer, hooks: Hooks) -> None:
    hooks.server.set_behavior(
        "/moved", raw="", status=307, headers={"Location": hooks.server.url("/internal")}
    )
    hooks.register("validating", hooks.webhook_entry("/moved"))
    path = f"/api/v1/namespaces/{hooks.namespace}/configmaps?dryRun=All"
    eventually(lambda: apiserver.admin.post(path, config_map("c")).status == 500, "the webhook fails")
    assert hooks.server.received_requests("/moved") and not hooks.server.received_requests("/internal")


@pytest.mark.parametrize("subresource", ["", "/status"])
def test_webhook_sees_the_stored_node_as_the_old_object(
    apiserver: RunningServer, hooks: Hooks, subresource: str
) -> None:
    name = hooks.namespace
    node = {
        "metadata": {"name": name, "labels": {"test": name, "tier": "old"}},
        "spec": {"unschedulable": True},
    }
    stored = apiserver.admin.post("/api/v1/nodes", node).json
    rule = {
        "operations": ["UPDATE"],
        "apiGroups": [""],
        "apiVersions": ["v1"],
        "resources": ["nodes", "nodes/*"],
    }
    selectors = {"namespaceSelector": {}, "objectSelector": {"matchLabels": {"test": name}}}
    hooks.register("validating", hooks.webhook_entry("/nodes", rules=[rule], **selectors))
    patch = {
        "metadata": {"labels": {"tier": "new"}},
        "spec": {"unschedulable": False},
        "status": {"phase": "Running"},
    }

    def reviews() -> list[dict[str, Any]]:
        assert (
            apiserver.admin.merge_patch(f"/api/v1/nodes/{name}{subresource}?dryRun=All", patch).status == 200
        )
        return hooks.server.received_requests("/nodes")

    request = eventually(reviews, "a review")[0]["body"]["request"]
    apiserver.admin.request("DELETE", f"/api/v1/nodes/{name}")
    assert request["oldObject"] == stored
    assert request["object"]["metadata"]["labels"]["tier"] == "new"


def test_path_traversal_cannot_reach_other_custom_resources(apiserver: RunningServer, namespace: str) -> None:
    readable = crds.crd()
    group = readable["spec"]["group"]
    hidden = crds.crd(group=group, names={"plural": "vaults", "kind": "Vault"})
    hidden["metadata"]["name"] = f"vaults.{group}"
    root = crds.create(apiserver.admin, readable)
    crds.create(apiserver.admin, hidden)
    vault = {**crds.crontab("top-secret", root.removeprefix("/apis/")), "kind": "Vault"}
    assert apiserver.admin.post(f"{root}/namespaces/{namespace}/vaults", vault).status == 201
    rules = [{"apiGroups": [group], "resources": ["crontabs"], "verbs": ["get", "list"]}]
    role = {"metadata": {"name": namespace}, "rules": rules}
    assert apiserver.admin.post("/apis/rbac.authorization.k8s.io/v1/clusterroles", role).status == 201
    bind_role(apiserver, namespace, namespace)
    reader = apiserver.user(namespace)
    eventually(lambda: reader.get(f"{root}/crontabs").status == 200, "the binding")
    for path in (
        "namespaces/../crontabs",
        "namespaces/%2e%2e/crontabs",
        "namespaces/..%2Fvaults/crontabs",
        f"namespaces/{namespace}/crontabs/..%2F..%2Fvaults%2F{namespace}%2Ftop-secret",
        "crontabs?fieldSelector=metadata.namespace=..",
    ):
        assert b"cronSpec" not in reader.get(f"{root}/{path}").body, path


def test_edit_role_cannot_write_endpoints(apiserver: RunningServer, namespace: str) -> None:
    bind_role(apiserver, namespace, "edit")
    editor, scope = apiserver.user(namespace), f"namespaces/{namespace}"
    eventually(lambda: editor.get(f"/api/v1/{scope}/endpoints").status == 200, "the binding")
    for path in (f"/api/v1/{scope}/endpoints", f"/apis/discovery.k8s.io/v1/{scope}/endpointslices"):
        assert editor.post(path, {"metadata": {"name": "web"}}).status == 403


def test_tokens_are_not_logged_at_the_highest_verbosity(launch: Launcher) -> None:
    server, token = launch(v="10"), uuid.uuid4().hex
    assert server.token(token).get("/api").status == 401
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}}
    response = server.admin.post("/apis/authentication.k8s.io/v1/tokenreviews", review)
    assert not json.loads(response.body)["status"].get("authenticated")
    server.stop()
    assert server.log and token not in server.log
