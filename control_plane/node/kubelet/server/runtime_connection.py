"""A connection to the runtime's streaming server.

``asyncio.StreamReader`` copies every byte three times. This passes on the chunks as the socket returns them.
"""

import asyncio
from typing import cast

from control_plane.lib import sockets
from control_plane.lib.http.core.streams import RawStream


class RuntimeConnection(asyncio.Protocol):
    """The channel under ``stream``, which buffers the runtime's output up to a limit."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self.lost = False
        self._error: Exception | None = None
        self.stream = RawStream(self, b"")
        self._is_reading = True
        self._writable = asyncio.Event()
        self._writable.set()

    async def read(self) -> bytes:
        """Returns what has arrived, or nothing at the end. Raises: OSError if the connection broke."""
        data = await self.stream.read()
        if not data and self._error is not None:
            raise self._error
        return data

    def try_write(self, data: bytes) -> bool:
        """Writes unless the connection is full or closed, and returns whether it did."""
        if self.paused or self.transport.is_closing():
            return False
        self.transport.write(data)
        return True

    # -- transport callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports have the same methods, but are not subclasses.
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self.stream.feed(data)

    def eof_received(self) -> bool:
        """Stays open if it can, so that late input does not end the tunnel before the output is sent."""
        self.stream.feed_eof()
        return self.transport.can_write_eof()

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost, self._error = True, exc
        self.stream.feed_eof()
        self._writable.set()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    # -- for the stream

    @property
    def paused(self) -> bool:
        return not self._writable.is_set()

    def pause_reading(self) -> None:
        if self._is_reading:
            self._is_reading = False
            sockets.pause_reading(self.transport)

    def resume_reading(self) -> None:
        if not self._is_reading and not self.lost:
            self._is_reading = True
            self.transport.resume_reading()

    def write(self, data: bytes) -> None:
        if self.transport.is_closing():
            raise ConnectionResetError("the container runtime closed the connection")
        self.transport.write(data)

    async def drain(self) -> None:
        await self._writable.wait()

    def close(self) -> None:
        self.transport.close()

    def abort(self) -> None:
        if hasattr(self, "transport"):  # A failed TLS handshake leaves none.
            self.transport.abort()
