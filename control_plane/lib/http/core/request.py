"""An incoming request, and the interfaces of the connection and server that it belongs to."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Protocol
from urllib.parse import unquote

from control_plane.api import errors
from control_plane.lib.http.core.messages import READ_AHEAD, Disconnected, Pairs, Response
from control_plane.lib.http.core.streams import Channel, RawStream, Stream
from control_plane.lib.http.core.unsent_output import UnsentOutput
from control_plane.lib.tls.peer_certificate import PeerCertificate

#: A client can send its body in chunks of one byte, each of which costs a callback.
_MAX_BUFFERED_CHUNKS = 1024


class Server(Protocol):
    """What a connection needs of the server that accepted it."""

    connections: set[TimeoutChecked]
    #: HTTP/2 streams without a deadline are kept here instead, so that timeout checks skip them.
    endless: set[TimeoutChecked]
    is_draining: bool
    large_header_count: int
    unsent_output: UnsentOutput
    #: The maximum number of concurrent streams on an HTTP/2 connection.
    stream_limit: int
    #: Whether an HTTP/1.1 request needs a Host header.
    requires_host: bool

    def clock(self) -> float: ...

    def peer_certificate(self, ssl_object: ssl.SSLObject) -> PeerCertificate | None: ...

    def build_error_response(self, request: Request, error: BaseException) -> Response: ...

    @property
    def handler(self) -> Callable[[Request], Awaitable[Response | None]]: ...


class TimeoutChecked(Protocol):
    """A connection or stream that the server checks for timeouts once a second.

    ``current_request`` is the request in progress. ``headers_started_at`` is when incomplete headers started
    to arrive, or 0.
    """

    current_request: Request | None
    handler_task: asyncio.Task[None] | None

    @property
    def idle_since(self) -> float: ...

    @property
    def headers_started_at(self) -> float: ...

    @property
    def unsent_bytes(self) -> int:
        """The number of response bytes that are still buffered."""

    def close(self) -> None:
        """Closes gracefully, after buffered data is sent."""

    def abort(self) -> None:
        """Closes immediately, so that the client notices the truncation."""


class Carrier(TimeoutChecked, Channel, Protocol):
    """The HTTP/1.1 connection or HTTP/2 stream that carries a request."""

    server: Server
    certificate: PeerCertificate | None
    remote_address: str
    #: Whose budget in ``server.unsent_output`` the response counts towards.
    client: str

    @property
    def jitter_fraction(self) -> float:
        """A random number between 0 and 1 that all requests of a connection share."""

    def send_continue(self) -> None:
        """Sends ``100 Continue``."""

    def stop_multiplexing(self) -> None:
        """Refuses further streams on an HTTP/2 connection, and closes it once the open ones have ended."""

    def start_stream(self, request: Request, status: int, content_type: str, headers: Pairs) -> Stream: ...

    def hijack(self, request: Request, head: bytes) -> RawStream: ...

    def send(self, request: Request, response: Response) -> None:
        """Writes a complete response."""

    def finish(self, request: Request) -> None:
        """The handler is done with the request."""


class Request:
    """One request. Header names are lower-case; ``path`` is percent-decoded, ``query`` is raw."""

    __slots__ = (
        "_buffered_bytes",
        "_chunks",
        "_read_waiter",
        "body",
        "body_complete",
        "body_too_large",
        "cancel_on_disconnect",
        "capture_response_bytes",
        "captured_content_type",
        "captured_response",
        "connection",
        "deadline",
        "expects_continue",
        "extra_headers",
        "headers",
        "http_10",
        "is_upgrade",
        "keep_alive",
        "keep_body",
        "method",
        "path",
        "query",
        "raw_path",
        "repeated",
        "sent_bytes",
        "start_callbacks",
        "started_at",
        "status",
        "timed_out",
    )

    def __init__(self, connection: Carrier, method: str, target: bytes) -> None:
        self.connection = connection
        self.method = method
        raw, _, query = target.decode("latin-1").partition("?")
        if not raw.startswith("/"):
            # absolute-form (RFC 9112 section 3.2.2)
            _, _, host_and_path = raw.partition("://")
            raw = "/" + host_and_path.partition("/")[2]
        self.raw_path = raw
        self.path = unquote(raw) if "%" in raw else raw
        self.query = query
        self.headers: dict[str, str] = {}
        self.repeated: dict[str, list[str]] = {}
        self.extra_headers: list[tuple[str, str]] = []
        self.keep_alive = True
        self.http_10 = False
        self.is_upgrade = False
        self.body_complete = False
        self.expects_continue = False
        self.cancel_on_disconnect = True
        self.start_callbacks: list[Callable[[], None]] | None = None
        #: For the audit log: whether to keep the body, and how many bytes of a streamed response.
        self.keep_body = False
        self.capture_response_bytes = 0
        self.body = b""
        self.captured_response: list[bytes] = []
        self.captured_content_type = ""
        self.timed_out = False
        self.deadline = 0.0
        self.started_at = connection.server.clock()
        self.status = 0
        self.sent_bytes = 0
        self._chunks: list[bytes] = []
        self._buffered_bytes = 0
        self._read_waiter: asyncio.Future[None] | None = None
        self.body_too_large = False

    def values(self, name: str) -> list[str]:
        """All values of a header that may be repeated."""
        repeated_values = self.repeated.get(name)
        if repeated_values is not None:
            return repeated_values
        value = self.headers.get(name)
        return [] if value is None else [value]

    @property
    def certificate(self) -> PeerCertificate | None:
        return self.connection.certificate

    @property
    def remote_address(self) -> str:
        return self.connection.remote_address

    @property
    def has_unread_body(self) -> bool:
        """Whether part of the body is unread or still to arrive."""
        return not self.body_complete or self._buffered_bytes > 0

    def feed(self, data: bytes) -> None:
        self._chunks.append(data)
        self._buffered_bytes += len(data)
        if self._buffered_bytes > READ_AHEAD or len(self._chunks) > _MAX_BUFFERED_CHUNKS:
            self.connection.pause_reading()
        self.wake_reader()

    def compact_chunks(self) -> None:
        """Joins many small chunks, each of which takes far more memory than its data."""
        if len(self._chunks) > _MAX_BUFFERED_CHUNKS:
            self._chunks = [b"".join(self._chunks)]

    def wake_reader(self) -> None:
        waiter, self._read_waiter = self._read_waiter, None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    def call_on_start(self, callback: Callable[[], None]) -> None:
        """Registers a callback for the start of a streamed response or an upgrade."""
        if self.start_callbacks is None:
            self.start_callbacks = []
        self.start_callbacks.append(callback)

    async def read(self, limit: int) -> bytes:
        """The whole body. Raises StatusError 413 when it is longer than ``limit`` bytes."""
        if self.keep_body:
            self.body = await self._read_body(limit)
            return self.body
        return await self._read_body(limit)

    async def _read_body(self, limit: int) -> bytes:
        if self.body_complete and self._buffered_bytes <= limit:
            chunks = self._chunks
            return chunks[0] if len(chunks) == 1 else b"".join(chunks)
        length = self.headers.get("content-length", "").lstrip("0")
        if length.isdigit() and int(length) > limit:
            self.body_too_large = True
            raise errors.request_entity_too_large(f"limit is {limit}")
        parts: list[bytes] = []
        size = 0
        async for chunk in self.iter_body_chunks():
            size += len(chunk)
            if size > limit:
                self.body_too_large = True
                raise errors.request_entity_too_large(f"limit is {limit}")
            parts.append(chunk)
        return b"".join(parts)

    async def iter_body_chunks(self) -> AsyncIterator[bytes]:
        """The body as it arrives, with backpressure."""
        if self.expects_continue and not self.body_complete:
            self.expects_continue = False
            self.connection.send_continue()
        while True:
            chunks, self._chunks, self._buffered_bytes = self._chunks, [], 0
            if len(chunks) > _MAX_BUFFERED_CHUNKS:
                chunks = [b"".join(chunks)]
            for chunk in chunks:
                yield chunk
            if self._chunks:
                continue
            if self.body_complete:
                return
            self.connection.resume_reading()
            self._read_waiter = asyncio.get_running_loop().create_future()
            await self._read_waiter
            if self.connection.lost:
                raise Disconnected("the client closed the connection")

    def start(self, status: int, content_type: str, headers: Pairs = ()) -> Stream:
        """Starts a streamed response. Write to the returned stream, then call its ``end``."""
        return self.connection.start_stream(self, status, content_type, headers)

    def hijack(self, head: bytes = b"") -> RawStream:
        """Writes ``head`` and hands the raw connection over to the handler."""
        return self.connection.hijack(self, head)
