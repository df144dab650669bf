"""A proxied stream arrives complete when its sender closes right behind the data, and breaks if it broke."""

import asyncio
import contextlib
import http.client
import random
import socket
import ssl
import struct
import time
from collections.abc import Callable, Iterator
from concurrent import futures

import pytest
import uvloop

from control_plane.apiserver.endpoints.connect import spdy, upstream
from control_plane.lib.http import client
from tests.component.apiserver.kubectl_command import kubectl
from tests.component.apiserver.running_server import RunningServer

DATA = random.Random(1).randbytes(1 << 20) * 8
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
UPGRADED = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n"
UPGRADED += b"X-Stream-Protocol-Version: v4.channel.k8s.io\r\n\r\n"
#: Which bytes are in flight at the close depends on timing, so each transfer is repeated.
ROUNDS = 2


class Backend:
    """A TLS server that runs one script for each connection and then closes it at once, as Go servers do."""

    def __init__(self, server: RunningServer, pool: futures.Executor, listener: socket.socket) -> None:
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(
            *server.authority.issue("system:node:n", ("system:nodes",), usage="server")
        )
        self._pool, self._listener = pool, listener
        listener.settimeout(20)
        self.port = listener.getsockname()[1]

    def run(self, script: Callable[[ssl.SSLSocket], object]) -> futures.Future[object]:
        def serve() -> object:
            with self._context.wrap_socket(self._listener.accept()[0], server_side=True) as connection:
                connection.settimeout(20)
                read_head(connection)
                return script(connection)

        return self._pool.submit(serve)

    def send(self, data: bytes) -> None:
        self.run(lambda connection: send_and_close(connection, data))


@pytest.fixture
def kubelet(apiserver: RunningServer) -> Iterator[Backend]:
    with socket.create_server(("127.0.0.1", 0)) as listener, futures.ThreadPoolExecutor(1) as pool:
        yield Backend(apiserver, pool, listener)


def read_head(connection: ssl.SSLSocket) -> bytes:
    head = b""
    while not head.endswith(b"\r\n\r\n") and (byte := connection.recv(1)):
        head += byte
    return head


def send_and_close(connection: ssl.SSLSocket, data: bytes) -> None:
    connection.sendall(data)
    connection.setblocking(False)
    with contextlib.suppress(ssl.SSLError):  # sends close_notify without waiting for the peer's
        connection.unwrap()


def send_and_reset(connection: ssl.SSLSocket, data: bytes) -> None:
    connection.sendall(data)
    connection.recv(1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def read_slowly(read: Callable[[int], bytes]) -> bytes:
    """Reads more slowly than the sender writes, so that the proxy has to pause."""
    parts: list[bytes] = []
    while part := read(1 << 16):
        parts.append(part)
        time.sleep(0.002)
    return b"".join(parts)


@contextlib.contextmanager
def open_upgraded_connection(server: RunningServer, pod: str) -> Iterator[ssl.SSLSocket]:
    raw = socket.create_connection(("127.0.0.1", server.port), timeout=20)
    context = server.new_admin().context
    context.options &= ~getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0)
    with context.wrap_socket(raw, server_hostname="localhost", suppress_ragged_eofs=False) as connection:
        head = "Host: a\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\nContent-Length: 0"
        connection.sendall(f"POST {pod}/exec?command=x&stdout=1 HTTP/1.1\r\n{head}\r\n\r\n".encode())
        assert read_head(connection).startswith(b"HTTP/1.1 101")
        yield connection


def test_log_stream_is_not_truncated_on_close(
    apiserver: RunningServer, scheduled: str, kubelet: Backend
) -> None:
    for _ in range(ROUNDS):
        kubelet.send(CHUNKED + b"%x\r\n%b\r\n0\r\n\r\n" % (len(DATA), DATA))
        with apiserver.admin.open("GET", f"{scheduled}/log") as response:
            assert len(read_slowly(response.read)) == len(DATA)


def test_exec_output_is_not_truncated_on_close(
    apiserver: RunningServer, scheduled: str, kubelet: Backend
) -> None:
    for _ in range(ROUNDS):
        kubelet.send(UPGRADED + DATA)
        with open_upgraded_connection(apiserver, scheduled) as connection:
            assert len(read_slowly(connection.recv)) == len(DATA)


def test_exec_input_is_not_truncated_on_close(
    apiserver: RunningServer, scheduled: str, kubelet: Backend
) -> None:
    def receive(connection: ssl.SSLSocket) -> int:
        connection.sendall(UPGRADED)
        return len(read_slowly(connection.recv))

    for _ in range(ROUNDS):
        received = kubelet.run(receive)
        with open_upgraded_connection(apiserver, scheduled) as connection:
            send_and_close(connection, DATA)
        assert received.result() == len(DATA)


@pytest.mark.parametrize("reader", ["proxy", "components"])
def test_stream_data_arriving_while_reading_is_paused_is_kept(
    apiserver: RunningServer, kubelet: Backend, reader: str
) -> None:
    pauses_at = upstream.HIGH_WATER if reader == "proxy" else 1 << 20
    body, tail, context = DATA[: pauses_at + 1], DATA[:50_000], apiserver.admin.context

    def send(connection: ssl.SSLSocket) -> None:
        connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n" + body)
        time.sleep(0.1)
        send_and_close(connection, tail)

    send_future = kubelet.run(send)

    async def until_closed() -> None:
        await asyncio.wrap_future(send_future)
        await asyncio.sleep(0.1)

    async def read() -> bytes:
        if reader == "proxy":
            source = await upstream.open_request(
                "127.0.0.1", kubelet.port, context, "GET", "/", (), connect_timeout=20
            )
            await until_closed()
            return await source.read_all(len(DATA))
        with contextlib.closing(client.Pool("127.0.0.1", kubelet.port, context)) as pool:
            async with pool.exchange("GET", "/", ()) as response:
                await until_closed()
                return await response.read_body()

    assert len(uvloop.run(read())) == len(body + tail)


@pytest.mark.parametrize(
    "body", [b"5\r\nfirst\r\n", b"5\r\nfirst\r\nnot a chunk\r\n"], ids=["cut-off", "malformed"]
)
@pytest.mark.parametrize(
    "path", ["{pod}/log", "/api/v1/nodes/node-{namespace}/proxy/x"], ids=["log", "proxy"]
)
def test_truncated_kubelet_body_raises_client_error(
    apiserver: RunningServer, namespace: str, scheduled: str, kubelet: Backend, path: str, body: bytes
) -> None:
    kubelet.send(CHUNKED + body)
    with pytest.raises((http.client.HTTPException, OSError)):
        apiserver.new_admin().get(path.format(pod=scheduled, namespace=namespace))


def test_reset_of_upgraded_connection_raises_client_error(
    apiserver: RunningServer, scheduled: str, kubelet: Backend
) -> None:
    kubelet.run(lambda connection: send_and_reset(connection, UPGRADED))
    with open_upgraded_connection(apiserver, scheduled) as connection:
        connection.sendall(b"x")
        with pytest.raises((ssl.SSLError, ConnectionError)):
            read_slowly(connection.recv)


def test_exec_fails_when_kubelet_disconnects_before_exit_code(
    apiserver: RunningServer, namespace: str, scheduled: str, kubelet: Backend
) -> None:
    def half_close(connection: ssl.SSLSocket) -> None:
        connection.sendall(UPGRADED)
        session, stream_count = spdy.Session(first_stream=2), 0
        while stream_count < 3:
            stream_count += len(list(session.receive(connection.recv(1 << 16))))
        send_and_close(connection, session.data_frame(3, b"half"))

    kubelet.run(half_close)
    result = kubectl(apiserver, namespace, "exec", "p", "--", "cat")
    assert result.returncode != 0
    assert "the connection to the kubelet was lost" in result.stderr
