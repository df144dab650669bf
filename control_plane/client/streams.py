"""Multiplexes watches over HTTP/2, instead of using an HTTP/1.1 connection for each.

Each node has a dozen watches, plus one per Secret in use. With thousands of nodes, their handshakes would
overload an API server after a failover. The initial lists arrive all at once, so they use HTTP/2 too. Other
requests use HTTP/1.1, which is cheaper per request.

Source: RFC 9113, section 8.1.
"""

import asyncio
import ssl
from collections import deque
from collections.abc import AsyncIterator, Iterable

from control_plane.lib import tasks
from control_plane.lib.grpc import connection, frames, hpack
from control_plane.lib.grpc.status import RpcError
from control_plane.lib.http.client import MAX_HANDSHAKE_TIMEOUT, ConnectionBroken, Pool

#: Seconds to wait for any data after a ping, as in client-go.
PING_TIMEOUT = 15.0


class StreamResponse(connection.Call):
    """A streaming response to a GET. ``status`` is 0 until the headers arrive."""

    __slots__ = ("_buffered_bytes", "_chunks", "_error", "_finished", "_waiter", "retry_after", "status")

    def __init__(self) -> None:
        super().__init__()
        self.status = 0
        self.retry_after = ""
        self._chunks: deque[bytes] = deque()
        self._buffered_bytes = 0
        self._finished = False
        self._error: RpcError | None = None
        self._waiter: asyncio.Future[None] | None = None

    @property
    def is_buffer_full(self) -> bool:
        return self._buffered_bytes > connection.WINDOW

    def on_headers(self, status: int, retry_after: str) -> None:
        self.status, self.retry_after = status, retry_after
        self._wake_reader()

    def on_message(self, data: bytes) -> None:
        self._chunks.append(data)
        self._buffered_bytes += len(data)
        self._wake_reader()

    def on_end(self, error: RpcError | None) -> None:
        self._finished, self._error = True, error
        self._wake_reader()

    def _wake_reader(self) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    async def _wait_for_event(self) -> None:
        if self._error is not None:
            raise ConnectionBroken(self._error.details)
        self._waiter = asyncio.get_running_loop().create_future()
        await self._waiter

    async def wait_for_headers(self) -> None:
        """Waits for the response headers.

        Raises: ConnectionBroken.
        """
        while not self.status:
            if self._finished and self._error is None:
                raise ConnectionBroken("the response has no headers")
            await self._wait_for_event()

    async def chunks(self) -> AsyncIterator[bytes]:
        """The body as it comes. Raises ConnectionBroken."""
        while True:
            while self._chunks:
                chunk = self._chunks.popleft()
                self._buffered_bytes -= len(chunk)
                if self.connection is not None:
                    self.connection.on_messages_consumed(self)
                yield chunk
            if self._finished and self._error is None:
                return
            await self._wait_for_event()

    async def read_body(self) -> bytes:
        return b"".join([chunk async for chunk in self.chunks()])

    def cancel(self) -> None:
        if not self._finished and self.connection is not None:
            self.connection.cancel(self)


class _Connection(connection.Connection):
    """An HTTP/2 connection for plain GET requests instead of gRPC calls."""

    def __init__(self, on_closed: connection.CloseCallback) -> None:
        super().__init__(on_closed)
        self.supports_h2 = True
        self._settings_received = asyncio.Event()
        self._ping_timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        tls = transport.get_extra_info("ssl_object")
        self.supports_h2 = tls is not None and tls.selected_alpn_protocol() == "h2"
        if self.supports_h2:
            super().connection_made(transport)
        else:
            transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._settings_received.set()
        self._cancel_ping_timer()

    def data_received(self, data: bytes) -> None:
        self._cancel_ping_timer()
        super().data_received(data)

    def cancel(self, call: connection.Call) -> None:
        """Cancels a stream and pings the server.

        The stream may have timed out on a dead connection that a load balancer keeps open.
        """
        super().cancel(call)
        if self._ping_timer is None and self.accepts_new_calls:
            self._write(frames.encode_frame(frames.PING, 0, 0, bytes(8)))
            self._ping_timer = self._loop.call_later(PING_TIMEOUT, self.abort)

    def _cancel_ping_timer(self) -> None:
        if self._ping_timer is not None:
            self._ping_timer.cancel()
            self._ping_timer = None

    def _on_settings(self, payload: bytes) -> None:
        super()._on_settings(payload)
        self._settings_received.set()

    async def wait_for_settings(self) -> None:
        """Waits for the server's SETTINGS, because a watch beyond its stream limit would never start.

        Raises: OSError.
        """
        try:
            async with asyncio.timeout(MAX_HANDSHAKE_TIMEOUT):
                await self._settings_received.wait()
        except BaseException:
            self.abort()
            raise
        if not self.accepts_new_calls:
            raise ConnectionBroken("the server closed the connection")

    @property
    def has_free_stream(self) -> bool:
        return (
            self.accepts_new_calls and len(self._streams) + len(self._queued_calls) < self._peer_max_streams
        )

    def _send_request(
        self, stream_id: int, stream: connection.Stream, headers: bytes, message: bytes, end_stream: bool
    ) -> None:
        flags = frames.END_HEADERS | frames.END_STREAM
        self._write(frames.encode_frame(frames.HEADERS, flags, stream_id, headers))

    def _read_messages(self, stream: connection.Stream, payload: bytes) -> None:
        if payload:
            stream.call.on_message(payload)

    def _missing_trailers_error(self) -> None:
        return None

    def _on_header_block(self, stream_id: int, flags: int, block: bytes) -> None:
        headers = hpack.decode(block)
        stream = self._streams.get(stream_id)
        if stream is None:
            return
        fields = dict(headers)
        status = fields.get(":status", "")
        if status.isdigit() and int(status) >= 200 and isinstance(stream.call, StreamResponse):
            stream.call.on_headers(int(status), fields.get("retry-after", ""))
        if flags & frames.END_STREAM:
            self._end_stream(stream_id, None)


class Streams:
    """The HTTP/2 connections to ``pool``'s server. ``tls`` must not be shared, as its ALPN is changed."""

    def __init__(self, pool: Pool, tls: ssl.SSLContext) -> None:
        tls.set_alpn_protocols(["h2", "http/1.1"])
        self._pool = pool
        self._tls_context = tls
        self._supports_h2 = True
        self._closed = False
        self._connections: list[_Connection] = []
        self._connect_task: asyncio.Task[None] | None = None

    async def get(self, target: str, headers: Iterable[tuple[str, str]]) -> StreamResponse | None:
        """Returns the response once its headers arrive, or None if the server lacks HTTP/2.

        Cancel the response if it is not read to the end.

        Raises: OSError, including ConnectionBroken.
        """
        conn = await self._get_connection()
        if conn is None:
            return None
        fields = [
            (":method", "GET"),
            (":scheme", "https"),
            (":path", target),
            (":authority", self._pool.http_authority),
        ]
        fields += [(name.lower(), value) for name, value in headers]
        response = StreamResponse()
        conn.start_call(hpack.encode(fields), b"", True, response)
        try:
            await response.wait_for_headers()
        except BaseException:
            response.cancel()
            raise
        return response

    async def _get_connection(self) -> _Connection | None:
        """Returns a connection with a free stream. Concurrent callers share one connection attempt."""
        while True:
            for conn in self._connections:
                if conn.has_free_stream:
                    return conn
            if not self._supports_h2:
                return None
            if self._connect_task is None:
                self._connect_task = tasks.start_shared("connect-watches", self._connect())
            await asyncio.shield(self._connect_task)

    async def _connect(self) -> None:
        try:
            conn = await self._pool.connect(
                lambda: _Connection(self._on_connection_closed), self._tls_context
            )
            self._supports_h2 = conn.supports_h2
            if conn.supports_h2:
                await conn.wait_for_settings()
                if self._closed or not conn.has_free_stream:
                    conn.abort()
                    raise ConnectionBroken("the client was closed, or the server does not support streams")
                self._connections.append(conn)
        finally:
            self._connect_task = None

    def _on_connection_closed(self, closed_connection: connection.Connection) -> None:
        self._connections = [conn for conn in self._connections if conn is not closed_connection]

    def close(self) -> None:
        self._closed = True
        for conn in self._connections:
            conn.abort()
