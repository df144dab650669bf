"""Protocol errors and floods on an HTTP/2 connection, sent as raw frames."""

import asyncio
import random
import tracemalloc
from collections.abc import AsyncIterator, Callable
from typing import Any, cast

import hpack as reference
import pytest

from control_plane.api import limits
from control_plane.apiserver import http
from control_plane.apiserver.server import server
from control_plane.lib.grpc import frames, hpack
from control_plane.lib.grpc.frames import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    ENHANCE_YOUR_CALM,
    FRAME_SIZE_ERROR,
    GOAWAY,
    HEADERS,
    PING,
    PROTOCOL_ERROR,
    RST_STREAM,
    SETTINGS,
    STREAM_CLOSED,
    WINDOW_UPDATE,
    encode_frame,
)
from control_plane.lib.http.core import http2, http2_reader
from tests.fuzz.wire import Transport

PRIORITY = 2
WHOLE = END_HEADERS | END_STREAM


def header_block(path: str = "/wait", *extra: tuple[str, str]) -> bytes:
    return hpack.encode([(":method", "POST"), (":scheme", "https"), (":path", path), *extra])


def request(number: int, path: str = "/wait", *extra: tuple[str, str], flags: int = WHOLE) -> bytes:
    return encode_frame(HEADERS, flags, number, header_block(path, *extra))


def u32(value: int) -> bytes:
    return frames.U32.pack(value)


async def handle(incoming: http.Request) -> http.Response:
    if incoming.path == "/read":
        await incoming.read(1 << 20)
    elif incoming.path == "/wait":
        await asyncio.Event().wait()
    return http.Response(200, bytes(int(incoming.query or 0)), headers=incoming.headers.items())


class Peer:
    def __init__(self, serving: server.HttpServer) -> None:
        self.transport = Transport("h2")
        http.HttpConnection(serving).connection_made(cast(asyncio.Transport, self.transport))
        self.connection = self.transport.protocol

    async def send(self, data: bytes, turns: int = 8) -> None:
        self.connection.data_received(data)
        for _ in range(turns):
            await asyncio.sleep(0)

    def received(self, frame_type: int) -> list[bytes]:
        data, offset, payloads = bytes(self.transport.written), 0, []
        while offset < len(data):
            high, low, kind, _, _ = frames.FRAME_HEADER.unpack_from(data, offset)
            start, offset = offset + 9, offset + 9 + (high << 8 | low)
            if kind == frame_type:
                payloads.append(data[start:offset])
        return payloads

    def errors(self, kind: int) -> list[int]:
        return [int.from_bytes(data[4:8] if kind == GOAWAY else data) for data in self.received(kind)]


@pytest.fixture
async def serving() -> AsyncIterator[server.HttpServer]:
    http_server = server.HttpServer(handle, [], cast(Any, None), cast(Any, None))
    http_server.clock = lambda: 100.0
    yield http_server
    for connection in list(http_server.connections):
        if isinstance(connection, asyncio.Protocol):
            connection.connection_lost(None)
    await asyncio.sleep(0)
    assert not http_server.large_header_count


async def connect(serving: server.HttpServer) -> Peer:
    new_peer = Peer(serving)
    await new_peer.send(frames.PREFACE + frames.settings_frame())
    return new_peer


@pytest.fixture
async def peer(serving: server.HttpServer) -> Peer:
    return await connect(serving)


CONNECTION_ERRORS = {
    "HEADERS on stream 0": (request(0), PROTOCOL_ERROR),
    "PRIORITY on stream 0": (encode_frame(PRIORITY, 0, 0, u32(1) + b"\0"), PROTOCOL_ERROR),
    "RST_STREAM on stream 0": (encode_frame(RST_STREAM, 0, 0, u32(0)), PROTOCOL_ERROR),
    "SETTINGS on a stream": (encode_frame(SETTINGS, 0, 1), PROTOCOL_ERROR),
    "PING on a stream": (encode_frame(PING, 0, 1, bytes(8)), PROTOCOL_ERROR),
    "GOAWAY on a stream": (encode_frame(GOAWAY, 0, 1, bytes(8)), PROTOCOL_ERROR),
    "RST_STREAM on an idle stream": (encode_frame(RST_STREAM, 0, 1, u32(0)), PROTOCOL_ERROR),
    "WINDOW_UPDATE on an idle stream": (encode_frame(WINDOW_UPDATE, 0, 1, u32(1)), PROTOCOL_ERROR),
    "zero increment": (encode_frame(WINDOW_UPDATE, 0, 0, u32(0)), PROTOCOL_ERROR),
    "decreasing stream number": (request(5) + request(3), PROTOCOL_ERROR),
    "depends on itself": (encode_frame(HEADERS, WHOLE | frames.PRIORITY, 1, u32(1) + b"\0"), PROTOCOL_ERROR),
    "ENABLE_PUSH of 2": (frames.settings_frame((frames.ENABLE_PUSH, 2)), PROTOCOL_ERROR),
    "101 settings": (frames.settings_frame(*[(99, 0)] * 101), PROTOCOL_ERROR),
    "short PING": (encode_frame(PING, 0, 0, bytes(6)), FRAME_SIZE_ERROR),
    "short PRIORITY": (encode_frame(PRIORITY, 0, 1, bytes(4)), FRAME_SIZE_ERROR),
    "short SETTINGS": (encode_frame(SETTINGS, 0, 0, bytes(3)), FRAME_SIZE_ERROR),
    "short WINDOW_UPDATE": (encode_frame(WINDOW_UPDATE, 0, 0, bytes(3)), FRAME_SIZE_ERROR),
    "SETTINGS ACK with payload": (encode_frame(SETTINGS, frames.ACK, 0, bytes(6)), FRAME_SIZE_ERROR),
    "oversized HEADERS": (
        frames.encode_frame_header(HEADERS, WHOLE, 1, limits.HTTP2_FRAME_BYTES + 1),
        FRAME_SIZE_ERROR,
    ),
    "HEADERS after reset": (request(1) + encode_frame(RST_STREAM, 0, 1, u32(0)) + request(1), STREAM_CLOSED),
    "late table size update": (
        encode_frame(HEADERS, WHOLE, 1, header_block() + b"\x20"),
        frames.COMPRESSION_ERROR,
    ),
    "many table size updates": (encode_frame(HEADERS, WHOLE, 1, b"\x20" * 3), frames.COMPRESSION_ERROR),
    "HPACK expansion": (
        encode_frame(HEADERS, WHOLE, 1, reference.Encoder().encode([("a", "b" * 4000)] * 100)),
        frames.COMPRESSION_ERROR,
    ),
}


@pytest.mark.parametrize("case", CONNECTION_ERRORS)
async def test_http2_connection_error_sends_goaway_with_error_code(peer: Peer, case: str) -> None:
    data, code = CONNECTION_ERRORS[case]
    await peer.send(data)
    assert peer.errors(GOAWAY) == [code] and peer.transport.closed


async def test_http2_first_frame_must_be_settings(serving: server.HttpServer) -> None:
    peer = Peer(serving)
    await peer.send(frames.PREFACE + request(1))
    assert peer.errors(GOAWAY) == [PROTOCOL_ERROR]


OPEN = request(1, flags=END_HEADERS)
STREAM_ERRORS = {
    "DATA after END_STREAM": (request(1) + encode_frame(DATA, 0, 1, b"a"), STREAM_CLOSED),
    "HEADERS after END_STREAM": (request(1) + request(1), STREAM_CLOSED),
    "DATA after reset": (
        OPEN + encode_frame(RST_STREAM, 0, 1, u32(0)) + encode_frame(DATA, 0, 1, b"a"),
        STREAM_CLOSED,
    ),
    "pseudo-header in trailers": (OPEN + request(1), PROTOCOL_ERROR),
    "large body before it is read": (
        OPEN + encode_frame(DATA, 0, 1, bytes(70_000)),
        frames.FLOW_CONTROL_ERROR,
    ),
}


@pytest.mark.parametrize("case", STREAM_ERRORS)
async def test_http2_stream_error_resets_only_that_stream(peer: Peer, case: str) -> None:
    data, code = STREAM_ERRORS[case]
    in_flight = encode_frame(DATA, 0, 1, b"a") + encode_frame(HEADERS, WHOLE, 1)
    await peer.send(data + in_flight + request(3, "/"))
    assert peer.errors(RST_STREAM) == [code] and len(peer.received(HEADERS)) == 1
    assert not peer.transport.closed


FLOODS: dict[str, Callable[[int], bytes]] = {
    "PING": lambda _: encode_frame(PING, 0, 0, bytes(8)),
    "SETTINGS": lambda _: frames.settings_frame(),
    "PRIORITY": lambda _: encode_frame(PRIORITY, 0, 1, bytes(5)),
    "unknown": lambda _: encode_frame(99, 0, 0),
    "empty DATA": lambda _: encode_frame(DATA, 0, 1),
    "padding": lambda _: encode_frame(DATA, frames.PADDED, 1, b"\0"),
    "rapid reset": lambda number: request(number) + encode_frame(RST_STREAM, 0, number, u32(frames.CANCEL)),
    "malformed requests": lambda number: encode_frame(HEADERS, WHOLE, number),
    "CONTINUATION": lambda number: encode_frame(HEADERS if number == 3 else CONTINUATION, 0, 3, b"\x82"),
    "empty CONTINUATION": lambda number: encode_frame(HEADERS if number == 3 else CONTINUATION, 0, 3),
}


@pytest.mark.parametrize("kind", FLOODS)
async def test_http2_frame_flood_gets_goaway_enhance_your_calm(peer: Peer, kind: str) -> None:
    await peer.send(OPEN + b"".join(map(FLOODS[kind], range(3, 4400, 2))), turns=100)
    assert peer.errors(GOAWAY) == [ENHANCE_YOUR_CALM]


async def test_http2_ping_rate_limit_resets_every_second(peer: Peer, serving: server.HttpServer) -> None:
    for second in range(3):
        serving.clock = lambda now=200.0 + second: now
        await peer.send(encode_frame(PING, 0, 0, bytes(8)) * 1500)
    assert len(peer.received(PING)) == 4500


HUFFMAN = encode_frame(
    HEADERS, WHOLE, 1, header_block("/") + reference.Encoder().encode([("a", "0" * 50_000)])
)


@pytest.mark.parametrize(
    "data",
    [encode_frame(WINDOW_UPDATE, 0, 0, u32(1)) * 10_000, HUFFMAN],
    ids=["small frames", "Huffman code"],
)
async def test_http2_expensive_frame_parsing_yields_to_event_loop(peer: Peer, data: bytes) -> None:
    await peer.send(data + encode_frame(PING, 0, 0, b"first..."), turns=0)
    await peer.send(encode_frame(PING, 0, 0, b"second.."), turns=2)
    assert not peer.received(PING) and not peer.transport.reading
    await peer.send(b"", turns=20)
    assert peer.received(PING) == [b"first...", b"second.."] and peer.transport.reading


async def test_frames_can_be_split_at_any_byte(serving: server.HttpServer) -> None:
    peer, fields = Peer(serving), header_block("/read")
    data = frames.PREFACE + frames.settings_frame() + encode_frame(HEADERS, 0, 1, fields[:5])
    for byte in (
        data
        + encode_frame(CONTINUATION, END_HEADERS, 1, fields[5:])
        + encode_frame(DATA, END_STREAM, 1, b"a")
    ):
        await peer.send(bytes([byte]), turns=3)
    assert len(peer.received(HEADERS)) == 1


async def test_connections_with_large_incomplete_headers_are_limited(serving: server.HttpServer) -> None:
    peers = [await connect(serving) for _ in range(limits.LARGE_HEADERS + 1)]
    for peer in peers:
        await peer.send(OPEN + encode_frame(HEADERS, 0, 3, bytes(limits.LARGE_HEADER_BYTES + 1)))
    assert [peer.transport.closed for peer in peers] == [False] * limits.LARGE_HEADERS + [True]
    serving.clock = lambda: 101.0 + limits.HEADER_SECONDS
    serving._close_timed_out_connections(serving.clock())
    assert all(peer.transport.closed for peer in peers) and not serving.large_header_count


@pytest.mark.parametrize("path", ["/", "/wait", "/?10"], ids=["finished", "running", "unread"])
async def test_memory_for_large_headers_is_bounded(peer: Peer, path: str) -> None:
    await peer.send(frames.settings_frame((frames.INITIAL_WINDOW_SIZE, 0)))
    tracemalloc.start()
    try:
        for number in range(1, 120, 2):
            await peer.send(request(number, path, ("a", str(number).ljust(200_000, "x"))))
            reset_codes = peer.errors(RST_STREAM)
            peer.transport.written.clear()
        assert tracemalloc.get_traced_memory()[0] < 2 * limits.MIB
    finally:
        tracemalloc.stop()
    assert reset_codes == ([] if path == "/" else [frames.REFUSED_STREAM])


async def test_http2_body_in_tiny_data_frames_uses_bounded_memory(peer: Peer) -> None:
    data = OPEN + encode_frame(DATA, 0, 1, b"ab") * 10_000
    tracemalloc.start()
    try:
        await peer.send(data)
        assert tracemalloc.get_traced_memory()[0] < 150_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("size", ["body", "headers"])
async def test_memory_for_unread_responses_is_bounded(peer: Peer, size: str) -> None:
    await peer.send(
        frames.settings_frame((frames.INITIAL_WINDOW_SIZE, 1 << 30), (frames.MAX_FRAME_SIZE, 1 << 18))
        + encode_frame(WINDOW_UPDATE, 0, 0, u32(1 << 30))
    )
    peer.connection.pause_writing()
    for number in range(1, 100, 2):
        await peer.send(
            request(number, "/?200000") if size == "body" else request(number, "/", ("a", "x" * 200_000))
        )
    assert peer.connection.unsent_bytes + len(peer.transport.written) < 5 * limits.MIB
    assert peer.transport.closed == (size == "headers")
    if size == "body":
        peer.connection.resume_writing()
        await peer.send(b"")
        assert sum(map(len, peer.received(DATA))) == 50 * 200_000


async def test_http2_client_may_finish_request_body_after_early_response(peer: Peer, monkeypatch) -> None:
    monkeypatch.setattr("control_plane.lib.http.core.http2.LINGER", 3600)
    await peer.send(request(1, "/", flags=END_HEADERS) + request(3, "/", flags=END_HEADERS))
    await peer.send(encode_frame(DATA, END_STREAM, 1, b"a"))
    assert not peer.errors(RST_STREAM)
    await peer.send(encode_frame(DATA, 0, 3, bytes(limits.HTTP2_EARLY_BODY_BYTES)))
    assert peer.errors(RST_STREAM) == [frames.NO_ERROR]
    assert peer.connection.server.connections == {peer.connection}


class Everything:
    def __contains__(self, item: object) -> bool:
        return True


def random_window_update(rng: random.Random) -> bytes:
    """Mostly valid, but sometimes of the wrong size, zero, too large, or for an idle stream."""
    payloads = (u32(0), u32(1 << 31), u32(frames.MAX_WINDOW), u32(1 << 31 | 5), bytes(3), u32(1) + b"\0")
    payload = rng.choice(payloads) if rng.random() < 0.03 else u32(rng.choice((1, 8192, 16_384, 300_000)))
    stream_id = 7 if rng.random() < 0.01 else rng.choice((0, 0, 1, 1, 1 << 31 | 1, 3))
    return encode_frame(WINDOW_UPDATE, rng.choice((0, 0xFF)), stream_id, payload)


async def download_with_random_windows(seed: int) -> bytes:
    """Returns what the server sends for two downloads, without the headers, which have the date."""
    rng = random.Random(seed)

    async def send_random_body(incoming: http.Request) -> http.Response:
        return http.Response(200, random.Random(seed).randbytes(int(incoming.query)))

    client = Peer(server.HttpServer(send_random_body, [], cast(Any, None), cast(Any, None)))
    early_update = random_window_update(rng) if rng.random() < 0.05 else b""
    await client.send(frames.PREFACE + early_update + frames.settings_frame())
    for number in (1, 3):
        size = rng.choice((0, 1, 16_384, 16_385, 32_768, 65_535, 262_144, 300_001))
        await client.send(request(number, f"/?{size}"))
    for _ in range(8):
        unfinished_headers = request(5, flags=END_STREAM) if rng.random() < 0.02 else b""
        await client.send(unfinished_headers + b"".join(random_window_update(rng) for _ in range(3)))
    client.connection.connection_lost(None)
    output = bytes(client.transport.written)
    for headers in client.received(HEADERS):
        output = output.replace(headers, b"")
    return output


async def test_http2_shortcuts_send_the_same_bytes_as_handling_each_frame_alone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for seed in range(150):
        output = await download_with_random_windows(seed)
        with monkeypatch.context() as patch:
            patch.setattr(http2_reader, "_ZERO_INCREMENTS", Everything())
            patch.setattr(http2, "MAX_PIECE_BYTES", frames.DEFAULT_FRAME_SIZE)
            is_same = output == await download_with_random_windows(seed)
        assert is_same, f"seed {seed}"


async def download_with_runs_of_updates(seed: int) -> list[tuple[int, list[int], list[int]]]:
    """Returns the number of bytes received and the errors after each run of window updates."""
    rng, progress = random.Random(seed), []
    client = await connect(server.HttpServer(handle, [], cast(Any, None), cast(Any, None)))
    await client.send(request(1, "/?900000"))
    for _ in range(4):
        updates = [
            encode_frame(WINDOW_UPDATE, 0, rng.randrange(2), u32(rng.choice((1, 256, 8192, 8192, 65_536))))
            for _ in range(rng.randrange(30))
        ]
        unusual_update = encode_frame(
            WINDOW_UPDATE, 0, rng.choice((0, 1, 1, 1, 7, 1 << 31)), u32(rng.choice((0, 5, 5, 5, 1 << 20)))
        )
        updates.insert(rng.randint(0, len(updates)), unusual_update)
        data = b"".join(updates)
        cut = rng.randrange(len(data))
        await client.send(data[:cut])
        await client.send(data[cut:])
        progress.append(
            (sum(map(len, client.received(DATA))), client.errors(GOAWAY), client.errors(RST_STREAM))
        )
    client.connection.connection_lost(None)
    return progress


async def test_http2_merged_window_updates_release_as_much_data_as_single_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for seed in range(100):
        progress = await download_with_runs_of_updates(seed)
        with monkeypatch.context() as patch:
            patch.setattr(http2_reader, "_ZERO_INCREMENTS", Everything())
            assert progress == await download_with_runs_of_updates(seed), f"seed {seed}"
