"""Fixtures for a real API server process.

``apiserver``: one server on SQLite, shared by the session; each test uses its own ``namespace``. ``launch``:
starts more servers with flags that the test chooses. ``scheduled``: a pod that runs on a node with a fake
``kubelet``.
"""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.component.apiserver.fake_kubelet import FakeKubelet
from tests.component.apiserver.running_server import Launcher, RunningServer, pod
from tests.support import forked_programs


@pytest.fixture(scope="session")
def launcher(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Launcher]:
    launcher = Launcher(tmp_path_factory.mktemp("apiserver"))
    yield launcher
    launcher.close()


@pytest.fixture
def launch(launcher: Launcher) -> Iterator[Launcher]:
    """Starts servers for one test."""
    before = len(launcher.servers)
    yield launcher
    for server in launcher.servers[before:]:
        server.stop()
    del launcher.servers[before:]


@pytest.fixture(scope="session")
def apiserver(launcher: Launcher) -> RunningServer:
    """The server that tests share. It is not forked, because some of them measure its memory."""
    with forked_programs.disabled():
        return launcher()


_names = iter(range(1_000_000))


@pytest.fixture
def namespace(apiserver: RunningServer) -> str:
    """A namespace for this test only, with the ServiceAccount that pods need."""
    name = f"test-{next(_names)}"
    admin = apiserver.admin
    assert admin.post("/api/v1/namespaces", {"metadata": {"name": name}}).status == 201
    account = admin.post(f"/api/v1/namespaces/{name}/serviceaccounts", {"metadata": {"name": "default"}})
    assert account.status == 201
    return name


@pytest.fixture
def kubelet(launcher: Launcher) -> Iterator[FakeKubelet]:
    certificate, key = launcher.authority.issue("system:node:n", ("system:nodes",), usage="server")
    with FakeKubelet(certificate, key, str(launcher.authority.cafile)) as running:
        yield running


@pytest.fixture
def scheduled(apiserver: RunningServer, namespace: str, kubelet: FakeKubelet) -> Iterator[str]:
    """The path of a running pod ``p`` on a node whose kubelet is the fake one."""
    admin = apiserver.admin
    node = f"node-{namespace}"
    assert admin.post("/api/v1/nodes", {"metadata": {"name": node}}).status == 201
    status = {
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": kubelet.port}},
    }
    assert admin.merge_patch(f"/api/v1/nodes/{node}/status", {"status": status}).status == 200
    path = f"/api/v1/namespaces/{namespace}/pods"
    body: dict[str, Any] = pod("p")
    body["spec"] |= {"nodeName": node}
    assert admin.post(path, body).status == 201
    containers = [
        {"name": "c", "ready": True, "restartCount": 0, "image": "", "imageID": "", "started": True}
    ]
    running = {"status": {"phase": "Running", "containerStatuses": containers}}
    assert admin.merge_patch(f"{path}/p/status", running).status == 200
    yield f"{path}/p"
    admin.request("DELETE", f"/api/v1/nodes/{node}")
