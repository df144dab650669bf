"""``componentstatuses``: virtual objects built from the components' current responses."""

import asyncio
import socket
import ssl
from pathlib import Path

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.registry import component_status
from control_plane.apiserver.registry.interface import ListOptions
from control_plane.apiserver.request import RequestContext, RequestInfo, UserInfo
from tests.component.apiserver.running_server import Authority


def _request_context() -> RequestContext:
    return RequestContext(
        info=RequestInfo(is_resource_request=True, path="/", verb="list"), user=UserInfo("alice")
    )


async def _healthy_probe() -> tuple[bool, str]:
    return True, "ok"


async def test_component_status_probes_health_on_read() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))  # not listening: connections are refused
        port = unused.getsockname()[1]
        registry = component_status.ComponentStatusRegistry(
            {"scheduler": lambda: component_status.probe_healthz(port), "etcd-0": _healthy_probe}
        )
        context = _request_context()
        listing = await registry.list(context, "", ListOptions())
    address = f"127.0.0.1:{port}"
    message = f'Get "https://{address}/healthz": dial tcp {address}: connect: connection refused'
    assert [entry.decode()["conditions"] for entry in listing.page.entries] == [
        [{"type": "Healthy", "status": "False", "message": message}],
        [{"type": "Healthy", "status": "True", "message": "ok"}],
    ]
    assert context.warnings == ["v1 ComponentStatus is deprecated in v1.19+"]


@pytest.mark.parametrize(
    ("response", "healthy", "message"),
    [
        pytest.param(b"200 OK\r\nContent-Length: 2\r\n\r\nok", True, "ok", id="healthy"),
        pytest.param(b"500 Error\r\nContent-Length: 0\r\n\r\n", False, "statuscode: 500", id="unhealthy"),
        pytest.param(b"200 OK\r\nContent-Length: 9\r\n\r\nok", False, "unexpected EOF", id="truncated"),
    ],
)
async def test_component_status_probe_reports_response(
    tmp_path: Path, response: bytes, healthy: bool, message: str
) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 " + response)
        writer.transport.abort()

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*Authority(tmp_path).issue("scheduler", usage="server", names=("localhost",)))
    async with await asyncio.start_server(respond, "127.0.0.1", 0, ssl=context) as server:
        result = await component_status.probe_healthz(server.sockets[0].getsockname()[1])
    assert result[0] == healthy and result[1].endswith(message)


async def test_component_status_is_found_by_name_or_field_selector() -> None:
    registry = component_status.ComponentStatusRegistry(
        {"scheduler": _healthy_probe, "etcd-0": _healthy_probe}
    )
    fetched = await registry.get(_request_context(), "", "etcd-0")
    assert isinstance(fetched, dict) and fetched["metadata"] == {"name": "etcd-0"}
    listing = await registry.list(_request_context(), "", ListOptions(field_selector="metadata.name=etcd-0"))
    assert [entry.name for entry in listing.page.entries] == ["etcd-0"]
    with pytest.raises(StatusError) as raised:
        await registry.get(_request_context(), "", "etcd-9")
    assert raised.value.code == 404
