"""HTTP/1.1 exchanges over connections that are kept for the next one.

Small on purpose: the bodies are a few kilobytes of JSON, and an API server without webhooks should not carry
a client library. Source: RFC 9112; pooling as Go's http.Transport.
"""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from collections.abc import Iterable
from typing import cast

import httptools
import msgspec

from control_plane.apiserver.webhook import failure
from control_plane.lib import sockets

#: Seconds a connection may wait for its next exchange, and how many may wait.
IDLE = 90.0
MAX_IDLE = 25
_HEADER_LIMIT = 1 << 20


class Answer(msgspec.Struct, frozen=True):
    status: int
    headers: dict[str, str]
    body: bytes


class TooLarge(ConnectionError):
    """The answer's body is longer than the caller takes."""


class Stale(ConnectionError):
    """A kept connection was closed by the other side before it answered anything."""


class Connection(asyncio.Protocol):
    """One exchange at a time."""

    def __init__(self) -> None:
        self.closed = False
        self.used = False
        self.keep = True
        self.idle_since = 0.0
        self._transport: asyncio.Transport | None = None
        self._answered = False
        self._reset(0)
        self._waiter: asyncio.Future[Answer] | None = None

    def _reset(self, limit: int) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self._headers: dict[str, str] = {}
        self._head_size = 0
        self._body: list[bytes] = []
        self._size = 0
        self._limit = limit
        self._answered = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed = True
        waiter = self._waiter
        if waiter is None or waiter.done():
            return
        if (
            exc is None
            and self._answered
            and "content-length" not in self._headers
            and self._headers.get("transfer-encoding", "") != "chunked"
        ):
            self._finish()
        elif self.used and not self._answered:
            waiter.set_exception(Stale("EOF"))
        else:
            waiter.set_exception(exc or ConnectionError("unexpected EOF" if self._answered else "EOF"))

    def data_received(self, data: bytes) -> None:
        if self._waiter is None:
            # Nobody asked for anything: the other side is out of step.
            self.abort()
            return
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError as error:
            self._fail(ConnectionError(f"malformed HTTP response: {error}"))

    def on_header(self, name: bytes, value: bytes) -> None:
        self._answered = True
        self._head_size += len(name) + len(value)
        if self._head_size > _HEADER_LIMIT:
            self._fail(ConnectionError("net/http: server response headers exceeded 1048576 bytes; aborted"))
        self._headers[name.decode("latin-1").lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        self._answered = True
        if self._parser.get_status_code() in (100, 102, 103):
            self._headers.clear()

    def on_body(self, data: bytes) -> None:
        self._size += len(data)
        if self._size > self._limit:
            self._fail(TooLarge(f"the response body is larger than {self._limit} bytes"))
            return
        self._body.append(data)

    def on_message_complete(self) -> None:
        if self._parser.get_status_code() in (100, 102, 103):
            return
        self.keep = self._parser.should_keep_alive()
        self._finish()

    def _finish(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            answer = Answer(self._parser.get_status_code(), self._headers, b"".join(self._body))
            self._waiter.set_result(answer)

    def _fail(self, error: Exception) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_exception(error)
        self.abort()

    async def exchange(self, head: bytes, body: bytes, limit: int) -> Answer:
        """Raises OSError (``Stale`` when the request may be sent again at once)."""
        if self._transport is None or self.closed:
            # A new connection that is closed already is the other side's answer: no reason to hammer it.
            raise Stale("EOF") if self.used else ConnectionError("EOF")
        self._reset(limit)
        self._waiter = asyncio.get_running_loop().create_future()
        complete = False
        try:
            self._transport.write(head + body)
            answer = await self._waiter
            complete = True
            return answer
        finally:
            self._waiter = None
            self.used = True
            if not complete or not self.keep:
                self.abort()

    def abort(self) -> None:
        self.closed = True
        if self._transport is not None:
            self._transport.abort()


class Pool:
    """Connections to one place. ``server_name`` is what the certificate must be for."""

    def __init__(self, context: ssl.SSLContext | None, server_name: str) -> None:
        self._context = context
        self._server_name = server_name
        self._idle: deque[tuple[tuple[str, int], Connection]] = deque()

    async def exchange(self, host: str, port: int, head: bytes, body: bytes, limit: int) -> Answer:
        """Raises OSError and ssl.SSLError. The caller sets the deadline."""
        while True:
            connection = self._take((host, port)) or await self._connect(host, port)
            try:
                answer = await connection.exchange(head, body, limit)
            except Stale:
                continue
            if not connection.closed:
                self._give_back((host, port), connection)
            return answer

    def _take(self, place: tuple[str, int]) -> Connection | None:
        now = asyncio.get_running_loop().time()
        while self._idle:
            where, connection = self._idle.pop()
            if where == place and not connection.closed and now - connection.idle_since < IDLE:
                return connection
            # Services move: what led elsewhere is not needed any more.
            connection.abort()
        return None

    def _give_back(self, place: tuple[str, int], connection: Connection) -> None:
        connection.idle_since = asyncio.get_running_loop().time()
        self._idle.append((place, connection))
        if len(self._idle) > MAX_IDLE:
            self._idle.popleft()[1].abort()

    async def _connect(self, host: str, port: int) -> Connection:
        try:
            return await sockets.connect(
                Connection,
                host=host,
                port=port,
                ssl=self._context,
                server_hostname=self._server_name if self._context is not None else None,
            )
        except OSError as error:
            raise failure.of_dial(host, port, error) from error

    def close(self) -> None:
        while self._idle:
            self._idle.pop()[1].abort()


def head_of(method: str, target: str, host: str, length: int, headers: Iterable[tuple[str, str]]) -> bytes:
    lines = [f"{method} {target} HTTP/1.1", f"Host: {host}", f"Content-Length: {length}"]
    lines += [f"{name}: {value}" for name, value in headers]
    if any(character in line for line in lines for character in "\r\n"):
        raise ValueError("a header contains a line break")
    return ("\r\n".join(lines) + "\r\n\r\n").encode("latin-1")
