"""One API server, controller manager and node for all tests here. They need root."""

from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from tests.component.controller_manager.manager import Cluster, Manager
from tests.component.live_apiserver import launcher  # noqa: F401  (a fixture)
from tests.component.node_storage.storage_node import StorageNode


@pytest.fixture(scope="module")
def machines(
    launcher: Any,  # noqa: F811
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[Manager, StorageNode]]:
    server = launcher()
    manager, node = Manager(server, tmp_path_factory.mktemp("kcm")), StorageNode(server)
    # A busy machine would cost it its lease, and nobody else is there to lead.
    manager.start("--leader-elect=false")
    node.start()
    try:
        yield manager, node
    finally:
        node.close()
        manager.stop()
        server.stop()


@pytest.fixture
def node(machines: tuple[Manager, StorageNode]) -> StorageNode:
    return machines[1]


@pytest.fixture
async def cluster(machines: tuple[Manager, StorageNode]) -> AsyncIterator[Cluster]:
    manager, node = machines
    async with Client(load_kubeconfig(str(manager.server.kubeconfig())), "test") as client:
        if not getattr(node, "installed", False):
            await node.install(client)
            node.installed = True
        yield Cluster(client, manager)
