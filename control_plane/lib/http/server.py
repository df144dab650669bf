"""A simple interface to the HTTP server core, for every component except the API server.

A handler gets a complete request and returns a response, which may be streamed or upgrade the connection.
Parsing, backpressure, header limits and TLS handshakes are those of ``core``.
"""

import asyncio
import contextlib
import errno
import json
import logging
import socket
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from typing import Any, cast
from urllib.parse import parse_qs, unquote

from multidict import CIMultiDict

from control_plane.api import limits
from control_plane.api.errors import StatusError
from control_plane.lib.http.core import acceptor, messages
from control_plane.lib.http.core import request as core
from control_plane.lib.http.core.connection import HttpConnection
from control_plane.lib.http.core.server import SWEEP_INTERVAL, ServerCore
from control_plane.lib.http.core.streams import RawStream as RawStream

log = logging.getLogger(__name__)

# The limits that apply in addition to the core's. They are listed in docs/limits.md.
#: Connections that have no complete request. A new one replaces the one that has waited longest.
CONNECTIONS = 256
BODY_LIMIT = 1 << 20
#: Requests with more headers and body than ``limits.LARGE_HEADER_BYTES`` whose handlers may run at once.
LARGE_REQUESTS = 64
#: Seconds for a request to arrive, for a response to be read, and for an idle connection to be used again.
REQUEST_TIMEOUT = 30.0
#: The seconds after which a client that reads nothing of a streamed response is dropped.
STALL_TIMEOUT = 4 * 3600.0
_FLUSH_INTERVAL = 0.05
#: The core's small buffer suits thousands of watches, but makes `kubectl cp` pause after every write.
_UPGRADED_WRITE_BUFFER = 1 << 19
_JSON = "application/json"
_TEXT = "text/plain; charset=utf-8"

Headers = CIMultiDict[str]


class Request:
    """A complete request. ``path`` is percent-decoded, and ``peer`` is the TLS connection, if any."""

    __slots__ = ("body", "headers", "method", "path", "peer", "query", "target", "upgrade")

    def __init__(
        self,
        method: str,
        target: str,
        headers: Headers,
        body: bytes,
        peer: ssl.SSLObject | None,
        *,
        upgrade: bool = False,
    ) -> None:
        path, _, query = target.partition("?")
        self.method = method
        self.path = unquote(path)
        self.query: dict[str, list[str]] = parse_qs(query, keep_blank_values=True)
        self.headers = headers
        self.body = body
        self.peer = peer
        self.target = target
        #: Whether the client asks to switch protocols, which a handler accepts with ``Upgrade``.
        self.upgrade = upgrade


class Response:
    """A response with a complete or streamed body. A stream is also closed if the client disconnects."""

    __slots__ = ("body", "content_type", "headers", "status")

    def __init__(
        self,
        body: bytes | AsyncGenerator[bytes] = b"",
        status: int = 200,
        content_type: str = _TEXT,
        headers: Iterable[tuple[str, str]] = (),
    ) -> None:
        self.body = body
        self.status = status
        self.content_type = content_type
        self.headers = headers


class Upgrade(Response):
    """Hands the connection to ``run``, which also writes the response head. It is closed afterwards."""

    __slots__ = ("run",)

    def __init__(self, run: Callable[[RawStream], Awaitable[None]]) -> None:
        super().__init__(status=101)
        self.run = run


def text_response(body: str, status: int = 200) -> Response:
    return Response(body.encode(), status)


def json_response(body: Any, status: int = 200, headers: Iterable[tuple[str, str]] = ()) -> Response:
    return Response(json.dumps(body, separators=(",", ":")).encode(), status, _JSON, headers)


type Handler = Callable[[Request], Awaitable[Response]]


def _bind(host: str, port: int, *, shared: bool) -> list[socket.socket]:
    """Binds all addresses of a host. ``::`` and the empty host mean all addresses of the machine.

    Raises: OSError.
    """
    if host in ("", "::"):
        try:
            return [acceptor.bind("::", port, shared=shared)]
        except OSError as error:
            if error.errno not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
                raise
            return [acceptor.bind("0.0.0.0", port, shared=shared)]  # The kernel has no IPv6.
    address_infos = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    listeners: list[socket.socket] = []
    with contextlib.ExitStack() as stack:
        for address in dict.fromkeys(str(entry[4][0]) for entry in address_infos):
            listeners.append(stack.enter_context(acceptor.bind(address, port, shared=shared)))
            port = listeners[0].getsockname()[1]
        stack.pop_all()
    return listeners


class Server:
    """Serves ``handler`` on one address. Assign ``context`` to change the TLS context of new connections."""

    def __init__(self, handler: Handler) -> None:
        self.handler = handler
        self.tls_context: ssl.SSLContext | None = None
        self.core = ServerCore(self._serve_request, _internal_error_response)
        # Simple health checkers omit the header, and no handler depends on it.
        self.core.requires_host = False
        self.connections = self.core.connections
        #: The tasks of the requests that are complete.
        self._handler_tasks: set[asyncio.Task[Any]] = set()
        self._large_request_count = 0
        self._idle_sweep_timer: asyncio.TimerHandle | None = None

    async def start(
        self, host: str, port: int, context: ssl.SSLContext | None = None, *, shared: bool = False
    ) -> int:
        """Starts listening and returns the port. With ``shared``, other processes can bind it too.

        Raises: OSError.
        """
        self.tls_context = context
        listeners = _bind(host, port, shared=shared)
        for listener in listeners:
            self.core.start_accepting(
                listener, self.create_protocol, (lambda: self.tls_context or context) if context else None
            )
        return int(listeners[0].getsockname()[1])

    def create_protocol(self) -> Connection:
        """Returns a protocol for a connection that was accepted elsewhere."""
        return Connection(self)

    async def stop(self) -> None:
        """Stops listening, aborts the open connections and cancels their handlers."""
        await self.core.stop_accepting()
        for connection in list(self.connections):
            connection.abort()
        for task in self._handler_tasks:
            task.cancel()
        if self._idle_sweep_timer is not None:
            self._idle_sweep_timer.cancel()
            self._idle_sweep_timer = None

    def free_connection_slot(self) -> None:
        """Prepares for a new connection, so that silent clients cannot lock others out."""
        idle_connections = [
            connection
            for connection in self.connections
            if connection.handler_task not in self._handler_tasks
        ]
        if len(idle_connections) >= CONNECTIONS:
            oldest_connection = min(idle_connections, key=lambda connection: connection.idle_since)
            self.connections.discard(oldest_connection)
            oldest_connection.abort()
        if self._idle_sweep_timer is None:
            self._idle_sweep_timer = asyncio.get_running_loop().call_later(
                SWEEP_INTERVAL, self._sweep_idle_connections
            )

    def _sweep_idle_connections(self) -> None:
        # A server without connections does not wake up.
        loop = asyncio.get_running_loop()
        self._idle_sweep_timer = (
            loop.call_later(SWEEP_INTERVAL, self._sweep_idle_connections) if self.connections else None
        )
        timeout = REQUEST_TIMEOUT
        self.core.enforce_timeouts(
            self.core.clock(), idle_timeout=timeout, head_timeout=timeout, unread_timeout=timeout
        )

    async def _serve_request(self, incoming_request: core.Request) -> messages.Response | None:
        incoming_request.deadline = incoming_request.started_at + REQUEST_TIMEOUT
        try:
            # Responses must not pile up for a client that keeps asking and never reads.
            await incoming_request.connection.drain()
            body = await incoming_request.read(BODY_LIMIT)
        except StatusError as error:
            return messages.text_response(error.code, str(error))
        except asyncio.CancelledError:
            incoming_request.connection.abort()
            raise
        incoming_request.deadline = 0.0
        task = asyncio.current_task()
        assert task is not None
        self._handler_tasks.add(task)
        try:
            return await _send_response(incoming_request, await self._call_handler(incoming_request, body))
        finally:
            self._handler_tasks.discard(task)
            del task  # A cancelled task keeps its error, whose traceback refers to this frame.

    async def _call_handler(self, incoming_request: core.Request, body: bytes) -> Response:
        target = (
            f"{incoming_request.raw_path}?{incoming_request.query}"
            if incoming_request.query
            else incoming_request.raw_path
        )
        pairs = [
            (name, value) for name in incoming_request.headers for value in incoming_request.values(name)
        ]
        size = len(target) + len(body) + sum(len(name) + len(value) for name, value in pairs)
        is_large = size > limits.LARGE_HEADER_BYTES
        if is_large and self._large_request_count >= LARGE_REQUESTS:
            return text_response("Too many large requests are in progress. Try again later.\n", 429)
        peer = cast(Connection, incoming_request.connection).peer
        request = Request(
            incoming_request.method, target, Headers(pairs), body, peer, upgrade=incoming_request.is_upgrade
        )
        self._large_request_count += is_large
        try:
            return await self.handler(request)
        finally:
            self._large_request_count -= is_large


class Connection(HttpConnection):
    """A connection of the core that counts towards its server's limit."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.core)
        self._free_connection_slot = server.free_connection_slot
        self.peer: ssl.SSLObject | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._free_connection_slot()
        self.peer = transport.get_extra_info("ssl_object")
        super().connection_made(transport)


def _internal_error_response(request: core.Request, error: BaseException) -> messages.Response:
    log.error("%s %s failed", request.method, request.path, exc_info=error)
    return messages.text_response(500, "Internal Server Error\n")


async def _send_response(request: core.Request, response: Response) -> messages.Response | None:
    """Runs a streamed response or an upgrade, or returns a complete response for the core to send."""
    if isinstance(response.body, bytes) and not isinstance(response, Upgrade):
        return messages.Response(response.status, response.body, response.content_type, response.headers)
    try:
        if isinstance(response, Upgrade):
            # What the client sent before it disconnected must still be read.
            request.cancel_on_disconnect = False
            if (transport := cast(Connection, request.connection).transport) is not None:
                transport.set_write_buffer_limits(high=_UPGRADED_WRITE_BUFFER)
            with contextlib.closing(request.hijack()) as connection:
                await response.run(connection)
                await _wait_for_flush(request)
        elif not isinstance(response.body, bytes):
            await _stream_response(request, response, response.body)
    except messages.Disconnected:
        pass
    except Exception:
        log.exception("%s %s was interrupted", request.method, request.path)
        request.connection.abort()
    return None


async def _stream_response(request: core.Request, response: Response, body: AsyncGenerator[bytes]) -> None:
    async with contextlib.aclosing(body):
        stream = request.start(response.status, response.content_type, response.headers)
        if request.method == "HEAD":
            return
        async for chunk in body:
            stream.put(chunk)
            if stream.is_congested:
                async with asyncio.timeout(STALL_TIMEOUT):
                    await stream.drain()
    stream.end()
    await _wait_for_flush(request)


async def _wait_for_flush(request: core.Request) -> None:
    """Waits until the end of a stream is sent, so that a slow reader does not count as an idle client."""
    async with asyncio.timeout(STALL_TIMEOUT):
        while request.connection.unsent_bytes:  # noqa: ASYNC110 - transports do not report an empty buffer
            await asyncio.sleep(_FLUSH_INTERVAL)
