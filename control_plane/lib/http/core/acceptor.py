"""Binds the port, accepts connections and runs their TLS handshakes.

The first bytes are peeked at, so that a plain HTTP client gets upstream's error response instead of a broken
handshake.

Source: net/http server.go (the answer to plain HTTP on a TLS port).
"""

import asyncio
import contextlib
import logging
import socket
import ssl
from collections.abc import Callable

from control_plane.api import limits
from control_plane.lib import sockets, tasks
from control_plane.lib.http.core.handshake_queue import HandshakeQueue

log = logging.getLogger(__name__)

#: The same as upstream. A shorter timeout would waste nearly finished handshakes.
HANDSHAKE_TIMEOUT: float = limits.HANDSHAKE_SECONDS
# How long a closed connection waits for the client's own close_notify before TCP is closed under it: a client
# that sits on an idle pooled connection never sends one (Go's server does not wait at all).
TLS_CLOSE_TIMEOUT = 1.0
BACKLOG = 4096
#: Above this many pending handshakes, the oldest is dropped.
PENDING_LIMIT = limits.PENDING_HANDSHAKES
_ACCEPT_BATCH_SIZE = 128
_HELLO_SIZE = 4096
_TLS_HANDSHAKE = 0x16
_PLAIN_HTTP_RESPONSE = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"


def bind(address: str, port: int, *, shared: bool = False) -> socket.socket:
    """A listening socket; ``shared`` lets several worker processes bind the same port.

    The address ``::`` also accepts IPv4 connections.

    Raises: OSError.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    listener = socket.socket(family, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if shared:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        listener.bind((address, port))
        listener.listen(BACKLOG)
        listener.setblocking(False)
    except OSError:
        listener.close()
        raise
    return listener


class Acceptor:
    """Accepts connections of one listening socket until closed.

    ``context`` returns the TLS context for the next connection. Without it, the port serves plain HTTP.
    Failed handshakes are logged while ``verbose`` returns True.
    """

    def __init__(
        self,
        listener: socket.socket,
        protocol: Callable[[], asyncio.Protocol],
        context: Callable[[], ssl.SSLContext] | None,
        verbose: Callable[[], bool] = lambda: False,
    ) -> None:
        self._listen_socket = listener
        self._protocol_factory = protocol
        self._tls_context = context
        self._is_verbose = verbose
        self._handshake_queue = HandshakeQueue()
        # In order of arrival. A connection moves to the end when its handshake starts.
        self._handshake_tasks: dict[asyncio.Task[None], None] = {}
        self._loop = asyncio.get_running_loop()
        #: Handshakes that have failed.
        self.handshake_failures = 0

    def start(self) -> None:
        self._loop.add_reader(self._listen_socket.fileno(), self._accept_connections)

    async def close(self) -> None:
        """Stops accepting; handshakes under way are cut off."""
        if self._listen_socket.fileno() >= 0:
            self._loop.remove_reader(self._listen_socket.fileno())
            self._listen_socket.close()
        pending_tasks = list(self._handshake_tasks)
        for task in pending_tasks:
            task.cancel()
        await asyncio.gather(*pending_tasks, return_exceptions=True)

    def _accept_connections(self) -> None:
        for _ in range(_ACCEPT_BATCH_SIZE):
            try:
                connection, _ = self._listen_socket.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                # Out of descriptors: stop listening for a moment, or this would spin.
                log.error("accept failed: %s", error)
                self._loop.remove_reader(self._listen_socket.fileno())
                self._loop.call_later(1.0, self._resume_accepting)
                return
            connection.setblocking(False)
            task = tasks.start_job("handshake", self._handshake_connection(connection), self._loop)
            self._handshake_tasks[task] = None
            task.add_done_callback(self._on_handshake_done)
            if len(self._handshake_tasks) > PENDING_LIMIT:
                next(iter(self._handshake_tasks)).cancel()

    def _on_handshake_done(self, task: asyncio.Task[None]) -> None:
        self._handshake_tasks.pop(task, None)

    def _resume_accepting(self) -> None:
        if self._listen_socket.fileno() >= 0:
            self.start()

    async def _handshake_connection(self, connection: socket.socket) -> None:
        peer = ""
        try:
            peer = "{}:{}".format(*connection.getpeername()[:2])
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # A half-open connection is detected after 90 seconds. Unread data has no timeout, so that a user
            # can pause a log stream.
            sockets.enable_keepalive(connection, idle=30, interval=15, count=4)
            if self._tls_context is None:
                await self._loop.connect_accepted_socket(self._protocol_factory, connection)
                return
            async with asyncio.timeout(HANDSHAKE_TIMEOUT):
                first_bytes = await self._peek_first_bytes(connection)
                if not first_bytes:
                    connection.close()
                    return
                if first_bytes[0] != _TLS_HANDSHAKE:
                    await self._reject_plain_http(connection)
                    return
                await self._handshake_queue.wait_for_turn(first_bytes)
            if (task := asyncio.current_task()) in self._handshake_tasks:
                self._handshake_tasks[task] = self._handshake_tasks.pop(task)
            if sockets.peer_has_closed(connection):
                raise ConnectionResetError("the client disconnected while its handshake was queued")
            await self._loop.connect_accepted_socket(
                self._protocol_factory,
                connection,
                ssl=self._tls_context(),
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT,
                ssl_shutdown_timeout=TLS_CLOSE_TIMEOUT,
            )
        except (OSError, TimeoutError, ssl.SSLError) as error:
            self.handshake_failures += 1
            if self._is_verbose() and not isinstance(error, ConnectionResetError):
                log.info("http: TLS handshake error from %s: %s", peer, error)
            with contextlib.suppress(OSError):
                connection.close()
        except asyncio.CancelledError:
            with contextlib.suppress(OSError):
                connection.close()
            raise

    async def _peek_first_bytes(self, connection: socket.socket) -> bytes:
        while True:
            try:
                return connection.recv(_HELLO_SIZE, socket.MSG_PEEK)
            except BlockingIOError, InterruptedError:
                await self._wait_readable(connection)
            except ConnectionResetError:  # A load balancer's TCP health check.
                return b""

    async def _wait_readable(self, connection: socket.socket) -> None:
        readable_future = self._loop.create_future()
        descriptor = connection.fileno()

        def wake() -> None:
            if not readable_future.done():
                readable_future.set_result(None)

        self._loop.add_reader(descriptor, wake)
        try:
            await readable_future
        finally:
            self._loop.remove_reader(descriptor)

    async def _reject_plain_http(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError):
            connection.recv(65536)
            connection.send(_PLAIN_HTTP_RESPONSE)
            connection.shutdown(socket.SHUT_WR)
        connection.close()
