"""Our gRPC client against the official gRPC server, and against peers scripted frame by frame."""

import asyncio
import contextlib
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest

from control_plane.lib.grpc import hpack
from control_plane.lib.grpc.channel import Channel
from control_plane.lib.grpc.connection import WINDOW
from control_plane.lib.grpc.frames import encode_frame
from control_plane.lib.grpc.status import Code, RpcError

type Handler = Callable[[bytes, Any], Awaitable[bytes]]


async def echo(request: bytes, context: Any) -> bytes:
    return request


async def fail(request: bytes, context: Any) -> bytes:
    await context.abort(grpc.StatusCode.OUT_OF_RANGE, "beyond 100 %: ü")
    return b""


async def wait(request: bytes, context: Any) -> bytes:
    await asyncio.Event().wait()
    return b""


async def count(requests: AsyncIterator[bytes], context: Any) -> AsyncIterator[bytes]:
    async for request in requests:
        for number in range(int(request)):
            yield b"%d" % number * 1000


METHODS = {
    "Echo": grpc.unary_unary_rpc_method_handler(echo),
    "Fail": grpc.unary_unary_rpc_method_handler(fail),
    "Wait": grpc.unary_unary_rpc_method_handler(wait),
    "Count": grpc.stream_stream_rpc_method_handler(count),
}


@contextlib.asynccontextmanager
async def grpc_server_channel(target: str, **options: int) -> AsyncIterator[Channel]:
    server = grpc.aio.server(options=[(f"grpc.{name}", value) for name, value in options.items()])
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("t.T", METHODS),))
    port = server.add_insecure_port(target)
    await server.start()
    channel = Channel(target if target.startswith("unix:") else f"http://127.0.0.1:{port}")
    try:
        yield channel
    finally:
        await channel.close()
        await server.stop(0)


@pytest.fixture(params=["tcp", "unix"])
async def channel(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Channel]:
    async with grpc_server_channel(
        "127.0.0.1:0" if request.param == "tcp" else f"unix://{tmp_path}/s"
    ) as connected:
        yield connected


async def test_concurrent_grpc_calls_get_their_own_responses(channel: Channel) -> None:
    messages = [b"x" * size for size in (0, 1, 126, 16_384, 70_000, 3_000_000)] + [
        b"%d" % n for n in range(200)
    ]
    responses = await asyncio.gather(*(channel.unary("/t.T/Echo", message, 20) for message in messages))
    assert responses == messages


async def test_grpc_errors_carry_code_and_details(channel: Channel) -> None:
    with pytest.raises(RpcError) as raised:
        await channel.unary("/t.T/Fail", b"", 5)
    assert (raised.value.code, raised.value.details) == (Code.OUT_OF_RANGE, "beyond 100 %: ü")
    with pytest.raises(RpcError) as raised:
        await channel.unary("/t.T/Nothing", b"", 5)
    assert raised.value.code is Code.UNIMPLEMENTED


async def test_timed_out_and_cancelled_calls_keep_connection_usable(channel: Channel) -> None:
    with pytest.raises(RpcError) as raised:
        await channel.unary("/t.T/Wait", b"", 0.05)
    assert raised.value.code is Code.DEADLINE_EXCEEDED
    waiting = channel.unary("/t.T/Wait", b"", 20)
    assert await channel.unary("/t.T/Echo", b"a", 5) == b"a"
    waiting.cancel()
    assert await channel.unary("/t.T/Echo", b"b", 5) == b"b"
    with pytest.raises(asyncio.CancelledError):
        await waiting


async def test_bidirectional_stream_applies_backpressure_to_server(channel: Channel) -> None:
    stream = channel.start_stream("/t.T/Count", b"2")
    assert [await stream.read(), await stream.read()] == [b"0" * 1000, b"1" * 1000]
    stream.send(b"60000")  # about 270 MB, of which only a window's worth may lie here
    for number in range(30_000):
        data = await stream.read()
        assert data is not None and data.startswith(b"%d" % number)
        assert stream._buffered_bytes <= 3 * WINDOW
    stream.cancel()
    with pytest.raises(RpcError) as raised:
        while await stream.read() is not None:
            pass
    assert raised.value.code is Code.CANCELLED
    assert await channel.unary("/t.T/Echo", b"after", 5) == b"after"


async def test_calls_beyond_max_concurrent_streams_are_queued() -> None:
    async with grpc_server_channel("127.0.0.1:0", max_concurrent_streams=2) as channel:
        await channel.unary("/t.T/Echo", b"", 5)  # the server's settings have come
        responses = await asyncio.gather(*(channel.unary("/t.T/Echo", b"%d" % n, 5) for n in range(50)))
        assert responses == [b"%d" % n for n in range(50)]


async def test_refused_connection_fails_immediately_with_unavailable() -> None:
    channel = Channel("http://127.0.0.1:1")
    with pytest.raises(RpcError) as raised:
        await channel.unary("/t.T/Echo", b"", 5)
    assert raised.value.code is Code.UNAVAILABLE
    await channel.close()


@pytest.mark.parametrize("target", ["127.0.0.1:1", "ftp://a:1", "http://a", "http://a:port"])
def test_unsupported_grpc_target_is_rejected(target: str) -> None:
    with pytest.raises(ValueError, match="is not of the form"):
        Channel(target)


# -- scripted peers

type Peer = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
SETTINGS = encode_frame(4, 0, 0, b"")
STATUS = (("grpc-status", "0"),)


@contextlib.asynccontextmanager
async def scripted_peer_channel(serve: Peer) -> AsyncIterator[Channel]:
    serving: list[asyncio.Task[None]] = []

    async def serve_and_close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            await reader.readexactly(24)
            await serve(reader, writer)
        writer.close()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()

    def on_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        serving.append(asyncio.create_task(serve_and_close(reader, writer)))

    server = await asyncio.start_server(on_connection, "127.0.0.1", 0)
    channel = Channel(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
    try:
        yield channel
    finally:
        await channel.close()
        await asyncio.gather(*serving)
        server.close()
        await server.wait_closed()


async def read_frame(reader: asyncio.StreamReader) -> tuple[int, int, int, bytes]:
    high, low, kind, flags, number = struct.unpack(">HBBBL", await reader.readexactly(9))
    return kind, flags, number, await reader.readexactly(high << 8 | low)


async def read_request_stream_id(reader: asyncio.StreamReader) -> int:
    """The ID of the next stream whose request is complete."""
    while True:
        kind, flags, number, _ = await read_frame(reader)
        if kind == 0 and flags & 1:
            return number


def response_frames(number: int, *, cut: bool = False) -> bytes:
    """Sends headers (split into two frames), a padded message and trailers, all of which is valid."""
    block = hpack.encode(((":status", "200"), ("content-type", "application/grpc")))
    head = encode_frame(1, 0, number, block[:3]) + encode_frame(9, 4, number, block[3:])
    data = encode_frame(0, 8, number, b"\x04" + b"\0\0\0\0\x02ok" + b"\0" * 4)
    return head + data + (b"" if cut else encode_frame(1, 5, number, hpack.encode(STATUS)))


async def test_goaway_fails_unstarted_calls_and_next_call_reconnects() -> None:
    connections = 0

    async def send_goaway(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal connections
        connections += 1
        writer.write(SETTINGS)
        first = await read_request_stream_id(reader)
        if connections == 1:
            await read_request_stream_id(reader)
            writer.write(encode_frame(7, 0, 0, struct.pack(">LL", first, 0)))
        writer.write(response_frames(first))
        await reader.read()

    async with scripted_peer_channel(send_goaway) as channel:
        accepted_call, unstarted_call = channel.unary("/a/b", b"", 5), channel.unary("/a/b", b"", 5)
        assert await accepted_call == b"ok"
        with pytest.raises(RpcError) as raised:
            await unstarted_call
        assert raised.value.code is Code.UNAVAILABLE
        assert await channel.unary("/a/b", b"", 5) == b"ok"
        assert connections == 2


async def test_refused_stream_is_retried_limited_number_of_times() -> None:
    async def refuse_all_streams(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(SETTINGS)
        for _ in range(3):
            writer.write(encode_frame(3, 0, await read_request_stream_id(reader), struct.pack(">L", 7)))
        writer.write(response_frames(await read_request_stream_id(reader)))
        while True:
            writer.write(encode_frame(3, 0, await read_request_stream_id(reader), struct.pack(">L", 7)))

    async with scripted_peer_channel(refuse_all_streams) as channel:
        assert await channel.unary("/a/b", b"", 5) == b"ok"
        with pytest.raises(RpcError) as raised:
            await channel.unary("/a/b", b"", 5)
        assert raised.value.code is Code.UNAVAILABLE


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        (b"", Code.UNAVAILABLE),
        (encode_frame(3, 0, 1, struct.pack(">L", 7)), Code.UNAVAILABLE),
        (encode_frame(3, 0, 1, struct.pack(">L", 2)), Code.INTERNAL),
        (encode_frame(1, 5, 1, hpack.encode(((":status", "503"),))), Code.UNAVAILABLE),
        (encode_frame(1, 5, 1, b"\xff\xff\xff\xff\xff\xff"), Code.INTERNAL),
        (b"\xff\xff\xff\0\0\0\0\0\x01", Code.INTERNAL),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", Code.INTERNAL),
        (encode_frame(0, 1, 1, b"\x01\0\0\0\x01z"), Code.INTERNAL),
        (encode_frame(1, 5, 1, hpack.encode(STATUS)), Code.INTERNAL),
        (response_frames(1, cut=True), Code.UNAVAILABLE),
    ],
    ids=[
        "closed", "refused", "reset", "not gRPC", "no header block", "a huge frame", "HTTP/1.1", "compressed",
        "no message", "cut off",
    ],
)  # fmt: skip
async def test_malformed_grpc_responses_raise_errors(sent: bytes, code: Code) -> None:
    async def send_malformed_frames(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(SETTINGS)
        await read_request_stream_id(reader)
        writer.write(sent)

    async with scripted_peer_channel(send_malformed_frames) as channel:
        with pytest.raises(RpcError) as raised:
            await channel.unary("/a/b", b"", 5)
        assert raised.value.code is code


async def test_each_grpc_call_has_its_own_deadline(channel: Channel) -> None:
    long_call, later, first = (channel.unary("/t.T/Wait", b"", seconds) for seconds in (600, 0.2, 0.05))
    errors = await asyncio.gather(later, first, return_exceptions=True)
    assert [error.details for error in errors] == ["no response within 0.2 s", "no response within 0.05 s"]
    assert not long_call.done()
    long_call.cancel()


async def test_idle_channel_acknowledges_http2_ping() -> None:
    async def send_ping(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(SETTINGS)
        number = await read_request_stream_id(reader)
        writer.write(encode_frame(6, 0, 0, b"12345678"))
        while await read_frame(reader) != (6, 1, 0, b"12345678"):
            pass
        writer.write(response_frames(number))
        await reader.read()

    async with scripted_peer_channel(send_ping) as channel:
        assert await channel.unary("/a/b", b"", 20) == b"ok"
