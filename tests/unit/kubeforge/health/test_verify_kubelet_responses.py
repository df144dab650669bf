"""The API server passes on what a kubelet responds, so the check of kubelets must bound it."""

import asyncio
import contextlib
import types

import pytest

from control_plane.client import config, rest
from kubeforge import errors
from kubeforge.health import verify


@pytest.mark.parametrize(
    "response",
    [
        b"429 Busy\r\nRetry-After: 999999\r\nContent-Length: 0\r\n\r\n",
        b"200 OK\r\nContent-Length: 2000000\r\n\r\n" + b" " * 2_000_000,
    ],
    ids=["retry-after", "large"],
)
async def test_kubelet_with_an_extreme_response_is_named(monkeypatch, response):
    async def respond(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            is_kubelet = b"/proxy/" in await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 " + (response if is_kubelet else b"200 OK\r\nContent-Length: 0\r\n\r\n"))
            await writer.drain()

    monkeypatch.setattr(verify, "PODS_DEADLINE", 0.0)
    async with await asyncio.start_server(respond, "127.0.0.1") as server, asyncio.timeout(10):
        settings = config.ClientConfig(server=f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        async with rest.Client(settings) as api:
            with pytest.raises(errors.VerifyError, match="kubelet of w1"):
                await verify._wait_for_reachable_kubelets(api, (types.SimpleNamespace(name="w1"),))
