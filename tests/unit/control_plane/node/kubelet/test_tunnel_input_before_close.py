"""Input to exec or port-forward arrives complete when the client closes TLS right behind it."""

import asyncio
import socket
import ssl
import time

import uvloop

from control_plane.component_base import serving
from control_plane.lib.http import server as http

UPGRADE = b"POST /exec/a/b/c HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\r\n"
PARTS = (bytes(270_000), bytes(50_000))


def send(port: int) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with context.wrap_socket(socket.create_connection(("127.0.0.1", port), timeout=20)) as connection:
        for part in (UPGRADE, *PARTS):
            connection.sendall(part)
            time.sleep(0.05)
    time.sleep(0.05)


async def receive() -> bytes:
    sent_event, received = asyncio.Event(), asyncio.Future[bytes]()

    async def read_late(client: http.RawStream) -> None:
        await sent_event.wait()
        parts = []
        while data := await client.read():
            parts.append(data)
        received.set_result(b"".join(parts))

    async def upgrade(_: http.Request) -> http.Response:
        return http.Upgrade(read_late)

    server = http.Server(upgrade)
    port = await server.start("127.0.0.1", 0, serving.self_signed_context("localhost"))
    try:
        await asyncio.to_thread(send, port)
        sent_event.set()
        return await asyncio.wait_for(received, 60)
    finally:
        await server.stop()


def test_exec_input_received_while_tunnel_is_paused_is_not_lost() -> None:
    assert len(uvloop.run(receive())) == sum(map(len, PARTS))
