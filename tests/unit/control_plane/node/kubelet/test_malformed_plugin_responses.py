"""A socket peer may respond with anything. That is the peer's failure, not a kubelet error."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from control_plane.lib.grpc.server import Server
from control_plane.node.kubelet.cri.client import RuntimeCallError, RuntimeClient
from control_plane.node.kubelet.devices.plugin import Plugin, PluginFailed
from control_plane.node.kubelet.resource_claims.driver import ClaimError
from control_plane.node.kubelet.resource_claims.driver import Driver as ClaimDriver
from control_plane.node.kubelet.volumes.csi.client import Driver as CsiDriver
from control_plane.node.kubelet.volumes.csi.client import DriverError

#: A field that should have 15 bytes and has none.
NONSENSE = b"\x0a\x0f"
METHODS = (
    "/runtime.v1.RuntimeService/Status",
    "/v1beta1.DevicePlugin/Allocate",
    "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources",
    "/csi.v1.Node/NodeGetInfo",
)
STREAMS = ("/runtime.v1.RuntimeService/GetContainerEvents", "/v1beta1.DevicePlugin/ListAndWatch")


async def garbage_response(_: bytes) -> bytes:
    return NONSENSE


async def garbage_stream(_: bytes) -> AsyncGenerator[bytes]:
    yield NONSENSE


def runtime_client(path: str) -> RuntimeClient:
    return RuntimeClient(f"unix://{path}")


def dra_client(path: str) -> ClaimDriver:
    return ClaimDriver("d", path)


def csi_client(path: str) -> CsiDriver:
    return CsiDriver("d", path)


@pytest.mark.parametrize(
    ("connect", "ask", "failure"),
    [
        pytest.param(runtime_client, lambda client: client.status(), RuntimeCallError, id="runtime"),
        pytest.param(
            runtime_client,
            lambda client: anext(client.container_events()),
            RuntimeCallError,
            id="events-of-the-runtime",
        ),
        pytest.param(Plugin, lambda client: client.allocate_devices(["d"]), PluginFailed, id="device-plugin"),
        pytest.param(
            Plugin, lambda client: anext(client.watch_devices()), PluginFailed, id="devices-of-a-plugin"
        ),
        pytest.param(
            dra_client, lambda client: client.unprepare("n", "c", "u"), ClaimError, id="claim-driver"
        ),
        pytest.param(csi_client, lambda client: client.get_info(), DriverError, id="csi-driver"),
    ],
)
async def test_undecodable_grpc_response_raises_peer_specific_error(
    tmp_path: Path,
    connect: Callable[[str], Any],
    ask: Callable[[Any], Awaitable[Any]],
    failure: type[Exception],
) -> None:
    path = str(tmp_path / "s")
    server = Server(dict.fromkeys(METHODS, garbage_response), dict.fromkeys(STREAMS, garbage_stream))
    await server.start(path)
    peer = connect(path)
    try:
        with pytest.raises(failure, match="failed to unmarshal the received message"):
            await ask(peer)
    finally:
        await peer.close()
        await server.stop()
