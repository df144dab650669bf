"""HTTP/2 connections from the library ``h2``, and from misbehaving clients."""

import asyncio
import itertools
import random
from collections.abc import AsyncIterator
from typing import Any, cast

import h2.config
import h2.connection
import h2.errors
import h2.events
import h2.settings
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from control_plane.apiserver import http
from control_plane.apiserver.server import server
from control_plane.lib.grpc import frames, hpack
from control_plane.lib.http.core import http2

HEADERS = [(":method", "GET"), (":scheme", "https"), (":authority", "a"), (":path", "/"), ("accept", "*/*")]


class Transport:
    def __init__(self) -> None:
        self.written = b""
        self.closed = False
        self.protocol: Any = None

    def set_write_buffer_limits(self, high: int) -> None: ...

    def get_extra_info(self, name: str) -> Any:
        return self if name == "ssl_object" else None

    def selected_alpn_protocol(self) -> str:
        return "h2"

    def getpeercert(self, binary: bool) -> bytes:
        return b""

    def set_protocol(self, protocol: asyncio.Protocol) -> None:
        self.protocol = protocol

    def get_write_buffer_size(self) -> int:
        return 0

    def write(self, data: bytes) -> None:
        self.written += data

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def is_closing(self) -> bool:
        return self.closed

    def close(self) -> None:
        self.closed = True

    abort = close


class Client:
    """The library on one end, our connection on the other, and a handler that a test chooses."""

    def __init__(self, handler: Any, *, limit: int = 100) -> None:
        self.server = server.HttpServer(
            handler, [], cast(Any, None), self._on_handler_error, stream_limit=limit
        )
        self.transport = Transport()
        http.HttpConnection(self.server).connection_made(cast(asyncio.Transport, self.transport))
        self.server_side: http2.Http2Connection = self.transport.protocol
        self.client_side = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
        self.client_side.initiate_connection()
        self.response_headers: dict[int, dict[str, str]] = {}
        self.bodies: dict[int, bytes] = {}
        self.ended: set[int] = set()
        self.resets: dict[int, int] = {}
        self.acknowledges_data = True
        self.goaway_code: int | None = None

    def _on_handler_error(self, request: http.Request, error: BaseException) -> http.Response:
        raise AssertionError(error)

    def send_request(
        self, path: str = "/", method: str = "GET", body: bytes | None = None, **extra_headers: str
    ) -> int:
        number = self.client_side.get_next_available_stream_id()
        headers = [(":method", method), (":scheme", "https"), (":authority", "a"), (":path", path)]
        self.client_side.send_headers(number, [*headers, *extra_headers.items()], end_stream=body is None)
        self.bodies[number] = b""
        if body is not None:
            self.client_side.send_data(number, body, end_stream=True)
        return number

    async def settle(self) -> None:
        """Exchanges bytes in both directions until neither side has any left."""
        while True:
            data = self.client_side.data_to_send()
            if data and not self.transport.closed:
                self.server_side.data_received(data)
            for _ in range(6):
                await asyncio.sleep(0)
            written, self.transport.written = self.transport.written, b""
            if not written and not data:
                return
            for event in self.client_side.receive_data(written):
                self._on_event(event)

    def _on_event(self, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.ResponseReceived):
            self.response_headers[event.stream_id] = dict(event.headers)
        elif isinstance(event, h2.events.DataReceived):
            self.bodies[event.stream_id] += event.data
            if self.acknowledges_data:
                self.client_side.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        elif isinstance(event, h2.events.StreamEnded):
            self.ended.add(event.stream_id)
        elif isinstance(event, h2.events.StreamReset):
            self.resets[event.stream_id] = event.error_code
        elif isinstance(event, h2.events.ConnectionTerminated):
            self.goaway_code = event.error_code


async def echo(request: http.Request) -> http.Response:
    body = await request.read(1 << 24)
    return http.Response(
        200, f"{request.method} {request.path}?{request.query} ".encode() + body, "text/plain"
    )


async def test_requests_are_multiplexed_on_one_connection() -> None:
    client = Client(echo)
    first, second = client.send_request("/a?x=1"), client.send_request("/b", "POST", b"body")
    await client.settle()
    assert client.bodies == {first: b"GET /a?x=1 ", second: b"POST /b? body"}
    assert client.response_headers[first][":status"] == "200"
    assert client.response_headers[first]["content-length"] == "11"
    assert client.ended == {first, second}
    assert client.server.connections == {client.server_side}


async def test_http2_watch_stream_is_reset_only_if_finished_response_stays_unread() -> None:
    finished = asyncio.Event()

    async def watch(request: http.Request) -> None:
        response = request.start(200, "text/plain")
        await finished.wait()
        response.put([bytes(100_000)])
        response.end()

    client = Client(watch)
    client.acknowledges_data = False
    number = client.send_request()
    await client.settle()
    assert client.server.connections == {client.server_side} and len(client.server.endless) == 1
    finished.set()
    await client.settle()
    client.server._close_timed_out_connections(client.server.clock() + server.UNREAD_TIMEOUT + 1)
    await client.settle()
    assert number in client.resets
    assert client.server.connections == {client.server_side} and not client.server.endless


async def test_bodies_larger_than_flow_control_windows_are_transferred() -> None:
    client = Client(echo)
    body = random.Random(1).randbytes(1_000_000)
    small = client.send_request("/b", "POST", b"")
    number = client.client_side.get_next_available_stream_id()
    client.client_side.send_headers(number, [*HEADERS[1:4], (":method", "PUT")][::-1])
    client.bodies[number] = b""
    offset = 0
    while offset < len(body):
        window = min(
            client.client_side.local_flow_control_window(number), client.client_side.max_outbound_frame_size
        )
        if window:
            client.client_side.send_data(number, body[offset : offset + window])
            offset += window
        await client.settle()
    client.client_side.end_stream(number)
    await client.settle()
    assert client.bodies[number] == b"PUT /? " + body and client.bodies[small] == b"POST /b? "


async def test_unread_response_does_not_block_other_streams() -> None:
    async def large_response_handler(request: http.Request) -> http.Response:
        return http.Response(200, b"x" * (100_000 if request.path == "/large" else 10), "text/plain")

    client = Client(large_response_handler)
    client.client_side.increment_flow_control_window(1 << 20)
    client.acknowledges_data = False
    unread = client.send_request("/large")
    await client.settle()
    other_stream = client.send_request("/small")
    await client.settle()
    assert len(client.bodies[unread]) == 65_535 and client.bodies[other_stream] == b"x" * 10
    client.client_side.increment_flow_control_window(1 << 20, unread)
    await client.settle()
    assert len(client.bodies[unread]) == 100_000 and unread in client.ended


async def test_reset_stream_cancels_only_its_own_watch() -> None:
    ended = []

    async def watch(request: http.Request) -> http.Response | None:
        if request.path != "/watch":
            return http.Response(200, b"ok")
        stream = request.start(200, "application/json")
        stream.put(b"event")
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(request.path)
        return None

    client = Client(watch)
    number = client.send_request("/watch")
    await client.settle()
    assert client.bodies[number] == b"event" and not ended
    client.client_side.reset_stream(number, h2.errors.ErrorCodes.CANCEL)
    other_stream = client.send_request("/")
    await client.settle()
    assert ended == ["/watch"] and client.bodies[other_stream] == b"ok"


async def test_streamed_response_ends_with_end_stream_frame() -> None:
    async def events(request: http.Request) -> None:
        stream = request.start(200, "application/json")
        for number in range(3):
            await stream.write([b"event ", str(number).encode()])
        stream.end()

    client = Client(events)
    number = client.send_request()
    await client.settle()
    assert client.bodies[number] == b"event 0event 1event 2" and number in client.ended
    assert "transfer-encoding" not in client.response_headers[number]


async def test_response_sent_before_request_body_ends_is_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http2, "LINGER", 0)

    async def refuse(request: http.Request) -> http.Response:
        return http.text_response(401, "Unauthorized")

    client = Client(refuse)
    number = client.client_side.get_next_available_stream_id()
    client.client_side.send_headers(number, HEADERS)
    client.bodies[number] = b""
    await client.settle()
    assert client.bodies[number] == b"Unauthorized" and client.resets == {number: 0}
    assert client.goaway_code is None


async def test_graceful_shutdown_closes_connection_after_streams_finish() -> None:
    release = asyncio.Event()

    async def slow_handler(request: http.Request) -> http.Response:
        await release.wait()
        return http.Response(200, b"ok")

    client = Client(slow_handler)
    number = client.send_request()
    await client.settle()
    # The library takes no answer any more after GOAWAY, though RFC 9113 (6.8) says that they come.
    client.server_side.close()
    await asyncio.sleep(0)
    assert (
        frames.encode_frame_header(frames.GOAWAY, 0, 0, 8) in client.transport.written
        and not client.transport.closed
    )
    release.set()
    for _ in range(6):
        await asyncio.sleep(0)
    assert client.transport.written.endswith(
        frames.encode_frame(frames.DATA, frames.END_STREAM, number, b"ok")
    )
    assert client.transport.closed


@pytest.mark.parametrize(
    ("has_begun", "last_words", "last_frame"),
    [
        pytest.param(True, 1, frames.encode_frame(frames.DATA, frames.END_STREAM, 1), id="gone"),
        pytest.param(False, 1, frames.encode_frame(frames.DATA, frames.END_STREAM, 1), id="just-come"),
        pytest.param(True, 100_000, frames.U32.pack(frames.INTERNAL_ERROR), id="not-reading"),
    ],
)
async def test_shutdown_does_not_wait_for_idle_watch(
    has_begun: bool, last_words: int, last_frame: bytes
) -> None:
    async def watch(request: http.Request) -> None:
        response = request.start(200, "text/plain")
        try:
            await asyncio.Event().wait()
        finally:
            response.put([bytes(last_words)])
            response.end()

    client = Client(watch)
    client.transport.close = lambda: client.server_side.connection_lost(None)
    client.server.clock = itertools.count().__next__
    client.send_request()
    if has_begun:
        await client.settle()
    else:
        client.server_side.data_received(client.client_side.data_to_send())
    grace = client.server.clock() + 60
    await client.server.shutdown(60)
    assert client.server.clock() < grace
    assert client.transport.written.endswith(last_frame)


async def test_streams_beyond_max_concurrent_get_refused_stream() -> None:
    async def hang(request: http.Request) -> None:
        await asyncio.Event().wait()

    client = Client(hang, limit=3)
    for _ in range(4):
        client.send_request()
    await client.settle()
    assert list(client.resets.values()) == [h2.errors.ErrorCodes.REFUSED_STREAM]


async def test_rapid_reset_closes_connection() -> None:
    async def write(request: http.Request) -> None:
        request.cancel_on_disconnect = False
        await asyncio.Event().wait()

    client = Client(write, limit=3)
    await client.settle()
    for _ in range(13):
        number = client.send_request()
        await client.settle()
        if client.goaway_code is not None:
            break
        client.client_side.reset_stream(number)
    assert client.goaway_code == h2.errors.ErrorCodes.ENHANCE_YOUR_CALM
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()


async def test_client_that_never_reads_is_disconnected_despite_open_stream() -> None:
    async def watch(request: http.Request) -> None:
        await asyncio.Event().wait()

    client = Client(watch)
    client.send_request()
    await client.settle()
    client.server_side.pause_writing()
    client.server_side.data_received(
        frames.encode_frame(frames.PING, 0, 0, bytes(8)) * (http2.UNREAD_LIMIT + 1)
    )
    assert client.transport.closed
    client.server_side.connection_lost(None)


@pytest.mark.parametrize(
    "headers",
    [
        pytest.param([*HEADERS, ("x", "a\r\nhost: b")], id="line break in a value"),
        pytest.param([*HEADERS, ("x\n", "a")], id="line break in a name"),
        pytest.param([*HEADERS, ("X-Upper", "a")], id="capital letter"),
        pytest.param([*HEADERS, ("connection", "close")], id="connection header"),
        pytest.param([*HEADERS, ("transfer-encoding", "chunked")], id="chunked"),
        pytest.param([*HEADERS[:3], (":path", "/a b")], id="blank in the path"),
        pytest.param([*HEADERS[:3], (":path", "/a\r\n")], id="line break in the path"),
        pytest.param([*HEADERS[:3], (":path", "a")], id="relative path"),
        pytest.param(HEADERS[1:], id="no method"),
        pytest.param([*HEADERS, (":path", "/")], id="late pseudo header"),
        pytest.param([HEADERS[0], *HEADERS], id="two methods"),
        pytest.param([*HEADERS, ("content-length", "5")], id="wrong length"),
    ],
)
async def test_ambiguous_request_smuggling_headers_are_rejected(headers: list[tuple[str, str]]) -> None:
    handled = []

    async def handle(request: http.Request) -> http.Response:
        await request.read(100)
        handled.append(request)
        return http.Response(200, b"")

    client = Client(handle)
    await client.settle()
    client.server_side.data_received(
        frames.encode_frame(frames.HEADERS, frames.END_HEADERS, 1, hpack.encode(headers))
    )
    client.server_side.data_received(frames.encode_frame(frames.DATA, frames.END_STREAM, 1, b"four"))
    for _ in range(6):
        await asyncio.sleep(0)
    assert not handled
    assert (
        frames.encode_frame(frames.RST_STREAM, 0, 1, frames.U32.pack(frames.PROTOCOL_ERROR))
        in client.transport.written
    )


_FRAME = st.builds(
    frames.encode_frame,
    st.integers(0, 10),
    st.integers(0, 255),
    st.sampled_from((0, 1, 1, 3, 5, 2**31 - 1)),
    st.one_of(st.binary(max_size=40), st.just(hpack.encode(HEADERS)), st.just(frames.U32.pack(2**31 - 1))),
)


async def _feed(pieces: list[bytes], chunk_size: int) -> None:
    async def stream(request: http.Request) -> AsyncIterator[bytes] | None:
        response = request.start(200, "text/plain")
        async for chunk in request.iter_body_chunks():
            await response.write(chunk)
        response.end()
        return None

    client = Client(stream)
    await client.settle()
    data = b"".join(pieces)
    for piece in (data[:chunk_size], data[chunk_size:]):
        if not client.transport.closed:
            client.server_side.data_received(piece)
        await asyncio.sleep(0)
    client.server_side.connection_lost(None)
    for _ in range(10):
        await asyncio.sleep(0)
    assert not client.server.connections and not client.server.endless
    # Nothing is left running for a client that has gone.
    assert asyncio.all_tasks() == {asyncio.current_task()}


@settings(max_examples=200, deadline=None)
@given(pieces=st.lists(st.one_of(_FRAME, st.binary(max_size=20)), max_size=12), cut=st.integers(0, 200))
def test_arbitrary_frames_do_not_crash_connection(pieces: list[bytes], cut: int) -> None:
    asyncio.run(_feed(pieces, cut))


@pytest.mark.parametrize(("length", "body"), [("2", b"four"), ("x", b"four"), ("5", None)])
async def test_body_not_matching_content_length_never_reaches_handler(
    length: str, body: bytes | None
) -> None:
    """A proxy forwards the body as it arrives."""
    received = []

    async def handle(request: http.Request) -> http.Response:
        async for chunk in request.iter_body_chunks():
            received.append(chunk)
        received.append("whole")
        return http.Response(200, b"")

    client = Client(handle)
    await client.settle()
    flags = frames.END_HEADERS | (0 if body else frames.END_STREAM)
    block = hpack.encode([*HEADERS, ("content-length", length)])
    client.server_side.data_received(frames.encode_frame(frames.HEADERS, flags, 1, block))
    if body:
        client.server_side.data_received(frames.encode_frame(frames.DATA, 0, 1, body))
    for _ in range(5):
        await asyncio.sleep(0)
    client.server_side.connection_lost(None)
    assert received == []
