"""Connections that do not finish their handshake, against the real acceptor."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl

import pytest

from control_plane.apiserver.server import listener


async def test_the_oldest_silent_connection_makes_room_for_the_newest(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listener, "PENDING_LIMIT", 2)
    bound = listener.bind("127.0.0.1", 0)

    def never() -> asyncio.Protocol:
        raise AssertionError("no handshake is finished here")

    acceptor = listener.Acceptor(bound, never, lambda: pytest.fail("no TLS is begun here"))
    acceptor.start()
    address = bound.getsockname()
    loop = asyncio.get_running_loop()
    clients: list[socket.socket] = []
    try:
        for _ in range(3):
            client = socket.socket()
            client.setblocking(False)
            await loop.sock_connect(client, address)
            clients.append(client)
        async with asyncio.timeout(5):
            assert await loop.sock_recv(clients[0], 1) == b""
        for client in clients[1:]:
            with pytest.raises(BlockingIOError):
                client.recv(1)
    finally:
        await acceptor.close()
        for client in clients:
            client.close()


async def test_no_handshake_is_begun_for_a_client_that_left_while_it_waited() -> None:
    bound = listener.bind("127.0.0.1", 0)
    begun: list[bool] = []

    def context() -> ssl.SSLContext:
        begun.append(True)
        return ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)

    hello = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), hello, False, "a").do_handshake()
    acceptor = listener.Acceptor(bound, asyncio.Protocol, context)
    with socket.create_connection(bound.getsockname()) as client:
        client.sendall(hello.read())
        client.shutdown(socket.SHUT_WR)
        client.setblocking(False)
        acceptor.start()
        try:
            async with asyncio.timeout(20):
                with contextlib.suppress(ConnectionResetError):
                    await asyncio.get_running_loop().sock_recv(client, 1)
        finally:
            await acceptor.close()
    assert not begun
    assert acceptor.failures == 1
