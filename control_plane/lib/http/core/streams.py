"""Streamed response bodies and hijacked connections."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Protocol

from control_plane.lib.http.core.messages import READ_AHEAD, Disconnected
from control_plane.lib.http.core.unsent_output import UNNAMED, UnsentOutput


class Channel(Protocol):
    """The byte transport under a stream: an HTTP/1.1 connection or an HTTP/2 stream."""

    lost: bool

    @property
    def paused(self) -> bool:
        """Whether the client reads more slowly than the server writes."""

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def write(self, data: bytes) -> None: ...

    async def drain(self) -> None: ...

    def close(self) -> None: ...

    def abort(self) -> None: ...


class StreamedRequest(Protocol):
    """The fields of a ``Request`` that its response stream reads and updates."""

    method: str
    http_10: bool
    sent_bytes: int
    capture_response_bytes: int
    captured_response: list[bytes]


#: The most recently joined parts and their chunk.
_last_chunk: tuple[list[bytes], bytes] = ([], b"")


def _encode_chunk(parts: list[bytes], size: int) -> bytes:
    """Encodes a chunk. The last one is cached, because watchers send the same parts in turn."""
    global _last_chunk
    if len(parts) > 1 and parts == _last_chunk[0]:
        return _last_chunk[1]
    chunk = b"".join((b"%x\r\n" % size, *parts, b"\r\n"))
    if len(parts) > 1:
        _last_chunk = (parts, chunk)
    return chunk


class Stream:
    """A body of unknown length: chunked, or to the connection's end for HTTP/1.0."""

    __slots__ = ("_client", "_connection", "_is_chunked", "_is_head_request", "_output", "_request")

    def __init__(
        self,
        connection: Channel,
        request: StreamedRequest,
        output: UnsentOutput | None = None,
        client: str = UNNAMED,
    ) -> None:
        self._output, self._client = output, client
        self._connection = connection
        self._request = request
        self._is_chunked = not request.http_10
        self._is_head_request = request.method == "HEAD"

    def put(self, data: bytes | list[bytes]) -> None:
        """Queues one chunk without waiting. Raises ``Disconnected``."""
        if self._connection.lost:
            raise Disconnected("the client closed the connection")
        if self._is_head_request or not data:
            return
        parts = [data] if isinstance(data, bytes) else data
        size = sum(map(len, parts))
        request = self._request
        request.sent_bytes += size
        if request.capture_response_bytes:
            if request.sent_bytes <= request.capture_response_bytes:
                request.captured_response.extend(parts)
            else:
                request.captured_response.clear()
        self._send(parts, size)

    def _send(self, parts: list[bytes], size: int) -> None:
        if self._is_chunked:
            self._connection.write(_encode_chunk(parts, size))
        else:
            self._connection.write(b"".join(parts))

    @property
    def is_congested(self) -> bool:
        return self._connection.paused

    async def drain(self) -> None:
        await self._connection.drain()

    @property
    def is_over_budget(self) -> bool:
        """Whether the client has too much unread output, over all its connections."""
        return self._output is not None and self._output.is_full(self._client)

    async def wait_for_budget(self) -> None:
        if self._output is not None:
            await self._output.wait(self._client)

    async def write(self, data: bytes | list[bytes]) -> None:
        if self.is_over_budget:
            await self.wait_for_budget()
        self.put(data)
        if self._connection.paused:
            await self._connection.drain()

    def end(self) -> None:
        if self._is_chunked and not self._is_head_request and not self._connection.lost:
            self._connection.write(b"0\r\n\r\n")

    def abort(self) -> None:
        """Breaks the connection, so that the client sees that the body is cut off."""
        self._connection.abort()


class RawStream:
    """The bytes of a connection after an upgrade."""

    __slots__ = (
        "_buffered_bytes",
        "_chunks",
        "_client",
        "_connection",
        "_eof",
        "_output",
        "_read_waiter",
        "try_forward",
    )

    def __init__(
        self, connection: Channel, tail: bytes, output: UnsentOutput | None = None, client: str = UNNAMED
    ) -> None:
        self._output, self._client = output, client
        self._connection = connection
        self._chunks: deque[bytes] = deque([tail] if tail else [])
        self._buffered_bytes = len(tail)
        self._eof = connection.lost
        self._read_waiter: asyncio.Future[None] | None = None
        #: Gets the data that arrives while ``read`` waits. If it returns True, the reader is not woken.
        self.try_forward: Callable[[bytes], bool] | None = None

    def feed(self, data: bytes) -> None:
        waiter = self._read_waiter
        if self.try_forward and waiter is not None and not waiter.done() and self.try_forward(data):
            return
        self._chunks.append(data)
        self._buffered_bytes += len(data)
        if self._buffered_bytes > READ_AHEAD:
            self._connection.pause_reading()
        self._wake_reader()

    def feed_eof(self) -> None:
        self._eof = True
        self._wake_reader()

    def _wake_reader(self) -> None:
        waiter, self._read_waiter = self._read_waiter, None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    async def read(self) -> bytes:
        """What has arrived, at least one byte; empty at the end."""
        while not self._chunks:
            if self._eof:
                return b""
            self._connection.resume_reading()
            self._read_waiter = asyncio.get_running_loop().create_future()
            await self._read_waiter
        data = self._chunks[0] if len(self._chunks) == 1 else b"".join(self._chunks)
        self._chunks.clear()
        self._buffered_bytes = 0
        self._connection.resume_reading()
        return data

    async def write(self, data: bytes) -> None:
        if self._output is not None and self._output.is_full(self._client):
            await self._output.wait(self._client)
        if self._connection.lost:
            raise Disconnected("the client closed the connection")
        self._connection.write(data)
        if self._connection.paused:
            await self._connection.drain()

    def close(self) -> None:
        self._connection.close()

    def abort(self) -> None:
        """Breaks the connection without TLS's close_notify, so that the client sees it was cut off."""
        self._connection.abort()
