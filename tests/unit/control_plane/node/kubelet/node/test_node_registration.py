"""Which fields of its Node the kubelet writes, and which it leaves to others."""

import asyncio
from typing import Any

from control_plane.api import resources
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.node import lease, status, status_updater
from tests.unit.control_plane.client.fake_server import FakeServer
from tests.unit.control_plane.node.kubelet.status_inputs import status_input


class Api:
    """An API server that has one node."""

    def __init__(self, node: dict[str, Any]) -> None:
        self.node = node
        self.patches: list[dict[str, Any]] = []

    async def get(self, *_: object) -> dict[str, Any]:
        return self.node

    async def patch(self, _: object, __: str, change: dict[str, Any], **___: object) -> dict[str, Any]:
        self.patches.append(change)
        return self.node


async def test_external_cloud_gets_provided_node_ip_and_keeps_its_addresses() -> None:
    addresses = [{"type": "ExternalIP", "address": "203.0.113.9"}, {"type": "Hostname", "address": "n"}]
    api = Api({"metadata": {"name": "n", "uid": "u"}, "status": {"addresses": addresses}})

    async def compute(_: object) -> status.NodeStatusInput:
        return status_input(external_cloud=True)

    updater = status_updater.NodeStatusUpdater(
        api,  # type: ignore[arg-type]
        FakeClock(),
        name="n",
        compute=compute,
        labels={},
        taints=(),
        register=True,
        update_seconds=10,
        report_seconds=300,
        provided_ips=("192.0.2.1",),
        changed=asyncio.Event(),
        on_registered=lambda _: None,
        record=lambda *_: None,
    )
    running = asyncio.create_task(updater.run())
    await FakeClock.settle()
    running.cancel()
    metadata, status_patch = api.patches
    assert metadata["metadata"]["annotations"]["alpha.kubernetes.io/provided-node-ip"] == "192.0.2.1"
    assert "addresses" not in status_patch["status"]
    assert status_patch["status"]["nodeInfo"]


class NodeServer(FakeServer):
    async def patch(self, resource: Any, name: str, _: Any, **__: object) -> Any:  # type: ignore[override]
        return await self.get(resource, name)

    def store(self, resource: Any, obj: Any, event: str = "MODIFIED") -> Any:
        return super().store(
            resource, {**obj, "metadata": {**obj["metadata"], "uid": f"u{self.version}"}}, event
        )


async def test_deleted_node_is_not_created_again_but_a_restored_one_is_used() -> None:
    server: Any = NodeServer()
    registered_uids: list[str] = []

    async def compute(_: object) -> status.NodeStatusInput:
        return status_input()

    updater = status_updater.NodeStatusUpdater(
        server,
        FakeClock(),
        name="n",
        compute=compute,
        labels={},
        taints=(),
        register=True,
        update_seconds=1000,
        report_seconds=1000,
        provided_ips=(),
        changed=asyncio.Event(),
        on_registered=lambda node: registered_uids.append(node["metadata"]["uid"]),
        record=lambda *_: None,
    )
    running = asyncio.create_task(updater.run())
    await FakeClock.settle()
    node = await server.get(resources.NODES, "n")
    server.remove(resources.NODES, "n", "")
    updater.on_delete(node)
    await FakeClock.settle()
    assert not server.objects
    await lease.LeaseController(server, FakeClock(), "n", 40, str, lambda: updater.is_node_deleted).renew()
    assert not server.objects

    restored = server.store(resources.NODES, node)
    updater.on_add(restored)
    await FakeClock.settle()
    running.cancel()
    assert registered_uids == [node["metadata"]["uid"], restored["metadata"]["uid"]]
    assert not updater.is_node_deleted
