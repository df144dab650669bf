"""The connection pool for webhooks, on top of ``lib.http.protocol``.

Unlike the components' pool, it follows a Service's changing address and retries a POST on a stale connection.

Source: RFC 9112; pooling as Go's http.Transport.
"""

import asyncio
import ssl
from collections import deque
from collections.abc import Iterable

import msgspec

from control_plane.apiserver.webhook import error_messages
from control_plane.lib import sockets
from control_plane.lib.http import protocol

#: The idle timeout in seconds, and the maximum number of idle connections.
IDLE_TIMEOUT_SECONDS = 90.0
MAX_IDLE = 25


class Response(msgspec.Struct, frozen=True):
    """A fully read response, with lower-case header names."""

    status: int
    headers: dict[str, str]
    body: bytes


class ResponseTooLarge(ConnectionError):
    """The response body exceeds the caller's limit."""


class StaleConnection(ConnectionError):
    """The server closed a reused connection before it responded."""


class Connection(protocol.ClientProtocol):
    """A connection to a webhook. Its errors are worded like those of Go's HTTP client."""

    max_header_bytes = 1 << 20
    header_limit_message = f"net/http: server response headers exceeded {max_header_bytes} bytes; aborted"

    def _closed_error(self, cause: Exception | None) -> Exception:
        if self.has_served_request and not self._received_any_byte:
            return StaleConnection("EOF")
        return cause or ConnectionError("unexpected EOF" if self.status or self.header_fields else "EOF")

    async def exchange(self, head: bytes, body: bytes, limit: int) -> Response:
        """Sends a request and reads a response of at most ``limit`` body bytes.

        Raises: OSError, or its subclass ``StaleConnection`` if the request can be retried immediately.
        """
        try:
            self.send("", head, body)
            data = await self.read_all(limit + 1)
            if len(data) > limit:
                self.reusable = False
                raise ResponseTooLarge(f"the response body is larger than {limit} bytes")
            self._raise_if_broken()
            return Response(self.status, {name.lower(): value for name, value in self.header_fields}, data)
        finally:
            self.has_served_request = True
            if not self.is_finished:
                self.abort()


class Pool:
    """The connections to one webhook, whose certificate must be valid for ``server_name``."""

    def __init__(self, context: ssl.SSLContext | None, server_name: str) -> None:
        self._tls_context = context
        self._server_name = server_name
        self._idle_connections: deque[tuple[tuple[str, int], Connection]] = deque()

    async def exchange(self, host: str, port: int, head: bytes, body: bytes, limit: int) -> Response:
        """Sends a request and returns the response. The caller sets the deadline.

        Raises: OSError, including ssl.SSLError.
        """
        while True:
            connection = self._pop_idle_connection((host, port)) or await self._connect(host, port)
            try:
                response = await connection.exchange(head, body, limit)
            except StaleConnection:
                continue
            if connection.is_finished:
                self._release((host, port), connection)
            return response

    def _pop_idle_connection(self, address: tuple[str, int]) -> Connection | None:
        now = asyncio.get_running_loop().time()
        while self._idle_connections:
            idle_address, connection = self._idle_connections.pop()
            if (
                idle_address == address
                and connection.is_finished
                and now - connection.idle_since < IDLE_TIMEOUT_SECONDS
            ):
                return connection
            # It is closed or expired, or leads to the Service's former address.
            connection.abort()
        return None

    def _release(self, address: tuple[str, int], connection: Connection) -> None:
        connection.idle_since = asyncio.get_running_loop().time()
        self._idle_connections.append((address, connection))
        if len(self._idle_connections) > MAX_IDLE:
            self._idle_connections.popleft()[1].abort()

    async def _connect(self, host: str, port: int) -> Connection:
        try:
            return await sockets.connect(
                Connection,
                host=host,
                port=port,
                ssl=self._tls_context,
                server_hostname=self._server_name if self._tls_context is not None else None,
            )
        except OSError as error:
            raise error_messages.from_dial_error(host, port, error) from error

    def close(self) -> None:
        while self._idle_connections:
            self._idle_connections.pop()[1].abort()


def encode_request_head(
    method: str, target: str, host: str, length: int, headers: Iterable[tuple[str, str]]
) -> bytes:
    fields = [("Host", host), ("Content-Length", str(length)), *headers]
    return protocol.format_request_head(method, target, fields).encode("latin-1")
