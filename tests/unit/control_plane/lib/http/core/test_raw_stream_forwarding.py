"""Input that bypasses the reader of an upgraded connection keeps its order and respects backpressure."""

import asyncio
from unittest.mock import Mock

import pytest

from control_plane.apiserver.endpoints.connect.upstream import Upstream
from control_plane.lib.http.core.streams import RawStream
from control_plane.node.kubelet.server.runtime_connection import RuntimeConnection


@pytest.mark.parametrize("backend_class", [Upstream, RuntimeConnection])
async def test_input_is_forwarded_only_while_the_reader_waits_and_the_backend_accepts_it(backend_class):
    written, backend, stream = [], backend_class(), RawStream(Mock(lost=False), b"a")
    backend.transport = Mock(write=written.append, is_closing=lambda: False)
    stream.try_forward = backend.try_write

    async def start_reader():
        task = asyncio.create_task(stream.read())
        await asyncio.sleep(0)
        return task

    stream.feed(b"b")
    assert await stream.read() == b"ab"

    reader = await start_reader()
    stream.feed(b"c")
    backend.pause_writing()
    stream.feed(b"d")
    backend.resume_writing()
    stream.feed(b"e")
    assert await reader == b"de"

    (await start_reader()).cancel()
    stream.feed(b"f")
    assert await stream.read() == b"f"

    reader = await start_reader()
    backend.transport.is_closing = lambda: True
    stream.feed(b"g")
    assert await reader == b"g"
    assert written == [b"c"]
