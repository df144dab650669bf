"""Input to exec or port-forward arrives complete when the client closes TLS right behind it."""

from __future__ import annotations

import asyncio
import socket
import ssl
import time

import uvloop

from control_plane.component_base import serving
from control_plane.node.kubelet.server import tunnel

UPGRADE = b"POST /exec/a/b/c HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\r\n"
PARTS = (bytes(10_000), bytes(50_000))


def send(port: int) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with context.wrap_socket(socket.create_connection(("127.0.0.1", port), timeout=20)) as connection:
        for part in (UPGRADE, *PARTS):
            connection.sendall(part)
            time.sleep(0.05)
    time.sleep(0.05)


async def receive() -> bytes:
    reader = asyncio.StreamReader(limit=1000)

    def upgraded(head: tunnel.Head, rest: bytes, transport: asyncio.Transport) -> None:
        transport.set_protocol(protocol := asyncio.StreamReaderProtocol(reader))
        protocol.connection_made(transport)
        reader.feed_data(rest)

    context = serving.self_signed_context("localhost")
    loop = asyncio.get_running_loop()
    async with await loop.create_server(
        lambda: tunnel.Switch(asyncio.Protocol, upgraded), "127.0.0.1", 0, ssl=context
    ) as server:
        await asyncio.to_thread(send, server.sockets[0].getsockname()[1])
        return await reader.read()


def test_input_that_arrives_while_the_tunnel_is_paused_is_kept() -> None:
    assert len(uvloop.run(receive())) == sum(map(len, PARTS))
