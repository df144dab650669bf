"""The server side of an HTTP/1.1 connection, which handles one request at a time."""

import asyncio
import random
from collections import deque
from typing import NoReturn, cast

import httptools

from control_plane.api import limits
from control_plane.lib import sockets, tasks
from control_plane.lib.http.core import carrier, framing
from control_plane.lib.http.core.header_cache import HeaderCache
from control_plane.lib.http.core.messages import (
    HEADER_LIMIT,
    HEADER_LINES_LIMIT,
    PIPELINE_LIMIT,
    READ_AHEAD,
    WRITE_HIGH_WATER,
    Disconnected,
    Pairs,
    Response,
)
from control_plane.lib.http.core.request import Request, Server
from control_plane.lib.http.core.streams import RawStream, Stream
from control_plane.lib.http.core.unsent_output import UNNAMED
from control_plane.lib.http.core.write_buffer import WriteBuffer
from control_plane.lib.tls.peer_certificate import PeerCertificate
lazy from control_plane.lib.http.core import http2

LINGER = 0.5
#: More pipelined requests than this are treated as an attack.
MAX_PIPELINED_REQUESTS = limits.PIPELINED_REQUESTS
#: The size at which incomplete headers count as large, and how many such may exist across all connections.
#: This bounds the memory that unauthenticated clients can use.
LARGE_HEAD = limits.LARGE_HEADER_BYTES
LARGE_HEADS_LIMIT = limits.LARGE_HEADERS
#: Lower-case forms of the first header names that clients sent. Only short names are kept.
_HEADER_NAME_CACHE: dict[bytes, str] = {}
_CACHED_NAMES = 512
_CACHED_NAME_BYTES = 64


class HttpConnection(asyncio.Protocol):
    """The connection's state; httptools calls the ``on_*`` methods while it parses."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.transport: asyncio.Transport | None = None
        self._write_buffer: WriteBuffer | None = None
        self.certificate: PeerCertificate | None = None
        self.remote_address = ""
        self.jitter_fraction = random.random()
        self.lost = False
        self.paused = False
        self.client = UNNAMED
        self.idle_since = self.read_at = server.clock()
        self.current_request: Request | None = None
        self.handler_task: asyncio.Task[None] | None = None
        self._drain_waiters: list[asyncio.Future[None]] = []
        self._pipelined_requests: deque[Request] = deque()
        #: The size of the heads and bodies of the waiting requests. It is reset when none is left.
        self._pipelined_bytes = 0
        self._incoming_request: Request | None = None
        self._request_target = b""
        self._raw_headers: list[tuple[bytes, bytes]] = []
        self._parsed_header_bytes = 0
        #: The time since which request headers have been pending, or 0.
        self.headers_started_at = self.idle_since
        self._rejection: tuple[int, str, str] | None = None
        self._received_header_bytes = 0
        self._has_large_headers = False
        self._hijacked_stream: RawStream | None = None
        self._upgrade_tail = b""
        self._reading = True
        self._closing = False
        self._header_cache = HeaderCache()
        self._parser: httptools.HttpRequestParser | None = httptools.HttpRequestParser(self)

    # -- transport callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's TLS transport has the same methods, but is not a subclass.
        self.transport = cast(asyncio.Transport, transport)
        peer = transport.get_extra_info("peername")
        if peer:
            self.remote_address = str(peer[0])
        ssl_object = transport.get_extra_info("ssl_object")
        if ssl_object is not None:
            self.certificate = self.server.peer_certificate(ssl_object)
            if ssl_object.selected_alpn_protocol() == "h2":
                http2.switch_to_http2(self, self.transport)
                self._parser = None  # This object gets no `connection_lost` in which to break the cycle.
                return
        self._write_buffer = WriteBuffer(self.transport, self.server)
        self.server.connections.add(self)

    def data_received(self, data: bytes) -> None:
        if self._hijacked_stream is not None:
            self._hijacked_stream.feed(data)
            return
        if self._closing or self._parser is None:
            return
        if self._upgrade_tail or (self._incoming_request is None and self._is_upgrade_pending()):
            self._upgrade_tail += data
            if len(self._upgrade_tail) > READ_AHEAD:
                self.pause_reading()
            return
        between_requests = (
            self._incoming_request is None and not self.headers_started_at and self._can_start_request()
        )
        if between_requests and self._start_request_from_cache(data):
            return
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade as upgrade:
            self._upgrade_tail = data[upgrade.args[0] :]
        except httptools.HttpParserError:
            # This includes errors from the callbacks, which have recorded their reason.
            self._on_malformed_input()
        else:
            if self.headers_started_at or self._incoming_request is not None:
                # These are headers or trailers. ``on_body`` resets the count for body data.
                self._count_header_bytes(len(data))
            elif between_requests and self.current_request is not None and not self._pipelined_requests:
                self._header_cache.store(self.current_request, data)

    def _start_request_from_cache(self, data: bytes) -> bool:
        """Starts the request without parsing if its headers match the cached ones."""
        target = self._header_cache.match_target(data)
        if target is None:
            return False
        request = Request(self, "GET", target)
        request.headers = self._header_cache.headers()
        request.keep_alive = not self.server.is_draining
        request.body_complete = True
        self._start_request(request)
        return True

    def _can_start_request(self) -> bool:
        """A request waits for the previous one, and until the socket has accepted that one's response."""
        return self.current_request is None and not self._pipelined_requests and not self._is_socket_full()

    def _is_socket_full(self) -> bool:
        return self._write_buffer is not None and self._write_buffer.is_socket_full

    def _is_upgrade_pending(self) -> bool:
        last_request = self._pipelined_requests[-1] if self._pipelined_requests else self.current_request
        return last_request is not None and last_request.is_upgrade

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True
        self._reset_header_bytes()
        self.server.connections.discard(self)
        self._pipelined_requests.clear()
        for waiter in self._drain_waiters:
            if not waiter.done():
                waiter.set_exception(Disconnected("the client closed the connection"))
        self._drain_waiters.clear()
        if self._hijacked_stream is not None:
            self._hijacked_stream.feed_eof()
        request = self.current_request
        if request is not None:
            request.wake_reader()
            if request.cancel_on_disconnect and self.handler_task is not None:
                self.handler_task.cancel()
        if self._incoming_request is not None:
            self._incoming_request.wake_reader()
        # Break the reference cycles, or the TLS buffers would stay until a rare full garbage collection.
        self.transport = self._write_buffer = None
        self._parser = self._hijacked_stream = None

    def eof_received(self) -> bool:
        return False

    def pause_writing(self) -> None:
        if self._write_buffer is not None:
            self._write_buffer.stop()

    def resume_writing(self) -> None:
        self.read_at = self.server.clock()
        self.paused = self._write_buffer is not None and self._write_buffer.resume()
        if self.paused:
            return
        if self.current_request is None and self._pipelined_requests:
            self._start_next_request()
        waiters, self._drain_waiters = self._drain_waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    # -- parser callbacks

    def on_message_begin(self) -> None:
        self.headers_started_at = self.server.clock()
        self._request_target = b""
        self._raw_headers = []
        self._parsed_header_bytes = 0

    def on_url(self, url: bytes) -> None:
        self._request_target += url
        self._check_header_size(len(url))

    def on_header(self, name: bytes, value: bytes) -> None:
        self._raw_headers.append((name, value))
        if len(self._raw_headers) > HEADER_LINES_LIMIT:
            self._reject(431, "Request Header Fields Too Large")
        self._check_header_size(len(name) + len(value))

    def _check_header_size(self, size: int) -> None:
        self._parsed_header_bytes += size
        if self._parsed_header_bytes > HEADER_LIMIT:
            self._reject(431, "Request Header Fields Too Large")

    def _count_header_bytes(self, size: int) -> None:
        """Counts incomplete header bytes, because the parser only reports a header once it is complete."""
        self._received_header_bytes += size
        too_large = self._received_header_bytes > HEADER_LIMIT
        if self._received_header_bytes > LARGE_HEAD and not self._has_large_headers:
            self._has_large_headers = True
            self.server.large_header_count += 1
            too_large = too_large or self.server.large_header_count > LARGE_HEADS_LIMIT
        if too_large:
            self._rejection = (431, "Request Header Fields Too Large", "")
            self._on_malformed_input()

    def _reset_header_bytes(self) -> None:
        self._received_header_bytes = 0
        if self._has_large_headers:
            self._has_large_headers = False
            self.server.large_header_count -= 1

    def _reject(self, status: int, message: str, detail: str = "") -> NoReturn:
        self._rejection = (status, message, detail)
        raise ValueError(message)

    def on_headers_complete(self) -> None:
        parser = self._parser
        assert parser is not None
        self.headers_started_at = 0.0
        self._reset_header_bytes()
        request = Request(self, parser.get_method().decode("latin-1"), self._request_target)
        headers = request.headers
        for raw_name, raw_value in self._raw_headers:
            name = _HEADER_NAME_CACHE.get(raw_name)
            if name is None:
                name = raw_name.decode("latin-1").lower()
                if len(_HEADER_NAME_CACHE) < _CACHED_NAMES and len(raw_name) <= _CACHED_NAME_BYTES:
                    _HEADER_NAME_CACHE[raw_name] = name
            value = raw_value.decode("latin-1")
            if name in headers:
                request.repeated.setdefault(name, [headers[name]]).append(value)
            else:
                headers[name] = value
        for name, values in request.repeated.items():
            headers[name] = ", ".join(values)
        # An idle connection must not hold on to the head of its last request.
        self._raw_headers, self._request_target = [], b""
        request.keep_alive = parser.should_keep_alive() and not self.server.is_draining
        version = parser.get_http_version()
        request.http_10 = version == "1.0"
        problem = framing.framing_error(request, version)
        if problem is not None:
            self._reject(*problem)
        request.is_upgrade = parser.should_upgrade()
        request.expects_continue = headers.get("expect", "").lower() == "100-continue"
        self._incoming_request = request
        if self._can_start_request():
            self._start_request(request)
        else:
            self._pipelined_requests.append(request)
            if len(self._pipelined_requests) > MAX_PIPELINED_REQUESTS:
                self.abort()
                self._reject(429, "Too Many Requests")
            self._count_pipelined_bytes(self._parsed_header_bytes)

    def _count_pipelined_bytes(self, size: int) -> None:
        self._pipelined_bytes += size
        if self._is_pipeline_full():
            self.pause_reading()
        if self._is_socket_full() or self._pipelined_bytes > LARGE_HEAD:
            self.server.unsent_output.record(self, self.client, size)

    def _is_pipeline_full(self) -> bool:
        return len(self._pipelined_requests) >= PIPELINE_LIMIT or self._pipelined_bytes > READ_AHEAD

    def on_body(self, data: bytes) -> None:
        if self._incoming_request is not None:
            if self._pipelined_requests:
                self._count_pipelined_bytes(len(data))
            # Bytes from the same read as body data do not count as headers.
            self._received_header_bytes = -READ_AHEAD
            self._incoming_request.feed(data)

    def on_message_complete(self) -> None:
        if self._incoming_request is not None:
            self._incoming_request.body_complete = True
            self._incoming_request.wake_reader()
            self._incoming_request = None

    # -- request lifecycle

    def _start_request(self, request: Request) -> None:
        self.current_request = request
        self.handler_task = tasks.start_job("request", carrier.run(self, request), asyncio.get_running_loop())

    def finish(self, request: Request) -> None:
        self.current_request = None
        self.handler_task = None
        self.idle_since = self.server.clock()
        if self._hijacked_stream is not None or self.lost:
            return
        if not request.body_complete and not request.is_upgrade:
            self._linger_and_close()
            return
        if not request.keep_alive or request.is_upgrade or self.server.is_draining:
            self.close()
            return
        if self._pipelined_requests:
            self._start_next_request()
        elif self._rejection is not None:
            self._send_rejection()
        else:
            self.resume_reading()

    def _start_next_request(self) -> None:
        if self._is_socket_full():
            return
        self._start_request(self._pipelined_requests.popleft())
        if not self._pipelined_requests:
            self._pipelined_bytes = 0
        if not self._is_pipeline_full():
            self.resume_reading()

    def send(self, request: Request, response: Response) -> None:
        """Writes a complete response. A second response to the same request raises RuntimeError."""
        if request.status:
            if self._rejection is not None:
                return
            raise RuntimeError("a response has already been sent")
        if self.lost:
            return
        body = response.body
        parts = [body] if isinstance(body, bytes) else body
        size = len(body) if isinstance(body, bytes) else sum(map(len, body))
        request.status = response.status
        request.sent_bytes = size
        if request.is_upgrade or not request.body_complete or self.server.is_draining:
            request.keep_alive = False
        length = "" if response.status in (204, 304) else f"Content-Length: {size}\r\n"
        response_head = framing.format_response_head(
            request, response.status, response.content_type, response.headers, length
        )
        if request.method == "HEAD":
            self.write(response_head)
        elif size < WRITE_HIGH_WATER:
            self.write(b"".join((response_head, *parts)))
        else:
            for chunk in (response_head, *parts):
                self.write(chunk)

    def start_stream(self, request: Request, status: int, content_type: str, headers: Pairs) -> Stream:
        if request.status:
            raise RuntimeError("a response has already been sent")
        if self.lost:
            raise Disconnected("the client closed the connection")
        request.status = status
        if request.http_10:
            request.keep_alive = False
        carrier.run_start_callbacks(request)
        encoding = "" if request.http_10 else "Transfer-Encoding: chunked\r\n"
        self.write(framing.format_response_head(request, status, content_type, headers, encoding))
        request.captured_content_type = content_type
        return Stream(self, request, self.server.unsent_output, self.client)

    def hijack(self, request: Request, head: bytes) -> RawStream:
        request.status = request.status or 101
        carrier.run_start_callbacks(request)
        if head:
            self.write(head)
        extra_bytes, self._upgrade_tail = self._upgrade_tail, b""
        self._hijacked_stream = RawStream(self, extra_bytes, self.server.unsent_output, self.client)
        return self._hijacked_stream

    # -- reading and writing

    def stop_multiplexing(self) -> None:
        """HTTP/1.1 has one request at a time anyway."""

    def send_continue(self) -> None:
        self.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    def write(self, data: bytes) -> None:
        buffer = self._write_buffer
        if buffer is not None:
            self.paused = buffer.write(data)
            if buffer.is_socket_full and self.server.unsent_output.record(self, self.client, len(data)):
                self.paused = True

    async def drain(self) -> None:
        if self.lost:
            raise Disconnected("the client closed the connection")
        if not self.paused:
            return
        waiter = asyncio.get_running_loop().create_future()
        self._drain_waiters.append(waiter)
        await waiter

    @property
    def unsent_bytes(self) -> int:
        """The number of response bytes that are still buffered."""
        return self._write_buffer.unsent_bytes if self._write_buffer is not None else 0

    @property
    def held_bytes(self) -> int:
        """The unsent responses, and the requests that wait behind them."""
        return self.unsent_bytes + self._pipelined_bytes

    def pause_reading(self) -> None:
        if self._reading and self.transport is not None:
            self._reading = False
            sockets.pause_reading(self.transport)

    def resume_reading(self) -> None:
        if not self._reading and self.transport is not None and not self.lost:
            self._reading = True
            self.transport.resume_reading()

    def _linger_and_close(self) -> None:
        """Discards the rest of the body briefly, then closes.

        Closing immediately would reset the connection, and the client might lose the error response.
        """
        self._closing = True
        self._pipelined_requests.clear()
        self.resume_reading()
        asyncio.get_running_loop().call_later(LINGER, self.close)

    def close(self) -> None:
        self._closing = True
        self._pipelined_requests.clear()
        if self._write_buffer is not None:
            self._write_buffer.close()

    def abort(self) -> None:
        self._closing = True
        self._pipelined_requests.clear()
        if self.transport is not None and not self.lost:
            self.transport.abort()

    def _on_malformed_input(self) -> None:
        """Stops reading after malformed input. Earlier requests still get their responses."""
        if self._rejection is None:
            self._rejection = (400, "Bad Request", "")
        self._closing = True
        incoming_request, self._incoming_request = self._incoming_request, None
        if incoming_request is not None and incoming_request in self._pipelined_requests:
            self._pipelined_requests.remove(incoming_request)
        if (self.current_request is None and not self._pipelined_requests) or self.lost:
            self._send_rejection()
        elif incoming_request is not None and incoming_request is self.current_request:
            # The current request's body is malformed, which is handled like a disconnect.
            if not incoming_request.status:
                incoming_request.status = self._rejection[0]
                self._send_rejection()
            else:
                self.abort()

    def _send_rejection(self) -> None:
        assert self._rejection is not None
        self.write(framing.format_rejection(*self._rejection))
        # A client that is still sending would get a reset instead of the response. Lingering keeps its
        # headers in memory, so it stops when there are too many large ones.
        if self._rejection[0] == 431 and self.server.large_header_count <= LARGE_HEADS_LIMIT:
            self._linger_and_close()
        else:
            self.close()
