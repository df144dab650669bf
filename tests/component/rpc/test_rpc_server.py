"""Our gRPC server against the official gRPC client, and against peers that use other protocols."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path

import grpc
import grpc.aio
import pytest

from control_plane.lib.grpc import frames
from control_plane.lib.grpc.server import Server
from control_plane.lib.grpc.status import Code, RpcError


async def echo(request: bytes) -> bytes:
    return request


async def repeat(request: bytes) -> bytes:
    return request * 1000


async def raise_not_found(request: bytes) -> bytes:
    raise RpcError(Code.NOT_FOUND, "no 100 % match: ü")


async def fail(request: bytes) -> bytes:
    raise ValueError("a fault")


async def count(request: bytes) -> AsyncGenerator[bytes]:
    """Streams the requested number of messages, then fails if the request ends in "!"."""
    for number in range(int(request.rstrip(b"!"))):
        yield b"%d" % number * 1000
    if request.endswith(b"!"):
        raise RpcError(Code.OUT_OF_RANGE, "no more")


@contextlib.asynccontextmanager
async def server_channel(directory: Path) -> AsyncIterator[grpc.aio.Channel]:
    path = str(directory / "s.sock")
    Path(path).touch()  # what a server that was killed has left
    server = Server(
        {"/t.T/Echo": echo, "/t.T/Repeat": repeat, "/t.T/Refuse": raise_not_found, "/t.T/Fail": fail},
        {"/t.T/Count": count},
    )
    await server.start(path)
    async with grpc.aio.insecure_channel(
        f"unix://{path}", options=[("grpc.max_receive_message_length", -1)]
    ) as channel:
        yield channel
    await server.stop()


async def test_grpc_server_handles_concurrent_calls_of_any_size(tmp_path: Path) -> None:
    async with server_channel(tmp_path) as channel:
        responses = await asyncio.gather(
            *(channel.unary_unary("/t.T/Echo")(b"%d" % number) for number in range(300)),
            channel.unary_unary("/t.T/Echo")(b"x" * 3_000_000),
            channel.unary_unary("/t.T/Repeat")(b"y" * 5_000),
            channel.unary_unary("/t.T/Echo", request_serializer=lambda _: b"")(b""),
        )
    assert responses[:300] == [b"%d" % number for number in range(300)]
    assert [len(message) for message in responses[300:]] == [3_000_000, 5_000_000, 0]


@pytest.mark.parametrize(
    ("method", "size", "code", "details"),
    [
        ("Refuse", 1, grpc.StatusCode.NOT_FOUND, "no 100 % match: ü"),
        ("Fail", 1, grpc.StatusCode.UNKNOWN, "a fault"),
        ("Missing", 1, grpc.StatusCode.UNIMPLEMENTED, "unknown method /t.T/Missing"),
        ("Echo", 5_000_000, grpc.StatusCode.RESOURCE_EXHAUSTED, "a message must not exceed 4194304 bytes"),
    ],
)
async def test_grpc_server_returns_error_code_and_details(
    tmp_path: Path, method: str, size: int, code: grpc.StatusCode, details: str
) -> None:
    async with server_channel(tmp_path) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await channel.unary_unary(f"/t.T/{method}")(b"x" * size)
        assert (raised.value.code(), raised.value.details()) == (code, details)
        assert await channel.unary_unary("/t.T/Echo")(b"still there") == b"still there"


@pytest.mark.parametrize("messages", [0, 1, 200])
async def test_grpc_server_streams_responses(tmp_path: Path, messages: int) -> None:
    async with server_channel(tmp_path) as channel:
        received = [message async for message in channel.unary_stream("/t.T/Count")(b"%d" % messages)]
    assert received == [b"%d" % number * 1000 for number in range(messages)]


async def test_failed_server_stream_reports_its_error(tmp_path: Path) -> None:
    received = []
    async with server_channel(tmp_path) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            async for message in channel.unary_stream("/t.T/Count")(b"3!"):
                received.append(message)
    assert (len(received), raised.value.code(), raised.value.details()) == (
        3,
        grpc.StatusCode.OUT_OF_RANGE,
        "no more",
    )


async def test_server_stream_stops_when_client_disconnects(tmp_path: Path) -> None:
    ended = asyncio.Event()

    async def endless_stream(_: bytes) -> AsyncGenerator[bytes]:
        try:
            yield b"first"
            await asyncio.Event().wait()
        finally:
            ended.set()

    server = Server({}, {"/t.T/Forever": endless_stream})
    await server.start(str(tmp_path / "s.sock"))
    async with grpc.aio.insecure_channel(f"unix://{tmp_path}/s.sock") as channel:
        call = channel.unary_stream("/t.T/Forever")(b"")
        assert await call.read() == b"first"
        call.cancel()
        await asyncio.wait_for(ended.wait(), 10)
    await server.stop()


@pytest.mark.parametrize(
    "sent",
    [b"GET / HTTP/1.1\r\n\r\n", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\xff" * 40],
    ids=["http-1.1", "no-frames"],
)
async def test_non_grpc_client_is_disconnected(tmp_path: Path, sent: bytes) -> None:
    async with server_channel(tmp_path) as channel:
        reader, writer = await asyncio.open_unix_connection(str(tmp_path / "s.sock"))
        writer.write(sent)
        with contextlib.suppress(ConnectionResetError):
            await asyncio.wait_for(reader.read(), 10)
        writer.close()
        await writer.wait_closed()
        assert await channel.unary_unary("/t.T/Echo")(b"still there") == b"still there"


async def test_grpc_server_stops_reading_from_a_client_that_reads_no_replies(tmp_path: Path) -> None:
    server, path = Server({}), str(tmp_path / "s.sock")
    await server.start(path)
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(path)
        client.sendall(frames.PREFACE)
        client.setblocking(False)
        pings, sent = frames.encode_frame(frames.PING, 0, 0, bytes(8)) * 1000, 0
        for _ in range(500):
            with contextlib.suppress(BlockingIOError):
                sent += client.send(pings[sent % len(pings) :])
            await asyncio.sleep(0)
        await server.stop()
        await asyncio.sleep(0)
    assert 0 < sent < 2 << 20
