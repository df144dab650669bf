"""The client side of an HTTP/1.1 connection: response parsing, header limits and backpressure.

The components' client, webhook calls and the API server's proxies all use it. Each subclass sets its own
limits and error messages. httptools parses quickly and strictly. If it rejects a response's head, the slower
parser that accepts what Go's client does starts over, and the connection is not used again.

Source: RFC 9112.
"""

import abc
import asyncio
import copy
import sys
from collections import deque
from collections.abc import AsyncGenerator, Iterable
from typing import ClassVar, NoReturn, cast

import httptools

from control_plane.lib import sockets
from control_plane.lib.http import lenient_response

_UNUSED_PARSER = httptools.HttpResponseParser(None)


class ConnectionBroken(ConnectionError):
    """The connection closed in the middle of a response, or the response is not valid HTTP."""


def format_request_head(method: str, target: str, headers: Iterable[tuple[str, str]]) -> str:
    """Formats the request line and headers.

    Raises: ValueError for a line break, which would allow header injection.
    """
    lines = [f"{method} {target} HTTP/1.1", *[f"{name}: {value}" for name, value in headers]]
    text = "".join(lines)
    if "\r" in text or "\n" in text:
        raise ValueError("a header or the request target contains a line break")
    return "\r\n".join(lines) + "\r\n\r\n"


class ClientProtocol(asyncio.Protocol, abc.ABC):
    """Reads one response at a time, for one waiting task. httptools calls the ``on_*`` methods."""

    max_header_bytes: ClassVar[int]
    max_header_lines: ClassVar[int] = sys.maxsize
    #: Extra bytes that each header line counts towards ``max_header_bytes``.
    header_overhead: ClassVar[int] = 0
    header_limit_message: ClassVar[str]
    #: Reading pauses when more body bytes than this are buffered.
    read_ahead: ClassVar[int] = 1 << 20
    #: Small servers, such as CGI scripts, end lines without a carriage return. Go's client accepts that too.
    accepts_bare_lf: ClassVar[bool] = True
    #: Whether the bytes after a 101 response are delivered as its body.
    accepts_upgrade: ClassVar[bool] = False

    def __init__(self) -> None:
        self.transport: asyncio.Transport | None = None
        self.lost = False
        self.has_served_request = False
        self.idle_since = 0.0
        self._parser = httptools.HttpResponseParser(self)
        self._parser.set_dangerous_leniencies(
            lenient_optional_cr_before_lf=self.accepts_bare_lf, lenient_spaces_after_chunk_size=True
        )
        self._lenient_parser: lenient_response.ResponseParser | None = None
        self._chunks: deque[bytes] = deque()
        self._buffered_bytes = 0
        self._is_reading_paused = False
        self._is_upgraded = False
        self._read_waiter: asyncio.Future[None] | None = None
        self.begin_response()
        self._is_response_complete = True  # No request has been sent yet.

    @abc.abstractmethod
    def _closed_error(self, cause: Exception | None) -> Exception:
        """Returns the error to raise when the connection closes before the response is complete."""

    # -- requests and responses

    def begin_response(self, method: str = "") -> None:
        """Prepares for the next response."""
        self.status = 0
        self.reason = ""
        self.header_fields: list[tuple[str, str]] = []
        self.reusable = False
        self._header_bytes = 0
        #: What has arrived while the head is incomplete.
        self._head_pieces: list[bytes] = []
        #: Bytes since the last body data. The parser buffers a header or trailer until it is complete.
        self._bytes_since_body_data = 0
        self._is_response_complete = self._received_any_byte = False
        self._without_body = method == "HEAD"
        self._error = self._closed_error(None) if self.lost else None

    def send(self, method: str, head: bytes, body: bytes | None) -> None:
        """Sends a complete request."""
        self.begin_response(method)
        assert self.transport is not None
        if not self.lost:
            self.transport.write(head + body if body else head)

    async def wait_for_head(self) -> None:
        while not self.status:
            await self._wait_for_data()

    def header(self, name: str) -> str:
        """Returns the comma-separated values of the header with this lower-case name."""
        return ", ".join(value for key, value in self.header_fields if key.lower() == name)

    async def chunks(self) -> AsyncGenerator[bytes]:
        """Yields the body as it arrives."""
        while True:
            while self._chunks:
                chunk = self._chunks.popleft()
                self._buffered_bytes -= len(chunk)
                yield chunk
            self._resume_reading()  # Also after the last chunk, for the next response on this connection.
            if self._is_response_complete:
                return
            await self._wait_for_data()

    def take_complete_body(self, limit: int) -> bytes | None:
        """Returns the body if all of it has arrived, as a small one has with the headers, and if it fits."""
        if not self._is_response_complete or self._buffered_bytes > limit:
            return None
        data = b"".join(self._chunks)
        self._chunks.clear()
        self._buffered_bytes = 0
        self._resume_reading()
        return data

    async def read_body(self) -> bytes:
        parts = [chunk async for chunk in self.chunks()]
        return parts[0] if len(parts) == 1 else b"".join(parts)

    async def read(self) -> bytes:
        """Returns all buffered body data.

        It is empty at the end, where the caller must check ``is_broken``.
        """
        while not self._chunks:
            if self._is_response_complete or self.is_broken:
                return b""
            if self._is_reading_paused:
                self._resume_reading()
            else:
                await self._wait_for_data()
        data = b"".join(self._chunks)
        self._chunks.clear()
        self._buffered_bytes = 0
        if self.transport is not None and not self.transport.is_closing():
            self._resume_reading()
        return data

    async def read_all(self, limit: int) -> bytes:
        """Returns the body, truncated to ``limit`` bytes. The caller must check ``is_broken``."""
        body = bytearray()
        while len(body) < limit and (data := await self.read()):
            body += data
        del body[limit:]
        return bytes(body)

    @property
    def is_broken(self) -> bool:
        """Whether the response is malformed or was cut off."""
        return self._error is not None

    @property
    def is_finished(self) -> bool:
        """Whether the response was read completely and the connection can be reused."""
        return self._is_response_complete and not self._chunks and self.reusable and not self.lost

    def close(self) -> None:
        if self.transport is not None:
            self.transport.close()

    def abort(self) -> None:
        self.reusable = False
        # `connection_lost` is not called if connecting failed or was cancelled.
        self._parser = _UNUSED_PARSER
        if self.transport is not None:
            self.transport.abort()

    # -- transport callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's TLS transport has the same methods, but is not a subclass.
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        if self._is_response_complete or self._error is not None or self._parser is _UNUSED_PARSER:
            self.abort()  # Unsolicited data must not be mistaken for the next response.
        elif self._is_upgraded:
            self.on_body(data)
        elif self._lenient_parser is not None:
            self._lenient_parser.feed(data)
            self._take_lenient_results()
        else:
            self._feed_parser(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True
        self.reusable = False
        if self._lenient_parser is not None:
            self._lenient_parser.close()
        if not self._is_response_complete and self._error is None:
            if exc is None and self.status and self._is_close_delimited():
                self._is_response_complete = True
            else:
                self._error = self._closed_error(exc)
        self._wake_reader()
        # Break the reference cycle, or the TLS buffers would stay until a rare full garbage collection.
        self._parser = _UNUSED_PARSER

    def _is_close_delimited(self) -> bool:
        """Whether closing the connection marks the end of the body (RFC 9112 section 6.3)."""
        return self._is_upgraded or not (self.header("content-length") or self.header("transfer-encoding"))

    # -- parsing

    def _feed_parser(self, data: bytes) -> None:
        self._received_any_byte = True
        self._bytes_since_body_data += len(data)
        if not self.status:
            self._head_pieces.append(data)
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade as upgrade:
            self._is_upgraded = self.accepts_upgrade
            if self._is_upgraded and (extra_bytes := data[upgrade.args[0] :]):
                self.on_body(extra_bytes)
        except httptools.HttpParserError as error:
            if not self.status and self._error is None:
                self._start_over_leniently()
                return
            self._abort_with_error(f"malformed HTTP response: {error}")
        if self._bytes_since_body_data > self.max_header_bytes:
            self._abort_with_error(self.header_limit_message)

    def _start_over_leniently(self) -> None:
        method = "HEAD" if self._without_body else "GET"
        self._lenient_parser = lenient_response.ResponseParser(self.max_header_bytes, method)
        self._lenient_parser.feed(b"".join(self._head_pieces))
        self._head_pieces.clear()
        self.header_fields.clear()
        self._take_lenient_results()

    def _take_lenient_results(self) -> None:
        parser = self._lenient_parser
        assert parser is not None
        if parser.head is not None and not self.status:
            if len(parser.head.headers) > self.max_header_lines:
                self._abort_with_error(self.header_limit_message)
                return
            if parser.head.status < 100:
                self._abort_with_error(f"malformed HTTP status code {parser.head.status:03}")
                return
            self.status, self.reason = parser.head.status, parser.head.reason
            self.header_fields = parser.head.unambiguous_headers()
            self._is_upgraded = self.status == 101 and self.accepts_upgrade
        body = parser.unparsed if self._is_upgraded else parser.body
        if body:
            self.on_body(bytes(body))
            body.clear()
        if parser.error is not None:
            self._abort_with_error(str(parser.error))
        self._is_response_complete = parser.is_complete and not self._is_upgraded
        self._wake_reader()

    def on_message_begin(self) -> None:
        if self._is_response_complete:
            self._stop_parser("unsolicited response")

    def on_status(self, status: bytes) -> None:
        self.reason = status.decode("latin-1")
        self._check_header_size(len(status))

    def on_header(self, name: bytes, value: bytes) -> None:
        self.header_fields.append((name.decode("latin-1"), value.decode("latin-1")))
        self._check_header_size(len(name) + len(value) + self.header_overhead)

    def _check_header_size(self, size: int) -> None:
        self._header_bytes += size
        if self._header_bytes > self.max_header_bytes or len(self.header_fields) > self.max_header_lines:
            self._stop_parser(self.header_limit_message)

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if status < 200 and status != 101:  # An interim response, such as 100 Continue.
            self.header_fields.clear()
            return
        if self._parser.get_http_version() != "1.1" and self.header("transfer-encoding"):
            raise ValueError("HTTP/1.0 has no transfer encodings, so Go's client ignores the header")
        self.status = status
        self._head_pieces.clear()
        self._bytes_since_body_data = 0
        self._is_response_complete = self._without_body
        self.reusable = self._parser.should_keep_alive() and status != 101 and not self._without_body
        self._wake_reader()

    def on_body(self, body: bytes) -> None:
        self._bytes_since_body_data = 0
        self._chunks.append(body)
        self._buffered_bytes += len(body)
        if (
            self._buffered_bytes > self.read_ahead
            and not self._is_reading_paused
            and self.transport is not None
        ):
            self._is_reading_paused = True
            sockets.pause_reading(self.transport)
        self._wake_reader()

    def on_message_complete(self) -> None:
        if self.status and not (self.status == 101 and self.accepts_upgrade):
            self._is_response_complete = True
            self._wake_reader()

    def _stop_parser(self, message: str) -> NoReturn:
        self._abort_with_error(message)
        raise ValueError(message)

    def _abort_with_error(self, message: str) -> None:
        """Aborts the connection. A response that is already complete stays valid."""
        if not self._is_response_complete and self._error is None:
            self._error = ConnectionBroken(message)
        self.abort()
        self._wake_reader()

    # -- waiting

    def _resume_reading(self) -> None:
        if self._is_reading_paused and self.transport is not None:
            self._is_reading_paused = False
            self.transport.resume_reading()

    def _raise_if_broken(self) -> None:
        """Raises a copy of the error, because the traceback refers to this connection."""
        if self._error is not None:
            raise copy.copy(self._error) if isinstance(self._error, OSError) else self._error

    async def _wait_for_data(self) -> None:
        self._raise_if_broken()
        self._read_waiter = asyncio.get_running_loop().create_future()
        await self._read_waiter

    def _wake_reader(self) -> None:
        waiter, self._read_waiter = self._read_waiter, None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)
