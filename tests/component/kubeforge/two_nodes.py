"""An API server with two Nodes and no kubelets, for tests that evict pods."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.api.resources import NODES, PODS, SERVICE_ACCOUNTS
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client


@pytest.fixture
async def api(launcher: Any) -> AsyncIterator[Client]:
    server = launcher()
    kubeconfig = server.kubeconfig("admin", "system:masters")
    async with Client(load_kubeconfig(str(kubeconfig))) as client:
        for name in ("w1", "w2"):
            await client.create(NODES, {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}})
        account = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}}
        await client.create(SERVICE_ACCOUNTS, account, "default")
        yield client
    server.stop()


async def make_pod(api: Client, name: str, node: str = "w1", **metadata: Any) -> None:
    pod: Object = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "default", **metadata},
        "spec": {
            "nodeName": node,
            "containers": [{"name": "c", "image": "i"}],
            "tolerations": [{"operator": "Exists"}],
        },
    }
    await api.create(PODS, pod)
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    await api.patch(PODS, name, {"status": status}, "default", subresource="status")
