"""Connections within one process."""

import asyncio

from control_plane.component_base import pipe


class RecordingProtocol(asyncio.Protocol):
    def __init__(self) -> None:
        self.transport: asyncio.Transport
        self.received: list[bytes] = []
        self.paused = self.lost = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.received.append(data)

    def connection_lost(self, exc: Exception | None) -> None:
        assert not self.lost, "told twice"
        self.lost = True

    def pause_writing(self) -> None:
        self.paused = True

    def resume_writing(self) -> None:
        self.paused = False


async def _run_pending_tasks() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


async def test_writes_in_one_loop_iteration_arrive_as_one_chunk() -> None:
    client, server = RecordingProtocol(), RecordingProtocol()
    pipe.connect_protocols(client, server)
    client.transport.write(b"a")
    client.transport.writelines([b"b", b"c"])
    assert server.received == []
    await _run_pending_tasks()
    assert server.received == [b"abc"]
    server.transport.write(b"back")
    await _run_pending_tasks()
    assert client.received == [b"back"]


async def test_paused_reader_applies_backpressure_to_writer() -> None:
    client, server = RecordingProtocol(), RecordingProtocol()
    pipe.connect_protocols(client, server)
    server.transport.pause_reading()
    client.transport.set_write_buffer_limits(high=10)
    client.transport.write(b"x" * 11)
    await _run_pending_tasks()
    assert client.paused and client.transport.get_write_buffer_size() == 11 and server.received == []
    server.transport.resume_reading()
    await _run_pending_tasks()
    assert not client.paused and server.received == [b"x" * 11]


async def test_pipe_close_flushes_buffered_data_and_abort_discards_it() -> None:
    client, server = RecordingProtocol(), RecordingProtocol()
    pipe.connect_protocols(client, server)
    client.transport.write(b"last")
    client.transport.close()
    client.transport.write(b"too late")
    await _run_pending_tasks()
    assert (client.lost, server.lost, server.received) == (True, True, [b"last"])
    client, server = RecordingProtocol(), RecordingProtocol()
    pipe.connect_protocols(client, server)
    client.transport.write(b"lost")
    client.transport.pause_reading()
    server.transport.pause_reading()
    client.transport.abort()
    await _run_pending_tasks()
    assert (client.lost, server.lost, server.received) == (True, True, [])
