"""Sends one GET on a new connection, for probes, lifecycle hooks and ``staticPodURL``.

The servers are whatever users run, down to ``echo | nc -l``, and have been tested with upstream's kubelet.
The request is therefore spelled as Go spells it, a response may precede it, and parsing is lenient. Errors
are worded as in Go, because alerts search events for texts like "connection refused".
"""

import asyncio
import contextlib
import errno
import os
import re
import ssl
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final, cast
from urllib.parse import quote, unquote_to_bytes, urljoin, urlsplit

from control_plane.lib import sockets
from control_plane.lib.go_quote import go_quote
from control_plane.lib.http import client, lenient_response, protocol

type Headers = Sequence[tuple[str, str]]

_REDIRECT_CODES: Final = frozenset((301, 302, 303, 307, 308))
_CONNECT_ERRORS: Final = (errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH)
#: What OpenSSL, depending on its version, makes of a reply in plain text.
_PLAIN_TEXT_REASONS: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG")
_CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_BAD_ESCAPE: Final = re.compile("%(?![0-9a-fA-F]{2})")
_ENCODED_PATH: Final = re.compile(r"[\w.~!$&'()*+,;=:@\[\]%/-]*", re.ASCII)
_PATH_DELIMITERS: Final = "$&+,/:;=@"
_PRINTABLE_ASCII: Final = "".join(map(chr, range(0x21, 0x7F)))
_FRAMING_HEADERS: Final = ("content-length", "transfer-encoding", "trailer")


class RequestFailed(ConnectionError):
    """There is no valid response."""


class NotTls(RequestFailed):
    """The server of an https URL does not speak TLS."""


class BrokenBody(ConnectionError):
    """A server has responded, but the body cannot be read."""


def join_host_port(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def dial_error_message(error: OSError, address: str, port: int) -> str:
    if error.errno in _CONNECT_ERRORS:
        return f"dial tcp {join_host_port(address, port)}: connect: {os.strerror(error.errno).lower()}"
    return str(error)


def request_target(reference: str) -> str:
    """Returns the encoded path and query of a URL or a path. Text that is neither is taken literally."""
    try:
        url = urlsplit(reference)
    except ValueError:
        url = None
    if url is None or _BAD_ESCAPE.search(url.path) or _CONTROL_CHARACTER.search(reference):
        target = quote(reference, safe=_PATH_DELIMITERS)
    else:
        is_encoded = _ENCODED_PATH.fullmatch(url.path)
        target = url.path if is_encoded else quote(unquote_to_bytes(url.path), safe=_PATH_DELIMITERS)
        if "?" in reference.partition("#")[0]:
            target += f"?{quote(url.query, safe=_PRINTABLE_ASCII)}"
    return target if target.startswith("/") else f"/{target}"


def headers_after_redirect(headers: Headers, url: str, location: str) -> list[tuple[str, str]]:
    """Returns the headers for following a redirect. A custom Host applies only to a relative one."""
    dropped_names = ("referer", "host") if urlsplit(location).scheme else ("referer",)
    next_headers = [header for header in headers if header[0].lower() not in dropped_names]
    if url.startswith("http:") or urljoin(url, location).startswith("https:"):
        next_headers.append(("referer", url))
    return next_headers


def _format_request(url: str, headers: Headers) -> bytes:
    """Raises: RequestFailed."""
    # Simple servers compare header names by case.
    fields = [
        ("-".join(map(str.capitalize, name.split("-"))), value.strip(" \t"))
        for name, value in headers
        if name.lower() not in _FRAMING_HEADERS
    ]
    for name, value in fields:
        if _CONTROL_CHARACTER.search(value):
            raise RequestFailed(f"net/http: invalid header field value for {go_quote(name)}")
    first_values = dict(reversed(fields))
    lines = [("Host", first_values.get("Host") or urlsplit(url).netloc.rpartition("@")[2])]
    if "User-Agent" in first_values:
        lines.append(("User-Agent", first_values["User-Agent"]))
    other_fields = (field for field in fields if field[0] not in ("Host", "User-Agent"))
    lines += sorted(other_fields, key=lambda field: field[0])
    connection = first_values.get("Connection", "").lower()
    if "close" not in connection and not ("upgrade" in connection and "Upgrade" in first_values):
        lines.append(("Connection", "close"))
    return protocol.format_request_head("GET", request_target(url), lines).encode()


class Response(asyncio.Protocol):
    """A connection that sends its request and receives the response."""

    def __init__(self, request: bytes, deadline: float | None) -> None:
        self._request = request
        self._deadline = deadline
        self._parser = lenient_response.ResponseParser(client.HEAD_LIMIT)
        self._transport: asyncio.Transport | None = None
        self._changed = asyncio.Event()
        self._has_received = False
        self._connection_error = ""
        self._body_limit = client.HEAD_LIMIT
        self.status = 0
        self.redirect_location = ""
        """Where the response redirects to, if it does."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.write(self._request)

    def data_received(self, data: bytes) -> None:
        if self._transport is None:
            return
        self._has_received = True
        self._parser.feed(data)
        if self._is_body_settled():
            sockets.pause_reading(self._transport)
        self._changed.set()

    def connection_lost(self, exc: Exception | None) -> None:
        if exc is None and self._has_received:
            self._parser.feed_eof()
        elif isinstance(exc, ConnectionError) and exc.errno:
            self._connection_error = f"read: {os.strerror(exc.errno).lower()}"
        else:
            self._connection_error = str(exc or "EOF")
        self._changed.set()

    def abort(self) -> None:
        self._parser.close()
        if self._transport is not None:
            self._transport.abort()
            self._transport = None

    def _is_body_settled(self) -> bool:
        parser = self._parser
        return parser.is_complete or parser.error is not None or len(parser.body) >= self._body_limit

    async def _wait_until(self, condition: Callable[[], object]) -> None:
        while not (condition() or self._parser.error or self._connection_error):
            self._changed.clear()
            await self._changed.wait()

    async def read_head(self) -> None:
        """Sets ``status`` and ``redirect_location``. Raises: RequestFailed."""
        await self._wait_until(lambda: self._parser.head)
        if (head := self._parser.head) is None:
            if error := self._parser.error:
                raise RequestFailed(f"net/http: HTTP/1.x transport connection broken: {error}")
            raise RequestFailed(self._connection_error)
        self.status = head.status
        if head.status in _REDIRECT_CODES and (locations := head.values("location")):
            self.redirect_location = locations[0].encode("latin-1").decode("utf-8", "replace")

    async def read_body(self, limit: int) -> bytes:
        """Returns up to ``limit`` bytes of the body. Raises: BrokenBody."""
        parser, self._body_limit = self._parser, limit
        if self._transport is not None and not (self._is_body_settled() or self._connection_error):
            self._transport.resume_reading()
        try:
            async with asyncio.timeout_at(self._deadline):
                await self._wait_until(self._is_body_settled)
        except TimeoutError as error:
            text = "context deadline exceeded (Client.Timeout or context cancellation while reading body)"
            raise BrokenBody(text) from error
        if not parser.is_complete and len(parser.body) < limit:
            raise BrokenBody(str(parser.error or self._connection_error))
        return bytes(parser.body[:limit])


@contextlib.asynccontextmanager
async def get(
    url: str, headers: Headers, tls: ssl.SSLContext, deadline: float | None = None
) -> AsyncIterator[Response]:
    """Yields the response once its head has arrived. ``deadline`` is a time of the event loop.

    Raises: RequestFailed, and ValueError for an invalid URL.
    """
    target = urlsplit(url)
    if target.scheme not in ("http", "https"):
        raise RequestFailed(f"unsupported protocol scheme {go_quote(target.scheme)}")
    has_tls = target.scheme == "https"
    host, port = target.hostname or "", target.port or (443 if has_tls else 80)
    response = Response(_format_request(url, headers), deadline)
    try:
        try:
            async with asyncio.timeout_at(deadline):
                await sockets.connect(lambda: response, host=host, port=port, ssl=tls if has_tls else None)
                await response.read_head()
        except TimeoutError as error:
            text = "context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
            raise RequestFailed(text) from error
        except OSError as error:
            if isinstance(error, ssl.SSLError) and getattr(error, "reason", "") in _PLAIN_TEXT_REASONS:
                raise NotTls("http: server gave HTTP response to HTTPS client") from error
            raise RequestFailed(dial_error_message(error, host, port) or "EOF") from error
        yield response
    finally:
        response.abort()
