"""A watch whose server has died behind a load balancer that still holds the connection."""

import asyncio

import pytest

from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest
from control_plane.client.config import ClientConfig

PODS = GroupVersionResource("", "v1", "pods", "Pod")


async def test_watch_without_events_or_bookmarks_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rest, "WATCH_SILENCE", 0.05)
    event = b'{"type":"BOOKMARK","object":{"metadata":{"resourceVersion":"7"}}}\n'
    disconnected = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n" % (len(event), event)
        )
        assert await reader.read() == b""
        disconnected.set()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    client = rest.Client(
        ClientConfig(server=f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"), "test"
    )
    received = []
    with pytest.raises(rest.Unavailable, match="TimeoutError"):
        async for watch_event in client.watch(PODS, resource_version="1"):
            received.append(watch_event.type)
    assert received == ["BOOKMARK"]
    await asyncio.wait_for(disconnected.wait(), 5)
    await client.close()
    server.close()
    await server.wait_closed()


async def test_watch_without_response_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rest, "_REQUEST_TIMEOUT", 0.05)
    disconnected = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        disconnected.set()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with rest.Client(ClientConfig(server=url), "test") as client:
        with pytest.raises(rest.Unavailable, match="TimeoutError"):
            await anext(client.watch(PODS, resource_version="1"))
        await asyncio.wait_for(disconnected.wait(), 5)
    server.close()
    await server.wait_closed()
