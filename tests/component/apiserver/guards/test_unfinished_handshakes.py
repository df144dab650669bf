"""Connections that do not finish their handshake, against the real acceptor."""

import asyncio
import contextlib
import socket
import ssl

import pytest

from control_plane.lib.http.core import acceptor as listener


def tls_client_hello(name: str, *protocols: str) -> bytes:
    """A TLS ClientHello."""
    context, outgoing = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    if protocols:
        context.set_alpn_protocols(protocols)
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, False, name).do_handshake()
    return outgoing.read()


async def test_oldest_pending_tls_handshake_is_closed_at_connection_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listener, "PENDING_LIMIT", 2)
    bound = listener.bind("127.0.0.1", 0)

    def unreachable_protocol_factory() -> asyncio.Protocol:
        raise AssertionError("no handshake is finished here")

    acceptor = listener.Acceptor(
        bound, unreachable_protocol_factory, lambda: pytest.fail("no TLS is begun here")
    )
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


async def test_no_tls_handshake_for_client_that_disconnected_while_queued() -> None:
    bound = listener.bind("127.0.0.1", 0)
    handshakes: list[bool] = []

    def context() -> ssl.SSLContext:
        handshakes.append(True)
        return ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)

    acceptor = listener.Acceptor(bound, asyncio.Protocol, context)
    with socket.create_connection(bound.getsockname()) as client:
        client.sendall(tls_client_hello("a"))
        client.shutdown(socket.SHUT_WR)
        client.setblocking(False)
        acceptor.start()
        try:
            async with asyncio.timeout(20):
                with contextlib.suppress(ConnectionResetError):
                    await asyncio.get_running_loop().sock_recv(client, 1)
        finally:
            await acceptor.close()
    assert not handshakes
    assert acceptor.handshake_failures == 1


async def test_tls_handshake_backlog_prefers_lease_clients_and_newest_watchers() -> None:
    bound = listener.bind("127.0.0.1", 0)
    handshakes: asyncio.Queue[str] = asyncio.Queue()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.sni_callback = lambda _connection, name, _context: handshakes.put_nowait(name)
    watches = [f"watch-{number}" for number in range(40)]
    hellos = [tls_client_hello(name, "h2", "http/1.1") for name in watches]
    hellos.insert(20, tls_client_hello("lease"))
    acceptor = listener.Acceptor(bound, asyncio.Protocol, lambda: context)
    with contextlib.ExitStack() as clients:
        for client_hello in hellos:
            clients.enter_context(socket.create_connection(bound.getsockname())).sendall(client_hello)
        acceptor.start()
        try:
            async with asyncio.timeout(20):
                order = [await handshakes.get() for _ in hellos]
        finally:
            await acceptor.close()
    assert set(order[:8]) == {"lease", *watches[-7:]}
