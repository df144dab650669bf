"""A large response may take longer than the request timeout while it keeps arriving."""

import asyncio
import contextlib

import pytest

from control_plane.api.resources import SECRETS
from control_plane.client import rest
from control_plane.client.config import ClientConfig

TIMEOUT = 1.0
PARTS = 6


@pytest.mark.parametrize(
    ("part_size", "completes"), [(1 << 20, True), (1, False)], ids=["slow-link", "trickle"]
)
async def test_list_request_times_out_only_when_response_stalls(
    monkeypatch: pytest.MonkeyPatch, part_size: int, completes: bool
) -> None:
    monkeypatch.setattr(rest, "_REQUEST_TIMEOUT", TIMEOUT)
    done = asyncio.Event()

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b'HTTP/1.1 200 OK\r\n\r\n{"metadata":{},"items":[]}')
        for _ in range(PARTS):
            writer.write(b" " * part_size)
            await asyncio.sleep(TIMEOUT / 4)
        writer.close()
        done.set()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        config = ClientConfig(server=f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        async with rest.Client(config) as client:
            with contextlib.nullcontext() if completes else pytest.raises(rest.Unavailable):
                await client.list(SECRETS)
        await done.wait()
