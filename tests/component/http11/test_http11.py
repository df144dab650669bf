"""The small HTTP client and server, against each other and against peers that misbehave."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable

import pytest

from control_plane.api import limits
from control_plane.lib.http import client as http_client
from control_plane.lib.http import server as http
from control_plane.lib.http.client import ConnectionBroken, Pool

type Peer = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


@contextlib.asynccontextmanager
async def run_server(handler: http.Handler) -> AsyncIterator[tuple[http.Server, Pool, int]]:
    server = http.Server(handler)
    port = await server.start("127.0.0.1", 0)
    pool = Pool("127.0.0.1", port, None)
    try:
        yield server, pool, port
    finally:
        pool.close()
        await server.stop()


@contextlib.asynccontextmanager
async def scripted_server(serve: Peer) -> AsyncIterator[Pool]:
    """A server that we script byte by byte."""

    async def serve_once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            await serve(reader, writer)
        writer.close()

    server = await asyncio.start_server(serve_once, "127.0.0.1", 0)
    pool = Pool("127.0.0.1", server.sockets[0].getsockname()[1], None)
    try:
        yield pool
    finally:
        pool.close()
        server.close()
        await server.wait_closed()


async def read_head(reader: asyncio.StreamReader) -> bytes:
    return await reader.readuntil(b"\r\n\r\n")


async def echo(request: http.Request) -> http.Response:
    echoed = {"method": request.method, "path": request.path, "query": request.query}
    return http.json_response({**echoed, "body": request.body.decode()}, headers=(("X-Seen", "yes"),))


async def send_request(pool: Pool, method: str, target: str, body: bytes | None = None) -> tuple[int, bytes]:
    async with pool.exchange(method, target, (), body) as response:
        return response.status, await response.read_body()


async def test_sequential_requests_reuse_one_connection() -> None:
    async with run_server(echo) as (server, pool, _):
        for number in range(3):
            status, body = await send_request(pool, "POST", f"/a%20b?n={number}", b"hello")
            assert status == 200
            assert b'"path":"/a b"' in body and b'"body":"hello"' in body
        assert len(server.connections) == 1


async def test_client_pool_shares_few_connections_for_request_burst(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_client, "_REUSE_WAIT", 60)
    async with run_server(echo) as (server, pool, _):
        responses = await asyncio.gather(*(send_request(pool, "GET", f"/{number}") for number in range(50)))
        assert all(b'"/%d"' % number in body for number, (_, body) in enumerate(responses))
        assert len(server.connections) == 4


async def test_client_pool_opens_connections_for_concurrent_slow_requests() -> None:
    barrier = asyncio.Barrier(12)

    async def slow_handler(request: http.Request) -> http.Response:
        await barrier.wait()
        return await echo(request)

    async with run_server(slow_handler) as (server, pool, _), asyncio.timeout(60):
        await asyncio.gather(*(send_request(pool, "GET", "/") for _ in range(12)))
        assert len(server.connections) == 12


async def test_concurrent_requests_use_separate_connections() -> None:
    waiting = asyncio.Barrier(3)

    async def wait_for_all(_: http.Request) -> http.Response:
        await waiting.wait()
        return http.text_response("ok")

    async with run_server(wait_for_all) as (server, pool, _):
        responses = await asyncio.gather(*(send_request(pool, "GET", "/") for _ in range(3)))
        assert responses == [(200, b"ok")] * 3
        assert len(server.connections) == 3


async def test_stale_connection_is_retried_only_for_idempotent_requests() -> None:
    async def respond_once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
        await read_head(reader)  # The next request comes, and the connection goes without an answer.

    async with scripted_server(respond_once) as pool:
        assert await send_request(pool, "GET", "/") == (200, b"ok")
        assert await send_request(pool, "GET", "/") == (200, b"ok")
        with pytest.raises(ConnectionBroken):  # Whether a POST took effect is not known.
            await send_request(pool, "POST", "/", b"")


async def test_cancelled_request_closes_its_connection() -> None:
    closed = asyncio.Event()

    async def never_respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        with contextlib.suppress(ConnectionError):
            await reader.read()
        closed.set()

    async with scripted_server(never_respond) as pool:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await send_request(pool, "GET", "/")
        async with asyncio.timeout(5):
            await closed.wait()


async def test_closing_pool_ends_active_streams() -> None:
    async def stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n")
        await reader.read()

    async with scripted_server(stream) as pool:
        with pytest.raises(ConnectionBroken):
            async with pool.exchange("GET", "/", ()) as response:
                async for chunk in response.chunks():
                    assert chunk == b"first"
                    pool.close()


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nshort",
        b"nonsense\r\n\r\n",
        b"HTTP/1.1 200 OK\r\n" + b"X: " + b"y" * (1 << 19) + b"\r\n\r\n",
        b"",
    ],
    ids=["cut off", "no HTTP", "a huge head", "nothing"],
)
async def test_malformed_response_raises_connection_error(answer: bytes) -> None:
    async def send_malformed_response(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(answer)

    async with scripted_server(send_malformed_response) as pool:
        with pytest.raises(ConnectionError):
            await send_request(pool, "GET", "/")


async def test_client_reads_close_delimited_and_head_responses() -> None:
    async def respond_with_http10(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        first = await read_head(reader)
        if first.startswith(b"GET"):
            writer.write(b"HTTP/1.0 200 OK\r\n\r\nall of it")
        else:
            writer.write(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n")

    async with scripted_server(respond_with_http10) as pool:
        assert await send_request(pool, "GET", "/") == (200, b"all of it")
        assert await send_request(pool, "HEAD", "/") == (200, b"")


async def test_line_breaks_cannot_smuggle_a_header() -> None:
    pool = Pool("127.0.0.1", 1, None)
    with pytest.raises(ValueError, match="line break"):
        async with pool.exchange("GET", "/", [("X", "a\r\nB: c")]):
            pass


async def send_raw(port: int, data: bytes) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(data)
    try:
        return await reader.read()
    finally:
        writer.close()


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (b"GET / HTTP/1.1\r\nHost: x\r\nX: " + b"y" * 1_100_000 + b"\r\n\r\n", b"431"),
        (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2000000\r\n\r\n" + b"y" * 1_100_000, b"413"),
        (b"no HTTP\r\n\r\n", b"400"),
    ],
    ids=["huge head", "huge body", "no HTTP"],
)
async def test_requests_over_size_limits_are_rejected(sent: bytes, status: bytes) -> None:
    async with run_server(echo) as (_, _, port):
        assert (await send_raw(port, sent)).startswith(b"HTTP/1.1 " + status)


async def test_pipelined_responses_are_ordered_and_head_has_no_body() -> None:
    async with run_server(echo) as (_, _, port):
        requests = b"".join(b"GET /%d HTTP/1.1\r\nHost: x\r\n\r\n" % number for number in range(5))
        last = b"HEAD /last HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
        received = await send_raw(port, requests + last)
        assert [received.index(b'"/%d"' % number) for number in range(5)] == sorted(
            received.index(b'"/%d"' % number) for number in range(5)
        )
        assert received.count(b"HTTP/1.1 200 OK") == 6 and received.endswith(b"\r\n\r\n")


async def test_handler_exception_returns_500_and_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def failing_handler(request: http.Request) -> http.Response:
        raise RuntimeError("broken inside")

    async with run_server(failing_handler) as (_, pool, _):
        assert (await send_request(pool, "GET", "/x"))[0] == 500
        assert (await send_request(pool, "GET", "/x"))[0] == 500
    assert "GET /x failed" in caplog.text


async def test_streamed_response_arrives_incrementally_and_ends_on_disconnect() -> None:
    closed = asyncio.Event()
    resume = asyncio.Event()

    async def lines() -> AsyncGenerator[bytes]:
        try:
            yield b"first\n"
            await resume.wait()
            yield b"second\n"
            await asyncio.Event().wait()
        finally:
            closed.set()

    async def stream(_: http.Request) -> http.Response:
        return http.Response(lines())

    async with run_server(stream) as (_, pool, _):
        async with pool.exchange("GET", "/", ()) as response:
            chunks = response.chunks()
            assert await anext(chunks) == b"first\n"
            resume.set()
            assert await anext(chunks) == b"second\n"
        async with asyncio.timeout(5):
            await closed.wait()


async def test_http10_client_gets_close_delimited_stream() -> None:
    async def lines() -> AsyncGenerator[bytes]:
        yield b"all"
        yield b" of it"

    async def stream(_: http.Request) -> http.Response:
        return http.Response(lines())

    async with run_server(stream) as (_, pool, port):
        received = await send_raw(port, b"GET / HTTP/1.0\r\n\r\n")
        assert received.endswith(b"\r\n\r\nall of it") and b"chunked" not in received
        assert await send_request(pool, "GET", "/") == (200, b"all of it")
        assert await send_request(pool, "GET", "/") == (200, b"all of it")


async def test_response_ending_while_reading_is_paused_does_not_block_next() -> None:
    """The response's last bytes are the ones that exceed the read-ahead limit."""
    size = http_client.Connection.read_ahead + 10

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(f"HTTP/1.1 200 OK\r\nContent-Length: {size}\r\n\r\n".encode() + b"x" * size)
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")

    async with scripted_server(serve) as pool, asyncio.timeout(10):
        async with pool.exchange("GET", "/large", ()) as response:
            await wait_until_received(response)
            assert len(await response.read_body()) == size
        assert await send_request(pool, "GET", "/next") == (200, b"ok")


async def wait_until_received(response: http_client.Connection) -> None:
    """Wait until the whole response has arrived, as on a busy machine."""
    while not response._is_response_complete:
        await response._wait_for_data()


async def flood(writer: asyncio.StreamWriter, piece: bytes, max_bytes: int) -> None:
    for _ in range(max_bytes // len(piece)):
        writer.write(piece)
        await writer.drain()


CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
ENDLESS = pytest.mark.parametrize(
    "start",
    [b"X: ", b"X", CHUNKED + b"1;", CHUNKED + b"0\r\nX: "],
    ids=["value", "name", "extension", "trailer"],
)


@ENDLESS
async def test_server_rejects_oversized_header_early_with_431(start: bytes) -> None:
    async with run_server(echo) as (_, _, port), asyncio.timeout(20):
        received = await send_raw(port, b"POST / HTTP/1.1\r\n" + start + b"a" * 1_400_000)
    assert received.startswith(b"HTTP/1.1 431")


@ENDLESS
async def test_client_rejects_oversized_header_early(start: bytes) -> None:
    async def send_endless_response(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\n" + start)
        await flood(writer, b"a" * 65536, 1 << 20)

    async with scripted_server(send_endless_response) as pool:
        with pytest.raises(ConnectionBroken, match="too large"):
            await send_request(pool, "GET", "/")


async def test_flood_of_pipelined_requests_is_not_queued() -> None:
    async with run_server(echo) as (_, _, port), asyncio.timeout(20):
        received = await send_raw(port, b"GET / HTTP/1.1\r\n\r\n" * 2 * limits.PIPELINED_REQUESTS)
    assert received.count(b"200 OK") < limits.PIPELINED_REQUESTS


async def test_idle_connections_do_not_lock_out_new_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "CONNECTIONS", 2)
    async with run_server(echo) as (server, pool, port):
        idle = [await asyncio.open_connection("127.0.0.1", port) for _ in range(2)]
        assert (await send_request(pool, "GET", "/"))[0] == 200
        assert len(server.connections) == 2
        for _, writer in idle:
            writer.close()


async def test_upgrade_that_the_handler_ignores_gets_an_ordinary_response() -> None:
    async with run_server(echo) as (_, _, port), asyncio.timeout(20):
        received = await send_raw(
            port, b"GET / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\nGET /next"
        )
    assert received.startswith(b"HTTP/1.1 200") and b"/next" not in received


@pytest.mark.parametrize("sent", [b"", b"GET / HT", b"POST / HTTP/1.1\r\nContent-Length: 9\r\n\r\nhalf"])
async def test_incomplete_request_times_out(monkeypatch: pytest.MonkeyPatch, sent: bytes) -> None:
    monkeypatch.setattr(http, "REQUEST_TIMEOUT", 0.01)
    monkeypatch.setattr(http, "SWEEP_INTERVAL", 0.01)
    async with run_server(echo) as (_, _, port), asyncio.timeout(20):
        assert await send_raw(port, sent) == b""


async def test_concurrent_large_requests_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "LARGE_REQUESTS", 1)
    started, release = asyncio.Event(), asyncio.Event()

    async def slow_handler(request: http.Request) -> http.Response:
        if request.body:
            started.set()
            await release.wait()
        return http.text_response("ok")

    async with run_server(slow_handler) as (_, pool, _), asyncio.timeout(20), asyncio.TaskGroup() as group:
        group.create_task(send_request(pool, "POST", "/", bytes(40_000)))
        await started.wait()
        assert (await send_request(pool, "POST", "/", bytes(40_000)))[0] == 429
        assert (await send_request(pool, "GET", "/"))[0] == 200
        release.set()


async def test_slow_client_receives_complete_upgraded_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    size = 8 << 20

    async def send(client: http.RawStream) -> None:
        monkeypatch.setattr(http, "REQUEST_TIMEOUT", 0)
        await client.write(bytes(size))

    async def upgrade(_: http.Request) -> http.Response:
        return http.Upgrade(send)

    monkeypatch.setattr(http, "SWEEP_INTERVAL", 0.001)
    async with run_server(upgrade) as (_, _, port), asyncio.timeout(60):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n")
        received = 0
        while data := await reader.read(1 << 18):
            received += len(data)
            await asyncio.sleep(0.002)
        writer.close()
    assert received == size
