"""A small HTTP/1.1 server for health checks, metrics and logs.

It reads requests completely and can stream responses. Connections, sizes and durations are limited, because
clients are untrusted.

Source: RFC 9112.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import socket
import ssl
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from http import HTTPStatus
from typing import Any, cast
from urllib.parse import parse_qs, unquote

import httptools
from multidict import CIMultiDict

from control_plane.lib import sockets

log = logging.getLogger(__name__)

# The limits of every server that is built on this module. They are listed in docs/limits.md.
#: When there are this many connections, a new one replaces the one that has been idle for longest.
CONNECTIONS = 256
HEAD_LIMIT = 1 << 16
BODY_LIMIT = 1 << 20
#: Requests that a client may send ahead of their responses.
PIPELINE_LIMIT = 32
#: Seconds for a request to arrive, and for an idle connection to be used again.
REQUEST_TIMEOUT = 30.0
HANDSHAKE_TIMEOUT = 10.0
#: The seconds after which a client that reads nothing of its response is dropped.
STALL_TIMEOUT = 4 * 3600.0
#: The seconds for a rejected client to read the error, while its input is discarded.
_LINGER = 0.5
#: What each header counts beside its name and value, as in HTTP/2.
_HEADER_OVERHEAD = 32
_JSON = "application/json"
_TEXT = "text/plain; charset=utf-8"

Headers = CIMultiDict[str]


class Request:
    """A complete request. ``path`` is percent-decoded, and ``peer`` is the TLS connection, if any."""

    __slots__ = ("body", "headers", "method", "path", "peer", "query")

    def __init__(
        self, method: str, target: str, headers: Headers, body: bytes, peer: ssl.SSLObject | None
    ) -> None:
        path, _, query = target.partition("?")
        self.method = method
        self.path = unquote(path)
        self.query: dict[str, list[str]] = parse_qs(query, keep_blank_values=True)
        self.headers = headers
        self.body = body
        self.peer = peer


class Response:
    """A response with a complete or streamed body. A stream is also closed if the client disconnects."""

    __slots__ = ("body", "content_type", "headers", "status")

    def __init__(
        self,
        body: bytes | AsyncGenerator[bytes, None] = b"",
        status: int = 200,
        content_type: str = _TEXT,
        headers: Iterable[tuple[str, str]] = (),
    ) -> None:
        self.body = body
        self.status = status
        self.content_type = content_type
        self.headers = headers


def text(body: str, status: int = 200) -> Response:
    return Response(body.encode(), status)


def json_response(body: Any, status: int = 200, headers: Iterable[tuple[str, str]] = ()) -> Response:
    return Response(json.dumps(body, separators=(",", ":")).encode(), status, _JSON, headers)


Handler = Callable[[Request], Awaitable[Response]]


def everywhere(host: str) -> str | None:
    """Returns the host for ``create_server``, which would treat ``::`` as IPv6 only."""
    return None if host == "::" else host


class Server:
    """Serves ``handler`` on one address."""

    def __init__(self, handler: Handler) -> None:
        self.handler = handler
        self.connections: set[Connection] = set()
        self._server: asyncio.Server | None = None

    async def start(
        self, host: str, port: int, context: ssl.SSLContext | None = None, *, shared: bool = False
    ) -> int:
        """Starts listening and returns the port. With ``shared``, other processes can bind it too.

        Raises: OSError.
        """
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(
            self.protocol,
            everywhere(host),
            port,
            family=socket.AF_UNSPEC,
            ssl=context,
            ssl_handshake_timeout=HANDSHAKE_TIMEOUT if context else None,
            ssl_shutdown_timeout=1 if context else None,
            reuse_address=True,
            reuse_port=shared or None,
        )
        return int(self._server.sockets[0].getsockname()[1])

    def protocol(self) -> Connection:
        """Returns a protocol for a connection that was accepted elsewhere."""
        return Connection(self)

    async def stop(self) -> None:
        """Stops listening and aborts the open connections."""
        if self._server is not None:
            self._server.close()
        for connection in list(self.connections):
            connection.abort()
        if self._server is not None:
            await self._server.wait_closed()


class Connection(asyncio.Protocol):
    """One connection: requests are answered one after the other."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._transport: asyncio.Transport | None = None
        self._parser = httptools.HttpRequestParser(self)
        self._deadline: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[None] | None = None
        self._target = b""
        self._headers: Headers = CIMultiDict()
        self._body = bytearray()
        self._head_size = 0
        #: Bytes since the last of a body. The parser buffers a header or trailer until it is complete.
        self._framing = 0
        self._idle_since = 0.0
        self._waiting: list[tuple[Request, bool]] = []
        self._writable = asyncio.Event()
        self._writable.set()
        self._refused = False
        self._limit_status = 431

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    # -- transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if len(self._server.connections) >= CONNECTIONS and not self._evict_idle():
            self._transport.abort()
            return
        self._server.connections.add(self)
        self._expect()

    def _evict_idle(self) -> bool:
        """Closes the longest idle connection, so that silent clients cannot lock others out."""
        idle = [other for other in self._server.connections if other._task is None]
        if idle:
            oldest = min(idle, key=lambda other: other._idle_since)
            self._server.connections.discard(oldest)
            oldest.abort()
        return bool(idle)

    def _expect(self) -> None:
        """The next request must be there within the time limit."""
        self._relax()
        self._idle_since = time.monotonic()
        self._deadline = asyncio.get_running_loop().call_later(REQUEST_TIMEOUT, self.abort)

    def _relax(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def connection_lost(self, exc: Exception | None) -> None:
        self._relax()
        self._server.connections.discard(self)
        if self._task is not None:
            self._task.cancel()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def data_received(self, data: bytes) -> None:
        if self._refused:
            return
        self._framing += len(data)
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade:
            self._refuse(400)
        except httptools.HttpParserCallbackError:
            self._refuse(self._limit_status)
        except httptools.HttpParserError:
            self._refuse(400)
        else:
            if self._framing > HEAD_LIMIT:
                self._refuse(431)

    def _refuse(self, status: int) -> None:
        if self._transport is None or self._transport.is_closing():
            return
        self._refused = True
        self._waiting.clear()
        self._write(Response(b"", status, headers=(("Connection", "close"),)), keep_alive=True)
        asyncio.get_running_loop().call_later(_LINGER, self._transport.close)

    # -- parser callbacks

    def on_message_begin(self) -> None:
        self._target, self._headers, self._body, self._head_size = b"", CIMultiDict(), bytearray(), 0

    def on_url(self, url: bytes) -> None:
        self._target += url
        self._count(len(url))

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers.add(name.decode("latin-1"), value.decode("latin-1"))
        self._count(len(name) + len(value) + _HEADER_OVERHEAD)

    def _count(self, size: int) -> None:
        self._head_size += size
        if self._head_size > HEAD_LIMIT:
            raise ValueError("the request headers are too large")

    def on_body(self, body: bytes) -> None:
        self._framing = 0
        self._body += body
        if len(self._body) > BODY_LIMIT:
            self._limit_status = 413
            raise ValueError("the body is too large")

    def on_message_complete(self) -> None:
        assert self._transport is not None
        self._framing = 0
        if len(self._waiting) >= PIPELINE_LIMIT:
            self._limit_status = 429
            raise ValueError("too many pipelined requests")
        request = Request(
            self._parser.get_method().decode("latin-1"),
            self._target.decode("latin-1"),
            self._headers,
            bytes(self._body),
            self._transport.get_extra_info("ssl_object"),
        )
        self._relax()
        self._waiting.append((request, self._parser.should_keep_alive()))
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._serve_requests())
        else:
            sockets.pause_reading(self._transport)

    async def _serve_requests(self) -> None:
        while self._waiting:
            request, keep_alive = self._waiting.pop(0)
            try:
                response = await self._server.handler(request)
            except Exception:
                log.exception("%s %s failed", request.method, request.path)
                response = text("Internal Server Error\n", 500)
            if isinstance(response.body, bytes):
                self._write(response, keep_alive=keep_alive, head_only=request.method == "HEAD")
                if keep_alive and not self._writable.is_set():
                    await self._drain()
            else:
                await self._stream(request, response, response.body, keep_alive)
        self._task = None
        if self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()
            self._expect()

    async def _drain(self) -> None:
        """Responses must not pile up for a client that keeps asking and never reads."""
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT):
                await self._writable.wait()
        except TimeoutError:
            self._waiting.clear()
            self.abort()

    async def _stream(
        self, request: Request, response: Response, body: AsyncGenerator[bytes, None], keep_alive: bool
    ) -> None:
        assert self._transport is not None
        # HTTP/1.0 has no chunked encoding, so closing the connection ends the body.
        chunked = self._parser.get_http_version() != "1.0"
        framing = "Transfer-Encoding: chunked" if chunked else "Connection: close"
        self._transport.write(self._head(response, framing, keep_alive or not chunked))
        async with contextlib.aclosing(body):
            if request.method == "HEAD":
                return
            try:
                async for chunk in body:
                    self._transport.write(b"%x\r\n%b\r\n" % (len(chunk), chunk) if chunked else chunk)
                    if not self._writable.is_set():
                        async with asyncio.timeout(STALL_TIMEOUT):
                            await self._writable.wait()
            except Exception:
                log.exception("%s %s was interrupted", request.method, request.path)
                self._transport.abort()
                return
        if chunked:
            self._transport.write(b"0\r\n\r\n")
        if not (chunked and keep_alive):
            self._transport.close()

    @staticmethod
    def _head(response: Response, framing: str, keep_alive: bool) -> bytes:
        status = HTTPStatus(response.status)
        lines = [
            f"HTTP/1.1 {status.value} {status.phrase}",
            f"Content-Type: {response.content_type}",
            framing,
            *(f"{name}: {value}" for name, value in response.headers),
        ]
        if not keep_alive:
            lines.append("Connection: close")
        return "\r\n".join([*lines, "", ""]).encode("latin-1")

    def _write(self, response: Response, *, keep_alive: bool, head_only: bool = False) -> None:
        assert self._transport is not None and isinstance(response.body, bytes)
        head = self._head(response, f"Content-Length: {len(response.body)}", keep_alive)
        self._transport.write(head if head_only else head + response.body)
        if not keep_alive:
            self._transport.close()
