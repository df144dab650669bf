"""Requests for objects that cannot be read, or whose CRD is deleted meanwhile."""

import json
import threading
from concurrent import futures
from pathlib import Path

from tests.component.apiserver.apiextensions import crds
from tests.component.apiserver.running_server import Launcher, RunningServer
from tests.component.apiserver.storage.encryption_config import etcd_flags, key_config, write_config
from tests.component.conftest import Etcd
from tests.support.waiting import eventually

UNSAFE = {"ignoreStoreReadErrorWithClusterBreakingPotential": True}
RBAC = "/apis/rbac.authorization.k8s.io/v1/namespaces/default"


def test_listing_during_crd_deletion_returns_200_or_404(launch: Launcher, etcd: Etcd) -> None:
    server = launch(**etcd_flags(etcd))
    admin, done, crd = server.admin, threading.Event(), crds.crd()
    path = f"/apis/{crd['spec']['group']}/v1/crontabs"

    def keep_listing() -> set[int]:
        statuses = set()
        while not done.is_set():
            statuses.add(admin.get(path).status)
        return statuses

    with futures.ThreadPoolExecutor(8) as pool:
        listers = [pool.submit(keep_listing) for _ in range(8)]
        try:
            for _ in range(5):
                crds.create(admin, crd)
                admin.request("DELETE", f"{crds.CRDS}/{crd['metadata']['name']}")
                eventually(lambda: admin.get(f"{crds.CRDS}/{crd['metadata']['name']}").status == 404)
        finally:
            done.set()
    assert set().union(*(lister.result() for lister in listers)) == {200, 404}
    assert "Traceback" not in server.log


def test_undecodable_object_can_be_deleted_with_unsafe_delete_permission(
    launch: Launcher, tmp_path: Path
) -> None:
    resources = ["secrets", "serviceaccounts", "horizontalpodautoscalers.autoscaling", "*.lost.example.com"]

    def start(key: str) -> RunningServer:
        config = write_config(tmp_path / "encryption.yaml", (resources, [{"secretbox": key_config(key)}]))
        return launch(datastore=f"sqlite:///{tmp_path}/store.db", encryption_provider_config=config)

    server = start("key1")
    target = {
        "scaleTargetRef": {"kind": "Deployment", "name": "d", "apiVersion": "apps/v1"},
        "maxReplicas": 1,
    }
    custom = crds.create(server.admin, crds.crd(group="lost.example.com"))
    objects = {
        "/api/v1/namespaces/default/secrets": {},
        "/api/v1/namespaces/default/serviceaccounts": {},
        "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers": {"spec": target},
        f"{custom}/namespaces/default/crontabs": crds.crontab("lost", "lost.example.com/v1"),
    }
    for path, obj in objects.items():
        assert server.admin.post(path, {"metadata": {"name": "lost"}, **obj}).status == 201
    binding = {
        "roleRef": {"kind": "ClusterRole", "name": "edit"},
        "subjects": [{"kind": "User", "name": "ana"}],
    }
    server.admin.post(f"{RBAC}/rolebindings", {"metadata": {"name": "ana"}, **binding})
    server.stop()

    server = start("key2")
    admin = server.admin
    denied = server.user("ana").request("DELETE", "/api/v1/namespaces/default/secrets/lost", UNSAFE)
    assert denied.status == 403 and "unsafe-delete-ignore-read-errors" in denied.json["message"]
    secret = "/api/v1/namespaces/default/secrets/lost"
    dry_run = json.dumps({**UNSAFE, "dryRun": ["All"]})
    assert "Success" in server.kubectl("delete", "--raw", secret, "-f", "-", stdin=dry_run)
    for path in objects:
        assert admin.request("DELETE", path, UNSAFE).status == 422
        assert admin.request("DELETE", f"{path}/lost", {**UNSAFE, "dryRun": ["All"]}).status == 200
        assert admin.request("DELETE", f"{path}/lost").status == 500
        assert admin.request("DELETE", f"{path}/lost", UNSAFE).json["status"] == "Success"
        assert admin.get(path).json["items"] == []
