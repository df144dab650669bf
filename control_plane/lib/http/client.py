"""A pool of HTTP/1.1 connections to one server.

A connection with a cancelled or unread response is aborted, because a graceful TLS close with a dead server
takes half a minute. TCP keep-alive and the user timeout detect dead peers within seconds, which determines a
component's failover time.

Source: RFC 9112.
"""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Iterable

from multidict import CIMultiDict

from control_plane.api import memo
from control_plane.lib import sockets
from control_plane.lib.http import protocol
from control_plane.lib.http.protocol import ConnectionBroken as ConnectionBroken

CONNECT_TIMEOUT = 5.0
#: The handshake timeout starts at CONNECT_TIMEOUT and doubles up to this value. Otherwise clients in a
#: reconnect storm would keep timing out and requeuing.
MAX_HANDSHAKE_TIMEOUT = 30.0
#: Idle connections are not used again after this time (seconds): shorter than servers keep them.
KEEP_ALIVE = 60.0
HEAD_LIMIT = 1 << 18
#: The limit on concurrent TLS handshakes. A starting component opens dozens of connections, which would all
#: time out together on a busy machine.
_MAX_CONCURRENT_HANDSHAKES = 4
#: While that many connections are being opened, a request waits this many seconds for a free connection
#: before it opens another. A handshake costs both sides as much as several requests.
_REUSE_WAIT = 0.1
_DEAD_PEER_MS = 15_000
#: As in Go. A repeated PUT or DELETE could report a conflict with itself, or hit a recreated object.
_IDEMPOTENT = frozenset(("GET", "HEAD", "OPTIONS"))

Headers = CIMultiDict[str]
#: Connects a protocol without the network. Raises OSError.
type Dial = Callable[[asyncio.Protocol], None]


class _StaleConnectionError(ConnectionBroken):
    """The server closed a reused connection before it responded."""


class Connection(protocol.ClientProtocol):
    """A pooled connection and its current response."""

    max_header_bytes = HEAD_LIMIT
    header_overhead = 32  # As in HTTP/2, so that empty headers count too.
    header_limit_message = "malformed HTTP response: the response headers are too large"

    def _closed_error(self, cause: Exception | None) -> Exception:
        error_class = (
            ConnectionBroken
            if self._received_any_byte or not self.has_served_request
            else _StaleConnectionError
        )
        return error_class(str(cause) if cause else "the server closed the connection")

    @property
    def headers(self) -> Headers:
        return CIMultiDict(self.header_fields)

    @property
    def retry_after(self) -> str:
        return self.headers.get("Retry-After", "")


class Exchange:
    """One request, as a context manager. One from ``contextlib`` would cost an asynchronous generator."""

    __slots__ = ("_connection", "_pool", "_request")

    def __init__(self, pool: Pool, method: str, head: bytes, body: bytes | None) -> None:
        self._pool, self._request = pool, (method, head, body)

    async def __aenter__(self) -> Connection:
        self._connection = await self._pool._send_request(*self._request)
        return self._connection

    async def __aexit__(self, *_: object) -> None:
        self._pool._release(self._connection)


class Pool:
    """The connections to one host and port, over TLS if ``tls`` is set.

    ``dial`` replaces the network connection, and ``close`` aborts all connections.
    """

    def __init__(
        self,
        host: str,
        port: int,
        tls: ssl.SSLContext | None,
        server_name: str = "",
        dial: Dial | None = None,
    ) -> None:
        self._dial = dial
        self._host = host
        self._port = port
        self._tls_context = tls
        self._server_name = server_name or host
        url_host = f"[{host}]" if ":" in host else host
        self.http_authority = url_host if port == (443 if tls else 80) else f"{url_host}:{port}"
        self._idle_connections: list[Connection] = []
        self._open_connections: set[Connection] = set()
        self._connects_in_progress = 0
        self._connection_waiters: dict[asyncio.Event, None] = {}
        self._handshake_semaphore = asyncio.Semaphore(_MAX_CONCURRENT_HANDSHAKES)
        self._handshake_timeout = CONNECT_TIMEOUT
        self._closed = False
        memo.register_cache(self)

    def cache_clear(self) -> None:
        """Frees the buffers of idle connections that the server has closed."""
        self._open_connections.difference_update(
            connection for connection in self._idle_connections if connection.lost
        )
        self._idle_connections = [
            connection for connection in self._idle_connections if connection in self._open_connections
        ]

    def close(self) -> None:
        self._closed = True
        self._idle_connections.clear()
        for connection in list(self._open_connections):
            connection.abort()
        self._open_connections.clear()

    def exchange(
        self, method: str, target: str, headers: Iterable[tuple[str, str]], body: bytes | None = None
    ) -> Exchange:
        """Sends a request for an encoded path and query. The block starts once the response headers arrive.

        A request that only reads is retried if its idle connection turns out to be closed.

        Raises: OSError, including ``ConnectionBroken`` and ssl.SSLError.
        """
        return Exchange(self, method, self._encode_request_head(method, target, headers, body), body)

    def _release(self, connection: Connection) -> None:
        if connection.is_finished and not self._closed:
            connection.idle_since = asyncio.get_running_loop().time()
            connection.has_served_request = True
            self._idle_connections.append(connection)
            if self._connection_waiters:
                del self._connection_waiters[first_waiter := next(iter(self._connection_waiters))]
                first_waiter.set()
        else:
            self._open_connections.discard(connection)
            connection.abort()

    async def _send_request(self, method: str, request_head: bytes, body: bytes | None) -> Connection:
        while True:
            connection = self._pop_idle_connection()
            if connection is None and self._connects_in_progress >= _MAX_CONCURRENT_HANDSHAKES:
                connection = await self._wait_for_idle_connection()
            is_new = connection is None
            if connection is None:
                self._connects_in_progress += 1
                try:
                    connection = await self._connect()
                finally:
                    self._connects_in_progress -= 1
                self._open_connections.add(connection)
            try:
                connection.send(method, request_head, body)
                await connection.wait_for_head()
            except BaseException as error:
                self._open_connections.discard(connection)
                connection.abort()
                if isinstance(error, _StaleConnectionError) and not is_new and method in _IDEMPOTENT:
                    continue
                raise
            return connection

    def _encode_request_head(
        self, method: str, target: str, headers: Iterable[tuple[str, str]], body: bytes | None
    ) -> bytes:
        fields = [*headers]
        if "host" not in [name.lower() for name, _ in fields]:
            fields.insert(0, ("Host", self.http_authority))
        if body is not None or method in ("POST", "PUT", "PATCH"):
            fields.append(("Content-Length", str(len(body or b""))))
        return protocol.format_request_head(method, target, fields).encode("latin-1")

    def _pop_idle_connection(self) -> Connection | None:
        now = asyncio.get_running_loop().time()
        # After a burst, the oldest connections would never be used again, and each holds large buffers.
        while self._idle_connections and now - self._idle_connections[0].idle_since >= KEEP_ALIVE:
            self._open_connections.discard(self._idle_connections[0])
            self._idle_connections.pop(0).abort()
        while self._idle_connections:
            connection = self._idle_connections.pop()
            if not connection.lost:
                return connection
            self._open_connections.discard(connection)
            connection.abort()
        return None

    async def _wait_for_idle_connection(self) -> Connection | None:
        """Returns None after ``_REUSE_WAIT``, so that slow requests cannot hold up the others."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_REUSE_WAIT):
                while not self._idle_connections:
                    self._connection_waiters[released_event := asyncio.Event()] = None
                    try:
                        await released_event.wait()
                    finally:
                        self._connection_waiters.pop(released_event, None)
        if self._closed:
            raise ConnectionBroken("the client was closed")
        return self._pop_idle_connection()

    async def _connect(self) -> Connection:
        if self._dial is not None:
            connection = Connection()
            self._dial(connection)
            return connection
        return await self.connect(Connection, self._tls_context)

    async def connect[ProtocolT: sockets.Abortable](
        self, factory: Callable[[], ProtocolT], tls: ssl.SSLContext | None
    ) -> ProtocolT:
        """A connection of any protocol to the same server, which the caller closes. Raises: OSError."""
        loop = asyncio.get_running_loop()
        addresses = await sockets.resolve(self._host, self._port)
        problem: OSError = OSError(f"no address for {self._host}")
        for family, address in addresses:
            raw = socket.socket(family, socket.SOCK_STREAM)
            try:
                _configure_socket(raw)
                async with asyncio.timeout(CONNECT_TIMEOUT):
                    await loop.sock_connect(raw, address)
                async with self._handshake_semaphore:
                    connection = await self._handshake(factory, raw, tls)
            except OSError as error:
                raw.close()
                problem = error
                continue
            except BaseException:
                raw.close()
                raise
            return connection
        try:
            raise problem
        finally:
            del problem  # Its traceback refers to this frame.

    async def _handshake[ProtocolT: sockets.Abortable](
        self, factory: Callable[[], ProtocolT], raw: socket.socket, tls: ssl.SSLContext | None
    ) -> ProtocolT:
        name, timeout = self._server_name if tls is not None else None, self._handshake_timeout
        try:
            async with asyncio.timeout(timeout):
                connection = await sockets.connect(factory, sock=raw, ssl=tls, server_hostname=name)
        except TimeoutError:
            self._handshake_timeout = min(timeout * 2, MAX_HANDSHAKE_TIMEOUT)
            raise
        self._handshake_timeout = CONNECT_TIMEOUT
        return connection


def _configure_socket(raw: socket.socket) -> None:
    raw.setblocking(False)
    raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sockets.enable_keepalive(raw, idle=5, interval=3, count=3, unread_ms=_DEAD_PEER_MS)
