"""Malformed and expensive WebSocket and SPDY frames."""

import asyncio
from typing import Any, cast

import pytest

from control_plane.apiserver import http
from control_plane.apiserver.endpoints.connect import spdy, websocket

MASK = bytes(4)


def websocket_with_input(data: bytes) -> websocket.WebSocket:
    connection = http.HttpConnection(cast(Any, type("Server", (), {"clock": lambda _: 0.0})()))
    raw = http.RawStream(connection, data)
    raw.feed_eof()
    return websocket.WebSocket(raw)


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"\x80\x80" + MASK, id="continuation without a start"),
        pytest.param(b"\x02\x80" + MASK + b"\x82\x80" + MASK, id="message inside a message"),
        pytest.param(b"\x83\x80" + MASK, id="reserved opcode"),
        pytest.param(b"\x09\x80" + MASK, id="fragmented ping"),
        pytest.param(b"\x89\xfe\xff\xff", id="large ping"),
    ],
)
async def test_a_malformed_websocket_frame_is_rejected(data: bytes) -> None:
    with pytest.raises(websocket.ProtocolError):
        await websocket_with_input(data).receive()


async def test_a_flood_of_empty_websocket_frames_lets_other_tasks_run() -> None:
    data = b"\x02\x80" + MASK + (b"\x00\x80" + MASK) * 2000 + b"\x80\x81" + MASK + b"a"
    receiving = asyncio.create_task(websocket_with_input(data).receive())
    for _ in range(3):
        await asyncio.sleep(0)
    assert not receiving.done()
    assert await receiving == b"a"


@pytest.mark.parametrize(
    "headers", [{"a": "b" * 1_000_000}, {str(index): "" for index in range(101)}], ids=["large", "many"]
)
def test_spdy_headers_are_limited_after_decompression(headers: dict[str, str]) -> None:
    with pytest.raises(spdy.ProtocolError):
        spdy.Session().receive(spdy.Session(first_stream=2).reply_frame(1, headers))
