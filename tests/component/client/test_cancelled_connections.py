"""Connections that are cancelled while they are being established."""

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import Any

import pytest

from control_plane.apiserver.aggregator import transport as aggregated
from control_plane.apiserver.endpoints.connect import upstream
from control_plane.apiserver.webhook import connection as webhook
from control_plane.lib import sockets
from control_plane.lib.grpc import connection as rpc
from control_plane.lib.http import client as http11
from tests.component.conftest import Pki


@pytest.mark.parametrize(
    "make",
    [
        http11.Connection,
        webhook.Connection,
        aggregated.Connection,
        upstream.Upstream,
        lambda: rpc.Connection(lambda _: None),
    ],
    ids=["client", "webhook", "aggregator", "upstream", "rpc"],
)
async def test_cancel_right_after_tls_handshake_closes_connection(make: Callable[[], Any], pki: Pki) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pki.certfile, pki.keyfile)
    closed = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await closed.wait()
        writer.transport.abort()

    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context)
    port = server.sockets[0].getsockname()[1]

    used: list[Any] = []

    def interrupting_protocol() -> Any:
        protocol = make()
        original = protocol.connection_made

        def connection_made(transport: asyncio.BaseTransport) -> None:
            original(transport)
            used.append(transport.get_extra_info("socket"))
            task.cancel()

        protocol.connection_made = connection_made
        return protocol

    tls_context = ssl.create_default_context(cafile=pki.cafile)
    task = asyncio.create_task(
        sockets.connect(
            interrupting_protocol, host="127.0.0.1", port=port, ssl=tls_context, server_hostname="localhost"
        )
    )
    with pytest.raises(asyncio.CancelledError):
        await task
    await asyncio.sleep(0)  # asyncio closes the socket in its next round
    assert used[0].fileno() == -1
    closed.set()
    server.close()
    await server.wait_closed()


async def test_tls_handshake_timeout_grows_with_each_retry(pki: Pki, monkeypatch: pytest.MonkeyPatch) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pki.certfile, pki.keyfile)
    tls_context = ssl.create_default_context(cafile=pki.cafile)
    granted: list[float] = []
    is_silent = True
    timeout = asyncio.timeout

    def short_timeout(seconds: float) -> asyncio.Timeout:
        granted.append(seconds)
        return timeout(0.01 if is_silent and len(granted) % 2 == 0 else 60)

    monkeypatch.setattr(asyncio, "timeout", short_timeout)
    with socket.create_server(("127.0.0.1", 0)) as listening:
        pool = http11.Pool("127.0.0.1", listening.getsockname()[1], tls_context, "localhost")
        for _ in range(4):
            with pytest.raises(TimeoutError):
                await pool.connect(http11.Connection, tls_context)
        is_silent = False
        async with await asyncio.get_running_loop().create_server(
            asyncio.Protocol, sock=listening, ssl=context
        ):
            for _ in range(2):
                (await pool.connect(http11.Connection, tls_context)).abort()
    assert set(granted[::2]) == {5}, "a machine that is gone is noticed as soon as before"
    assert granted[1::2] == [5, 10, 20, 30, 30, 5]
