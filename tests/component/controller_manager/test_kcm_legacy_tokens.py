"""The cleaner of legacy tokens, with its own role and a real API server."""

import base64
from pathlib import Path

from control_plane.api.legacy_tokens import INVALID_SINCE, TRACKING_CONFIG_MAP
from tests.component.controller_manager.manager import Manager
from tests.support.waiting import eventually

NAMESPACE = "/api/v1/namespaces/default"
TRACKING = f"/api/v1/namespaces/kube-system/configmaps/{TRACKING_CONFIG_MAP}"


def test_unused_token_is_rejected_until_its_label_is_removed(launch, tmp_path: Path) -> None:
    server = launch()
    admin, manager, names = server.admin, Manager(server, tmp_path), ("unused", "used", "mounted", "expired")

    def secret(name: str):
        return admin.get(f"{NAMESPACE}/secrets/{name}")

    def status(name: str) -> int:
        return server.token(base64.b64decode(secret(name).json["data"]["token"]).decode()).get("/api").status

    account = {"metadata": {"name": "app"}, "secrets": [{"name": name} for name in names]}
    assert admin.post(f"{NAMESPACE}/serviceaccounts", account).status == 201
    for name in (*names, "manual"):
        metadata = {"name": name, "annotations": {"kubernetes.io/service-account.name": "app"}}
        labels = {INVALID_SINCE: "2020-01-01"} if name == "expired" else {}
        body = {"metadata": {**metadata, "labels": labels}, "type": "kubernetes.io/service-account-token"}
        assert admin.post(f"{NAMESPACE}/secrets", body).status == 201
    container = {"name": "c", "image": "i", "envFrom": [{"secretRef": {"name": "mounted"}}]}
    pod = {"metadata": {"name": "p"}, "spec": {"serviceAccountName": "app", "containers": [container]}}
    assert admin.post(f"{NAMESPACE}/pods", pod).status == 201
    eventually(
        lambda: admin.merge_patch(TRACKING, {"data": {"since": "2020-01-01"}}).status == 200, "tracking"
    )
    try:
        manager.start("--controllers=serviceaccount-token-controller")
        eventually(lambda: all(secret(name).json.get("data") for name in (*names, "manual")), "the tokens")
        manager.stop()
        # A date that no midnight during the test can overtake.
        patch = {"metadata": {"labels": {"kubernetes.io/legacy-token-last-used": "2999-01-01"}}}
        assert admin.merge_patch(f"{NAMESPACE}/secrets/used", patch).status == 200
        manager.start(
            "--controllers=legacy-serviceaccount-token-cleaner-controller",
            "--legacy-service-account-token-clean-up-period=1ms",
        )
        eventually(
            lambda: INVALID_SINCE in (secret("unused").json["metadata"].get("labels") or {}), "the label"
        )
        eventually(lambda: secret("expired").status == 404, "the deletion")
    finally:
        manager.stop()
    assert [status(name) for name in ("unused", "used", "mounted", "manual")] == [401, 200, 200, 200]
    patch = {"metadata": {"labels": {INVALID_SINCE: None}}}
    assert admin.merge_patch(f"{NAMESPACE}/secrets/unused", patch).status == 200
    assert status("unused") == 200
