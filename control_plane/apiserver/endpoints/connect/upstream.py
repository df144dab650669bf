"""One HTTP/1.1 request to a kubelet or a proxied backend, over a connection of its own that may become raw
bytes.

Source: RFC 9112; k8s.io/apimachinery/pkg/util/proxy (dial.go, upgradeaware.go).
"""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from collections.abc import Iterable, Sequence
from typing import cast

import httptools

from control_plane.api import errors, limits
from control_plane.lib import sockets

HIGH_WATER = 1 << 18
_HEAD_TIMEOUT = 60.0
_HEADERS_TOO_LARGE = (
    f"server response headers exceeded {limits.PROXIED_HEADER_BYTES} bytes "
    f"or {limits.PROXIED_HEADER_LINES} lines; aborted"
)


class Upstream(asyncio.Protocol):
    """The client's end of one exchange. Use ``open_request``."""

    def __init__(self) -> None:
        self.status = 0
        self.reason = ""
        self.headers: list[tuple[str, str]] = []
        self._transport: asyncio.Transport | None = None
        self._parser = httptools.HttpResponseParser(self)
        # Small servers, such as CGI scripts, end lines without a carriage return: Go's client takes that too.
        self._parser.set_dangerous_leniencies(lenient_optional_cr_before_lf=True)
        self._raw = False
        #: Bytes received since the last part of the body: headers, interim responses or trailers.
        self._header_bytes = 0
        self._head = asyncio.get_running_loop().create_future()
        self._chunks: deque[bytes] = deque()
        self._size = 0
        self._eof = False
        self._waiter: asyncio.Future[None] | None = None
        self._drain: asyncio.Future[None] | None = None
        self._paused = False
        self._error: Exception | None = None
        #: Whether the data is incomplete: the connection failed, or it closed in the middle of a body.
        self.broken = False

    # -- callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        if self._raw:
            self._feed(data)
            return
        self._header_bytes += len(data)
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade as upgrade:
            self._raw = True
            rest = data[upgrade.args[0] :]
            if rest:
                self._feed(rest)
        except httptools.HttpParserError as error:
            self.broken = self.broken or not self._eof
            self._fail(ConnectionError(f"malformed HTTP response: {error}"))
        if (
            self._header_bytes > limits.PROXIED_HEADER_BYTES
            or len(self.headers) > limits.PROXIED_HEADER_LINES
        ):
            self.broken = True
            self._fail(ConnectionError(_HEADERS_TOO_LARGE))
            self.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        if self.status and not self._eof:
            # Upgraded connections and bodies without a stated length end when the connection closes.
            framed = not self._raw and any(map(self.header, ("content-length", "transfer-encoding")))
            self.broken = framed or exc is not None
        self._fail(exc or ConnectionError("the backend closed the connection"))
        self.resume_writing()

    def pause_writing(self) -> None:
        self._paused = True

    def resume_writing(self) -> None:
        self._paused = False
        if self._drain is not None and not self._drain.done():
            self._drain.set_result(None)

    def on_status(self, status: bytes) -> None:
        self.reason = status.decode("latin-1")

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers.append((name.decode("latin-1"), value.decode("latin-1")))
        if len(self.headers) > limits.PROXIED_HEADER_LINES:
            self._fail(ConnectionError(_HEADERS_TOO_LARGE))
            raise ValueError(_HEADERS_TOO_LARGE)  # Stops the parser.

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if status in (100, 102, 103):
            self.headers.clear()
            return
        self.status = status
        self._header_bytes = 0
        if not self._head.done():
            self._head.set_result(None)

    def on_body(self, data: bytes) -> None:
        self._header_bytes = 0
        self._feed(data)

    def on_message_complete(self) -> None:
        if self.status and self.status != 101:
            self._end()

    def _feed(self, data: bytes) -> None:
        self._chunks.append(data)
        self._size += len(data)
        if self._size > HIGH_WATER and self._transport is not None:
            sockets.pause_reading(self._transport)
        self._wake()

    def _fail(self, error: Exception) -> None:
        if not self._head.done():
            self._error = error
            self._head.set_exception(error)
            # It may be that nobody waits for the head any more.
            self._head.exception()
        self._end()

    def _end(self) -> None:
        self._eof = True
        self._wake()

    def _wake(self) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    # -- for the owner

    async def head(self, timeout: float = _HEAD_TIMEOUT) -> None:
        """Waits for status and headers. Raises ``OSError`` or ``TimeoutError``."""
        async with asyncio.timeout(timeout):
            await asyncio.shield(self._head)

    def header(self, name: str) -> str:
        return ", ".join(value for key, value in self.headers if key.lower() == name)

    async def read(self) -> bytes:
        """Body or, after 101, raw bytes. Empty at the end, where the caller must check ``broken``."""
        while not self._chunks:
            if self._eof:
                return b""
            if self._transport is not None:
                self._transport.resume_reading()
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        data = b"".join(self._chunks)
        self._chunks.clear()
        self._size = 0
        if self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()
        return data

    async def read_all(self, limit: int) -> bytes:
        parts: list[bytes] = []
        size = 0
        while size < limit:
            data = await self.read()
            if not data:
                break
            parts.append(data)
            size += len(data)
        return b"".join(parts)[:limit]

    def put(self, data: bytes) -> None:
        if self._transport is None or self._transport.is_closing():
            raise ConnectionError("the backend closed the connection")
        self._transport.write(data)

    async def write(self, data: bytes) -> None:
        self.put(data)
        if self._paused:
            if self._drain is None or self._drain.done():
                self._drain = asyncio.get_running_loop().create_future()
            await asyncio.shield(self._drain)

    async def offer(self, data: bytes) -> None:
        """Writes unless the backend has closed the connection.

        For two-way streams, where input that comes too late must not stop the output that is still buffered.
        """
        if self._transport is not None and not self._transport.is_closing():
            await self.write(data)

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()


async def open_request(
    host: str,
    port: int,
    context: ssl.SSLContext | None,
    method: str,
    target: str,
    headers: Iterable[tuple[str, str]],
    *,
    connect_timeout: float,
    addresses: Sequence[str] = (),
) -> Upstream:
    """Connects and sends a request's head. ``addresses`` are dialed in order instead of resolving ``host``.

    Raises:
        StatusError: 500, the backend cannot be reached.
    """
    name = host if context is not None else None
    failure: OSError | None = None
    for address in addresses or (host,):
        try:
            async with asyncio.timeout(connect_timeout):
                upstream = await sockets.connect(
                    Upstream, host=address, port=port, ssl=context, server_hostname=name
                )
        except OSError as error:
            failure = error
            continue
        send_head(upstream, host, port, method, target, headers)
        return upstream
    detail = str(failure) or "i/o timeout"
    raise errors.internal(f"error dialing backend: dial tcp {host}:{port}: {detail}") from failure


def send_head(
    upstream: Upstream,
    host: str,
    port: int,
    method: str,
    target: str,
    headers: Iterable[tuple[str, str]],
) -> None:
    """Raises StatusError 400, ConnectionError."""
    shown = f"[{host}]" if ":" in host else host
    lines = [f"{method} {target} HTTP/1.1", f"Host: {shown}:{port}"]
    for name, value in headers:
        if any(character in value or character in name for character in "\r\n"):
            raise errors.bad_request("a header contains a line break")
        lines.append(f"{name}: {value}")
    upstream.put(("\r\n".join(lines) + "\r\n\r\n").encode("latin-1", "replace"))
