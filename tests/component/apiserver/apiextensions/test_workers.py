"""With several worker processes, each one discovers CRDs independently."""

import time

from tests.component.apiserver.apiextensions import crds
from tests.component.apiserver.apiextensions.etcd_flags import etcd_flags
from tests.component.apiserver.running_server import Client, Launcher
from tests.component.conftest import Etcd


def wait_for_status(client: Client, path: str, status: int) -> None:
    deadline = time.monotonic() + 60
    while client.get(path).status != status:
        assert time.monotonic() < deadline, path


def test_every_apiserver_worker_serves_new_crd(launch: Launcher, etcd: Etcd) -> None:
    server = launch(workers="2", **etcd_flags(etcd))  # type: ignore[arg-type]
    crd = crds.crd()
    base = crds.create(server.admin, crd)
    path, version = f"{base}/namespaces/default/crontabs", base.removeprefix("/apis/")
    # Each request is a connection of its own: both workers get some.
    for number in range(20):
        assert server.admin.post(path, crds.crontab(f"a{number}", version)).status == 201
    for _ in range(20):
        assert len(server.admin.get(path).json["items"]) == 20
    assert server.admin.request("DELETE", f"{crds.CRDS}/{crd['metadata']['name']}").status == 200
    wait_for_status(server.admin, f"{crds.CRDS}/{crd['metadata']['name']}", 404)
    for _ in range(20):
        wait_for_status(server.admin, path, 404)


def test_two_servers_share_crds_and_custom_resources(launch: Launcher, etcd: Etcd) -> None:
    first, second = (launch(**etcd_flags(etcd)) for _ in range(2))  # type: ignore[arg-type]
    crd = crds.crd()
    base = crds.create(first.admin, crd)
    path, version = f"{base}/namespaces/default/crontabs", base.removeprefix("/apis/")
    assert first.admin.post(path, crds.crontab("a", version)).status == 201
    assert second.admin.get(f"{path}/a").json["spec"]["image"] == "busybox"
    assert second.admin.request("DELETE", f"{crds.CRDS}/{crd['metadata']['name']}").status == 200
    for server in (first, second):
        wait_for_status(server.admin, path, 404)
