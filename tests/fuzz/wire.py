"""Fuzz targets for wire protocols. They use transports in memory and open no socket."""

import asyncio
import contextlib
import struct
import zlib
from collections.abc import Coroutine
from typing import Any, cast

import hpack as reference

from control_plane.api import errors
from control_plane.apiserver import http
from control_plane.apiserver.endpoints.connect import spdy, websocket
from control_plane.apiserver.server import server
from control_plane.lib.grpc import frames, hpack
from control_plane.lib.grpc import server as grpc_server
from control_plane.lib.http import server as small_server


class Transport:
    """Collects what a protocol writes. With ``alpn`` it looks like a TLS connection."""

    def __init__(self, alpn: str = "") -> None:
        self.alpn = alpn
        self.written = bytearray()
        self.closed = False
        self.reading = True
        self.protocol: Any = None

    def get_extra_info(self, name: str) -> Any:
        return self if name == "ssl_object" and self.alpn else None

    def selected_alpn_protocol(self) -> str:
        return self.alpn

    def getpeercert(self, binary: bool) -> bytes:
        return b""

    def set_protocol(self, protocol: asyncio.Protocol) -> None:
        self.protocol = protocol

    def set_write_buffer_limits(self, high: int) -> None: ...

    def get_write_buffer_size(self) -> int:
        return 0

    def write(self, data: bytes) -> None:
        self.written += data

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def is_closing(self) -> bool:
        return self.closed

    def close(self) -> None:
        self.closed = True

    abort = close


def _run(work: Coroutine[Any, Any, None]) -> None:
    """Also fails if a callback or task raised, or if a task is left behind."""
    loop = asyncio.new_event_loop()
    problems: list[dict[str, Any]] = []
    loop.set_exception_handler(lambda _, context: problems.append(context))
    try:
        loop.run_until_complete(work)
        assert not asyncio.all_tasks(loop), "a task outlived its connection"
    finally:
        loop.close()
    for problem in problems:
        raise problem.get("exception") or AssertionError(problem["message"])


def _split_into_chunks(data: bytes) -> list[bytes]:
    """Splits the input at places that depend on its content, as a network might."""
    size = zlib.crc32(data) % (len(data) + 1) + len(data) // 16 + 1
    return [data[offset : offset + size] for offset in range(0, len(data), size)]


async def _feed_protocol(protocol: Any, transport: Transport, data: bytes) -> None:
    transport.protocol = protocol
    protocol.connection_made(transport)
    for piece in _split_into_chunks(data):
        if not transport.closed:
            transport.protocol.data_received(piece)
        for _ in range(3):
            await asyncio.sleep(0)
    transport.closed = True
    transport.protocol.connection_lost(None)
    for _ in range(4):
        await asyncio.sleep(0)


async def _handle(request: http.Request) -> http.Response | None:
    if request.path == "/stream":
        stream = request.start(200, "text/plain")
        async for chunk in request.iter_body_chunks():
            await stream.write(chunk)
        stream.end()
        return None
    if request.path == "/large":
        return http.Response(200, bytes(70_000))
    return http.Response(200, await request.read(1000))


async def _feed_api_server(data: bytes, alpn: str) -> None:
    def failed(request: http.Request, error: BaseException) -> http.Response:
        if not isinstance(error, errors.StatusError):
            asyncio.get_running_loop().call_exception_handler({"message": "500", "exception": error})
        return http.text_response(400, "rejected")

    serving = server.HttpServer(_handle, [], cast(Any, None), failed, stream_limit=8)
    await _feed_protocol(http.HttpConnection(serving), Transport(alpn), data)
    assert not serving.connections and not serving.endless and not serving.large_header_count


def fuzz_http1(data: bytes) -> None:
    """The API server, and the server behind the kubelet's and all metrics ports."""

    async def echo(request: small_server.Request) -> small_server.Response:
        return small_server.Response(request.body)

    async def feed_both_servers() -> None:
        await _feed_api_server(data, "")
        await _feed_protocol(small_server.Server(echo).create_protocol(), Transport(), data)

    _run(feed_both_servers())


def fuzz_http2(data: bytes) -> None:
    """The API server and the gRPC server. The input follows the preface and an empty SETTINGS frame."""

    async def echo(message: bytes) -> bytes:
        return message

    async def feed_both_servers() -> None:
        greeted = frames.PREFACE + frames.settings_frame() + data
        await _feed_api_server(greeted, "h2")
        await _feed_protocol(grpc_server._Connection(grpc_server.Server({"/": echo})), Transport(), greeted)

    _run(feed_both_servers())


def fuzz_hpack(data: bytes) -> None:
    """Decodes the block twice, to use the dynamic table, and compares with the library ``hpack``."""
    decoder, reference_decoder = hpack.Decoder(limit=1 << 16), reference.Decoder(1 << 20)
    for _ in range(2):
        try:
            headers = decoder.decode(data)
        except hpack.DecodeError:
            return
        raw = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]
        assert raw == [tuple(field) for field in reference_decoder.decode(data, raw=True)]
        assert hpack.decode(hpack.encode(headers)) == headers


class _FakeHijackedConnection:
    def __init__(self, data: bytes) -> None:
        self._pieces = iter(_split_into_chunks(data))

    async def read(self) -> bytes:
        return next(self._pieces, b"")

    async def write(self, data: bytes) -> None:
        assert data[1] < 126, "a control frame has at most 125 bytes"


def fuzz_websocket(data: bytes) -> None:
    async def read() -> None:
        socket = websocket.WebSocket(cast(http.RawStream, _FakeHijackedConnection(data)))
        with contextlib.suppress(websocket.ProtocolError):
            while (message := await socket.receive()) is not None:
                with contextlib.suppress(websocket.ProtocolError):
                    websocket.decode_base64_message(message[0] if message else 0, message[1:])

    _run(read())


def fuzz_spdy(data: bytes) -> None:
    """The input as frames, and as a header block before compression, which mutation could not get past."""
    session = spdy.Session()
    with contextlib.suppress(spdy.ProtocolError):
        for piece in _split_into_chunks(data):
            session.receive(piece)
    compressor = zlib.compressobj(zdict=spdy.DICTIONARY)
    block = compressor.compress(data) + compressor.flush(zlib.Z_SYNC_FLUSH)
    with contextlib.suppress(spdy.ProtocolError):
        spdy.Session().receive(spdy._control_frame(spdy.SYN_REPLY, 0, bytes(4) + block))


def http1_seeds() -> list[bytes]:
    start = b" HTTP/1.1\r\nHost: a\r\n"
    return [
        (b"GET /api?a=%20&b" + start + b"Accept: */*\r\n\r\n") * 3,
        b"GET http://a/large HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
        b"POST /" + start + b"Content-Length: 2\r\nExpect: 100-continue\r\n\r\nab",
        b"PUT /stream" + start + b"Transfer-Encoding: chunked\r\n\r\n2;x=y\r\nab\r\n0\r\nA: b\r\n\r\n",
        b"HEAD /stream" + start + b"A: 1\r\nA: 2\r\nConnection: close\r\n\r\n",
        b"GET /" + start + b"Connection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\r\ntail",
    ]


def _request_headers(path: str, *extra: tuple[str, str]) -> list[tuple[str, str]]:
    return [(":method", "POST"), (":scheme", "https"), (":authority", "a"), (":path", path), *extra]


def http2_seeds() -> list[bytes]:
    frame, end_flags = frames.encode_frame, frames.END_HEADERS | frames.END_STREAM
    block = hpack.encode(_request_headers("/", ("content-length", "6"), ("expect", "100-continue")))
    return [
        frame(frames.HEADERS, 0, 1, block[:9])
        + frame(frames.CONTINUATION, frames.END_HEADERS, 1, block[9:])
        + frame(frames.DATA, frames.END_STREAM | frames.PADDED, 1, b"\1\0\0\0\0\1a\0"),
        frame(
            frames.HEADERS,
            end_flags | frames.PRIORITY,
            1,
            bytes(5) + hpack.encode(_request_headers("/large")),
        )
        + frames.settings_frame((frames.INITIAL_WINDOW_SIZE, 70_000), (frames.MAX_FRAME_SIZE, 20_000))
        + frame(frames.WINDOW_UPDATE, 0, 0, frames.U32.pack(5000))
        + frame(frames.WINDOW_UPDATE, 0, 1, frames.U32.pack(5000))
        + frame(frames.RST_STREAM, 0, 1, bytes(4)),
        frame(frames.HEADERS, frames.END_HEADERS, 3, reference.Encoder().encode(_request_headers("/stream")))
        + frame(frames.DATA, 0, 3, b"body")
        + frame(frames.HEADERS, end_flags, 3, hpack.encode([("trailer", "a")]))
        + frame(frames.PING, 0, 0, bytes(8))
        + frame(frames.GOAWAY, 0, 0, bytes(8)),
    ]


def header_block_seeds() -> list[bytes]:
    fields = _request_headers("/api/v1/pods?watch=1", ("authorization", "Bearer {é}~"), ("x-a", ""))
    return [hpack.encode(fields), reference.Encoder().encode(fields * 2), b"\x20\x3f\xe1\x1f\x82"]


def websocket_seeds() -> list[bytes]:
    mask = bytes(4)
    return [
        b"\x81\x85" + mask + b"0YQ==" + b"\x88\x82" + mask + b"\x03\xe8",
        b"\x02\x81" + mask + b"a" + b"\x89\x81" + mask + b"p" + b"\x80\x80" + mask,
        b"\x82\xfe\x00\x80abcd" + bytes(128),
        b"\x82\xff" + struct.pack(">Q", 3) + mask + b"abc",
    ]


def spdy_seeds() -> list[bytes]:
    session = spdy.Session(first_stream=2)
    open_frames = session.open_stream({"streamtype": "stdout"})[1] + session.reply_frame(1, {"a": "b"})
    ping = spdy._control_frame(spdy.PING, 0, struct.pack(">I", 2))
    return [
        open_frames
        + session.data_frame(1, b"out", fin=True)
        + ping
        + session.reset_frame(1, 5)
        + session.goaway_frame(),
        struct.pack(">II4sI2s", 1, 4, b"port", 2, b"80"),
    ]
