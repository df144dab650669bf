"""An in-process connection between two asyncio protocols, without sockets or TLS.

As with a socket, data is delivered in a later loop iteration, so neither side is re-entered.
"""

import asyncio
from typing import Any, Final

_HIGH_WATER_MARK: Final = 1 << 16


class _PipeTransport(asyncio.Transport):
    """The transport of one protocol. ``_peer`` is the other end."""

    _peer: _PipeTransport

    def __init__(self, protocol: asyncio.Protocol, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__({"peername": ("127.0.0.1", 0)})
        self._protocol = protocol
        self._loop = loop
        self._buffered_chunks: list[bytes] = []
        self._buffered_bytes = 0
        self._high_water_mark = _HIGH_WATER_MARK
        self._delivery_scheduled = False
        self._writing_paused = False
        self._reading = True
        self._closing = False
        self._connection_lost = False

    # -- writing

    def write(self, data: Any) -> None:
        if self._closing or not data:
            return
        self._buffered_chunks.append(bytes(data))
        self._buffered_bytes += len(data)
        if self._buffered_bytes > self._high_water_mark and not self._writing_paused:
            self._writing_paused = True
            self._protocol.pause_writing()
        self._schedule_delivery()

    def writelines(self, list_of_data: Any) -> None:
        self.write(b"".join(list_of_data))

    def _schedule_delivery(self) -> None:
        if not self._delivery_scheduled:
            self._delivery_scheduled = True
            self._loop.call_soon(self._deliver_buffered_data)

    def _deliver_buffered_data(self) -> None:
        self._delivery_scheduled = False
        peer = self._peer
        if self._connection_lost or not peer._reading:
            return
        if self._buffered_chunks:
            data = (
                self._buffered_chunks[0]
                if len(self._buffered_chunks) == 1
                else b"".join(self._buffered_chunks)
            )
            self._buffered_chunks.clear()
            self._buffered_bytes = 0
            peer._protocol.data_received(data)
            if self._writing_paused:
                self._writing_paused = False
                self._protocol.resume_writing()
        if self._closing and not self._buffered_chunks:
            self._notify_connection_lost()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high_water_mark = _HIGH_WATER_MARK if high is None else high

    def get_write_buffer_size(self) -> int:
        return self._buffered_bytes

    # -- reading

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        self._reading = True
        self._peer._schedule_delivery()

    def is_reading(self) -> bool:
        return self._reading

    # -- life

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        assert isinstance(protocol, asyncio.Protocol)
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        """Closes the connection after delivering buffered data."""
        if not self._closing:
            self._closing = True
            self._schedule_delivery()

    def abort(self) -> None:
        self._closing = True
        self._loop.call_soon(self._notify_connection_lost)

    def _notify_connection_lost(self) -> None:
        """Calls ``connection_lost`` once on each protocol."""
        for end in (self, self._peer):
            if not end._connection_lost:
                end._connection_lost = end._closing = True
                end._buffered_chunks.clear()
                end._protocol.connection_lost(None)


def connect_protocols(first: asyncio.Protocol, second: asyncio.Protocol) -> None:
    """Makes both protocols each other's peer."""
    loop = asyncio.get_running_loop()
    first_end, second_end = _PipeTransport(first, loop), _PipeTransport(second, loop)
    first_end._peer, second_end._peer = second_end, first_end
    second.connection_made(second_end)
    first.connection_made(first_end)
