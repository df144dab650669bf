"""The kubelet's main port: what of an exec request reaches the runtime, and connections that send nothing."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.lib.http import server as http
from control_plane.node.kubelet import config, options
from control_plane.node.kubelet.assembly import server
from control_plane.node.kubelet.certificates import keys
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.server import listener
from tests.ports import free_port

EXEC = (
    b"POST /exec/ns/p/c?command=sh&command=-c&input=1&tty=1 HTTP/1.1\r\nHost: node:10250\r\n"
    b"Connection: Upgrade\r\nUpgrade: SPDY/3.1\r\nAuthorization: Bearer secret\r\n"
    b"X-Stream-Protocol-Version: v4.channel.k8s.io\r\n\r\n"
)
SECOND_REQUEST = b"GET /exec/other HTTP/1.1\r\nHost: runtime\r\n\r\n"
POD = {"metadata": {"namespace": "ns", "name": "p", "uid": "u"}, "spec": {"containers": [{"name": "c"}]}}


class StreamingServer:
    """A container runtime's streaming server, which records what it receives."""

    def __init__(self) -> None:
        self.port = 0
        self.response = b"HTTP/1.1 101 Switching Protocols\r\n\r\n"
        self.commands: list[list[str]] = []
        self.heads: list[bytes] = []
        self.bytes_after_head: asyncio.Future[bytes] = asyncio.Future()

    async def exec(self, request: Any) -> str:
        self.commands.append(list(request.cmd))
        return f"http://127.0.0.1:{self.port}/exec/token"

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            self.heads.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(self.response)
            self.bytes_after_head.set_result(await reader.read(1000))


class Kubelet:
    """The kubelet's listener, with one running container and an API server that allows everything."""

    def __init__(self, runtime: StreamingServer, **tls_files: str) -> None:
        self._port, clock = free_port(), FakeClock()
        self._writers: list[asyncio.StreamWriter] = []
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.check_hostname, self._context.verify_mode = False, ssl.CERT_NONE
        head = {"apiVersion": config.API_VERSION, "kind": "KubeletConfiguration", "healthzPort": 0}
        settings = config.decode({**head, "address": "127.0.0.1", "port": self._port, **tls_files}, "c")
        container = state.ContainerStatus(id="c1", name="c", sandbox_id="s", state=state.State.RUNNING)
        status = state.PodRuntimeStatus(uid="u", name="p", namespace="ns", containers=(container,))
        deps = SimpleNamespace(
            clock=clock, runtime=runtime, find=lambda *_: POD, cache={"u": status}, healthy=lambda: ""
        )
        auth = server.build_delegated_auth(cast(Any, self), settings, clock)
        self.listener = listener.Listener(
            cast(Any, deps), auth, options.Options(config=settings, node_name="n"), ()
        )

    async def create(self, *_: object) -> dict[str, Any]:
        return {"status": {"authenticated": True, "user": {"username": "u"}, "allowed": True}}

    async def send(self, data: bytes) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection("127.0.0.1", self._port, ssl=self._context)
        self._writers.append(writer)
        writer.write(data)
        return reader, writer

    async def stop(self) -> None:
        for writer in self._writers:
            writer.transport.abort()
        await self.listener.stop()


@pytest.fixture
async def runtime() -> AsyncIterator[StreamingServer]:
    runtime = StreamingServer()
    async with await asyncio.start_server(runtime.serve, "127.0.0.1", 0) as streaming_server:
        runtime.port = streaming_server.sockets[0].getsockname()[1]
        yield runtime


@pytest.fixture
async def kubelet(runtime: StreamingServer, tmp_path: Path) -> AsyncIterator[Kubelet]:
    pair = await keys.generate_self_signed("n", ("n",), ())
    (tmp_path / "crt").write_text(pair.document)
    (tmp_path / "key").write_text(pair.key)
    kubelet = Kubelet(runtime, tlsCertFile=str(tmp_path / "crt"), tlsPrivateKeyFile=str(tmp_path / "key"))
    await kubelet.listener.start()
    yield kubelet
    await kubelet.stop()


async def read_until_closed(reader: asyncio.StreamReader) -> bytes:
    with contextlib.suppress(ConnectionResetError):
        return await asyncio.wait_for(reader.read(), 60)
    return b""


async def assert_request_is_answered(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"GET /healthz HTTP/1.1\r\nHost: n\r\nAuthorization: Bearer secret\r\n\r\n")
    assert (await asyncio.wait_for(reader.readuntil(b"\r\n\r\nok"), 60)).startswith(b"HTTP/1.1 200 ")


async def test_exec_starts_only_when_its_headers_are_complete(
    kubelet: Kubelet, runtime: StreamingServer
) -> None:
    reader, writer = await kubelet.send(EXEC[:-2])
    await assert_request_is_answered(*await kubelet.send(b""))
    assert runtime.commands == []
    writer.write(b"\r\ninput")
    assert await read_until_closed(reader) == runtime.response
    assert runtime.commands == [["sh", "-c"]]


async def test_forwarded_stream_request_omits_caller_credentials(
    kubelet: Kubelet, runtime: StreamingServer
) -> None:
    await read_until_closed((await kubelet.send(EXEC + b"input"))[0])
    [head] = runtime.heads
    assert head.decode().splitlines() == [
        "POST /exec/token HTTP/1.1",
        f"Host: 127.0.0.1:{runtime.port}",
        "Connection: Upgrade",
        "Upgrade: SPDY/3.1",
        "X-Stream-Protocol-Version: v4.channel.k8s.io",
        "",
    ]


@pytest.mark.parametrize(("status", "forwarded"), [(101, SECOND_REQUEST), (404, b"")], ids=["101", "404"])
async def test_stream_proxy_forwards_client_bytes_only_after_101_response(
    kubelet: Kubelet, runtime: StreamingServer, status: int, forwarded: bytes
) -> None:
    runtime.response = b"HTTP/1.1 %d X\r\nContent-Length: 4\r\n\r\nbody" % status
    reader, _ = await kubelet.send(EXEC + SECOND_REQUEST)
    assert await read_until_closed(reader) == runtime.response
    assert runtime.bytes_after_head.result() == forwarded


@pytest.mark.parametrize(
    "header",
    [
        pytest.param(b"X: y\n\nGET /exec/other HTTP/1.1\n", id="line-feeds-in-value"),
        pytest.param(b"X: y\r\rGET /exec/other HTTP/1.1", id="carriage-returns-in-value"),
        pytest.param(b"X\n\nGET /exec/other HTTP/1.1\nY: z", id="line-feeds-in-name"),
    ],
)
async def test_upgrade_request_with_smuggled_second_request_is_rejected(
    kubelet: Kubelet, runtime: StreamingServer, header: bytes
) -> None:
    reader, _ = await kubelet.send(EXEC[:-2] + header + b"\r\n\r\n")
    assert (await read_until_closed(reader)).startswith(b"HTTP/1.1 400 ")
    assert runtime.commands == runtime.heads == []


async def test_connection_without_complete_request_is_closed_on_timeout_but_a_stream_is_not(
    kubelet: Kubelet, runtime: StreamingServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http, "SWEEP_INTERVAL", 0.01)
    stream_reader, stream_writer = await kubelet.send(EXEC)
    await asyncio.wait_for(stream_reader.readexactly(len(runtime.response)), 60)
    incomplete, _ = await kubelet.send(b"GET / HT")
    monkeypatch.setattr(http, "REQUEST_TIMEOUT", 0)
    assert await read_until_closed(incomplete) == b""
    stream_writer.write(b"input")
    assert await asyncio.wait_for(runtime.bytes_after_head, 60) == b"input"


async def test_connection_that_waited_longest_for_a_request_is_closed_at_the_limit(
    kubelet: Kubelet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http, "CONNECTIONS", 4)
    monkeypatch.setattr(http, "REQUEST_TIMEOUT", 3600)
    (oldest, _), *others = [await kubelet.send(b"") for _ in range(5)]
    assert await read_until_closed(oldest) == b""
    for connection in others:
        await assert_request_is_answered(*connection)
