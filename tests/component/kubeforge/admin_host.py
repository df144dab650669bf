"""An admin host with scripted machines, for tests of rollouts."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.resources import NODES
from control_plane.client.rest import Client
from kubeforge import api_session
from kubeforge.state import local as states


class AdminHost:
    """An administrator with the state of a cluster that consists of an API server and three nodes."""

    def __init__(self, state: states.ClusterState) -> None:
        self.state = state
        for name in ("w1", "w2", "w3"):
            self.call_api(lambda api, name=name: api.create(NODES, {"metadata": {"name": name}}))
            self.set_ready_condition(name, "True", "all is well")

    def call_api[Answer](self, request: Callable[[Client], Awaitable[Answer]]) -> Answer:
        async def with_api() -> Answer:
            async with api_session.connect(self.state) as api:
                return await request(api)

        return asyncio.run(with_api())

    def set_ready_condition(self, name: str, ready: str, message: str) -> None:
        """Reports the node's status as its kubelet would."""
        condition = {"type": "Ready", "status": ready, "reason": "Kubelet", "message": message}
        status = {"status": {"conditions": [condition]}}
        self.call_api(lambda api: api.patch(NODES, name, status, subresource="status"))

    def closed(self) -> set[str]:
        """The cordoned nodes."""
        nodes = self.call_api(lambda api: api.list(NODES)).items
        return {node["metadata"]["name"] for node in nodes if node["spec"].get("unschedulable")}


@pytest.fixture
def operator(launcher: Any, tmp_path: Path) -> Iterator[AdminHost]:
    server = launcher()
    state = states.ClusterState(tmp_path / "state")
    kubeconfig = server.kubeconfig("admin", "system:masters")
    states.write_atomic(state.super_admin_kubeconfig, kubeconfig.read_bytes())
    yield AdminHost(state)
    server.stop()
