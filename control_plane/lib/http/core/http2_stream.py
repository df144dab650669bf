"""An HTTP/2 stream, which carries one request and its response."""

import asyncio
from collections import deque
from typing import NoReturn, Protocol

from control_plane.api import limits
from control_plane.lib import tasks
from control_plane.lib.grpc import frames
from control_plane.lib.http.core import carrier
from control_plane.lib.http.core.messages import (
    READ_AHEAD,
    WRITE_HIGH_WATER,
    Disconnected,
    Pairs,
    Response,
    http_date,
)
from control_plane.lib.http.core.request import Request, Server
from control_plane.lib.http.core.streams import Stream
from control_plane.lib.http.core.unsent_output import UNNAMED
from control_plane.lib.tls.peer_certificate import PeerCertificate

#: Connection-specific headers, which HTTP/2 forbids (RFC 9113, 8.2.2).
CONNECTION_SPECIFIC_HEADERS = frozenset(
    ("connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade")
)
#: The flow-control window of a request whose handler reads the body.
_BODY_WINDOW = 2 * READ_AHEAD


class Multiplexer(Protocol):
    """What a stream needs from its HTTP/2 connection."""

    server: Server
    certificate: PeerCertificate | None
    remote_address: str
    jitter_fraction: float
    loop: asyncio.AbstractEventLoop
    paused: bool
    client: str

    def write(self, data: bytes | memoryview) -> None: ...

    def send_headers(self, number: int, fields: Pairs, *, end: bool) -> None: ...

    def try_send_data(self, stream: Http2Stream, parts: list[bytes], size: int, *, end: bool) -> bool: ...

    def queue_blocked_stream(self, stream: Http2Stream) -> None: ...

    def on_handler_done(self, stream: Http2Stream, request: Request) -> None: ...

    def on_response_sent(self, stream: Http2Stream) -> None: ...

    def reset_stream(self, stream: Http2Stream, code: int) -> None: ...

    def close(self) -> None: ...


class Http2Stream:
    """Implements ``request.Carrier`` with per-stream buffering and flow control."""

    __slots__ = (
        "_connection",
        "_drain_waiters",
        "_high_water",
        "_unsent_byte_count",
        "body_complete",
        "certificate",
        "client",
        "content_length",
        "current_request",
        "handler_task",
        "header_bytes",
        "headers_started_at",
        "idle_since",
        "lost",
        "pending_chunks",
        "read_at",
        "receive_window",
        "received_bytes",
        "remote_address",
        "response_ended",
        "send_window",
        "server",
        "stream_id",
    )

    def __init__(self, connection: Multiplexer, number: int, window: int) -> None:
        self._connection = connection
        self.stream_id = number
        #: The send window in bytes.
        self.send_window = window
        self.server = connection.server
        self.certificate = connection.certificate
        self.remote_address = connection.remote_address
        self.current_request: Request | None = None
        self.handler_task: asyncio.Task[None] | None = None
        self.lost = False
        self.client = UNNAMED
        self.idle_since = self.headers_started_at = self.read_at = 0.0
        #: The data that waits for flow control, and whether it ends the response.
        self.pending_chunks: deque[memoryview] = deque()
        self.response_ended = False
        self._unsent_byte_count = 0
        self._high_water = WRITE_HIGH_WATER
        #: Whether the request body is complete, and its size so far.
        self.body_complete = False
        self.received_bytes = 0
        #: The Content-Length of the request, if it has one.
        self.content_length: int | None = None
        #: Bytes of the body that the client may still send.
        self.receive_window = limits.HTTP2_EARLY_BODY_BYTES
        #: What the request counts towards HTTP2_OPEN_HEADER_BYTES.
        self.header_bytes = 0
        self._drain_waiters: list[asyncio.Future[None]] = []

    def start_request(self, request: Request) -> None:
        self.current_request = request
        self.handler_task = tasks.start_job("request", carrier.run(self, request), self._connection.loop)

    # -- the body

    def exceeds_content_length(self, data: bytes) -> bool:
        """Whether the body would be longer than it was announced."""
        return self.content_length is not None and self.received_bytes + len(data) > self.content_length

    def feed(self, data: bytes, size: int) -> bool:
        """Accepts body data, or returns False if it exceeds the window. ``size`` includes padding."""
        self.receive_window -= size
        self.received_bytes += len(data)
        if self.receive_window < 0:
            return False
        if self.current_request is not None:
            if data:
                self.current_request.feed(data)
            else:  # Padding also uses up the window, which the reader of the body opens again.
                self.current_request.wake_reader()
        return True

    def stop_multiplexing(self) -> None:
        self._connection.close()

    def send_continue(self) -> None:
        self._connection.send_headers(self.stream_id, ((":status", "100"),), end=False)

    def pause_reading(self) -> None:
        """Flow control stops the client, so only the number of chunks needs a bound."""
        if self.current_request is not None:
            self.current_request.compact_chunks()

    def resume_reading(self) -> None:
        if self.lost or self.receive_window >= _BODY_WINDOW // 2:
            return
        if (
            self.content_length is not None
            and self.content_length - self.received_bytes < self.receive_window
        ):
            return
        window_increment, self.receive_window = (
            frames.U32.pack(_BODY_WINDOW - self.receive_window),
            _BODY_WINDOW,
        )
        self._connection.write(frames.encode_frame(frames.WINDOW_UPDATE, 0, self.stream_id, window_increment))

    # -- the response

    @property
    def unsent_bytes(self) -> int:
        return self._unsent_byte_count

    held_bytes = unsent_bytes

    @property
    def jitter_fraction(self) -> float:
        return self._connection.jitter_fraction

    @property
    def paused(self) -> bool:
        return self._unsent_byte_count > self._high_water or self._connection.paused

    def send(self, request: Request, response: Response) -> None:
        if request.status:
            raise RuntimeError("a response has already been sent")
        if self.lost:
            return
        self._connection.client = self.client
        body = response.body
        parts = [body] if isinstance(body, bytes) else body
        size = sum(map(len, parts))
        request.status = response.status
        request.sent_bytes = size
        length = "" if response.status in (204, 304) else str(size)
        fields = _response_header_fields(
            request, response.status, response.content_type, response.headers, length
        )
        has_no_body = request.method == "HEAD" or not size
        self._connection.send_headers(self.stream_id, fields, end=has_no_body)
        if has_no_body:
            self.response_ended = True
        else:
            self.put(parts, size, end=True)

    def start_stream(self, request: Request, status: int, content_type: str, headers: Pairs) -> Stream:
        if request.status:
            raise RuntimeError("a response has already been sent")
        if self.lost:
            raise Disconnected("the client closed the stream")
        request.status = status
        self._connection.client = self.client
        carrier.run_start_callbacks(request)
        self._connection.send_headers(
            self.stream_id, _response_header_fields(request, status, content_type, headers, ""), end=False
        )
        request.captured_content_type = content_type
        if not request.deadline:
            self.server.connections.discard(self)
            self.server.endless.add(self)
        return Http2Body(self, request)

    def hijack(self, request: Request, head: bytes) -> NoReturn:
        raise RuntimeError("an HTTP/2 stream cannot be upgraded")

    def write(self, data: bytes) -> None:
        self.put([data], len(data), end=False)

    def put(self, parts: list[bytes], size: int, *, end: bool) -> None:
        """Sends body data now, or queues it until the windows allow."""
        if self.lost or self.response_ended:
            return
        self.response_ended = end
        if self.pending_chunks or not self._connection.try_send_data(self, parts, size, end=end):
            self.pending_chunks.append(memoryview(b"".join(parts)))
            self._unsent_byte_count += size
            self._connection.queue_blocked_stream(self)
            if self.pending_chunks:
                should_pause = self.server.unsent_output.record(self, self.client, size)
                self._high_water = 0 if should_pause else WRITE_HIGH_WATER

    def on_bytes_sent(self, size: int) -> None:
        """Records that ``size`` pending bytes were sent."""
        self._unsent_byte_count -= size
        self.read_at = self.server.clock()
        if self._drain_waiters and not self.paused:
            self.wake_drain_waiters()

    def wake_drain_waiters(self) -> None:
        waiters, self._drain_waiters = self._drain_waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    async def drain(self) -> None:
        while self.paused and not self.lost:
            waiter = asyncio.get_running_loop().create_future()
            self._drain_waiters.append(waiter)
            await waiter
        if self.lost:
            raise Disconnected("the client closed the stream")

    # -- the end

    def finish(self, request: Request) -> None:
        self.current_request = None
        self.handler_task = None
        self._enable_timeouts()
        self.idle_since = self.server.clock()
        if not self.lost:
            self._connection.on_handler_done(self, request)

    def _enable_timeouts(self) -> None:
        """Re-enables timeout checks, because the client may never read the rest of the response."""
        if self in self.server.endless:
            self.server.endless.remove(self)
            if not self.lost:
                self.server.connections.add(self)

    def close(self) -> None:
        self._enable_timeouts()
        if not self.response_ended:
            self.abort()
        elif not self.pending_chunks and not self.lost:
            self._connection.on_response_sent(self)

    def abort(self) -> None:
        if not self.lost:
            self._connection.reset_stream(self, frames.INTERNAL_ERROR)

    def on_closed(self) -> None:
        """Handles a reset stream or a lost connection."""
        self.lost = True
        self._enable_timeouts()
        self.pending_chunks.clear()
        self.wake_drain_waiters()
        request = self.current_request
        if request is not None:
            request.wake_reader()
            if request.cancel_on_disconnect and self.handler_task is not None:
                self.handler_task.cancel()


class Http2Body(Stream):
    """A body of unknown length."""

    __slots__ = ("_stream",)

    def __init__(self, stream: Http2Stream, request: Request) -> None:
        super().__init__(stream, request, stream.server.unsent_output, stream.client)
        self._stream = stream

    def _send(self, parts: list[bytes], size: int) -> None:
        self._stream.put(parts, size, end=False)

    def end(self) -> None:
        self._stream.put([], 0, end=True)


def _response_header_fields(
    request: Request, status: int, content_type: str, headers: Pairs, length: str
) -> list[tuple[str, str]]:
    fields = [(":status", str(status))]
    for name, value in (*request.extra_headers, *headers):
        name = name.lower()
        if name not in CONNECTION_SPECIFIC_HEADERS:
            fields.append((name, value))
    if content_type:
        fields.append(("content-type", content_type))
    fields.append(("date", http_date()[6:-2]))
    if length:
        fields.append(("content-length", length))
    return fields
