"""What the API server adds to the HTTP server core: its timeouts, certificate reloads and graceful shutdown.

Source: k8s.io/apiserver/pkg/server/genericapiserver.go (shutdown order).
"""

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable, Iterable

from prometheus_client.core import CounterMetricFamily, Metric

from control_plane.api import limits
from control_plane.apiserver import http
from control_plane.apiserver.endpoints import encoded_cache
from control_plane.apiserver.server import tls
from control_plane.component_base import logs, memory, pipe
from control_plane.lib.http.core.server import STREAM_LIMIT as STREAM_LIMIT
from control_plane.lib.http.core.server import SWEEP_INTERVAL, ServerCore
from control_plane.lib.tls.peer_certificate import PeerCertificate

log = logging.getLogger(__name__)

IDLE_TIMEOUT: float = limits.IDLE_SECONDS
#: How long the head of a request may take; upstream's ReadHeaderTimeout.
HEADER_TIMEOUT: float = limits.HEADER_SECONDS
#: Above this many connections and streams, shorter timeouts apply. Each connection takes about 27 KiB.
CROWD = 8192
#: Longer than the node Lease renewal interval, so that renewals need no new handshake.
HIGH_LOAD_IDLE_TIMEOUT = 15.0
HIGH_LOAD_HEADER_TIMEOUT = 10.0
#: A connection is aborted if its response stays unread for this long.
UNREAD_TIMEOUT: float = limits.UNREAD_SECONDS
REFRESH_INTERVAL = 10.0
#: Free memory is returned after this many connections have closed, or after this many seconds.
TRIM_AFTER_CLOSED_CONNECTIONS = 1000
TRIM_INTERVAL = 300.0
#: The seconds left for remaining responses after the streams have ended.
FINAL_GRACE_SECONDS = 5.0
_RETRY_AFTER = (("Retry-After", "5"), ("X-Content-Type-Options", "nosniff"))
_ALWAYS_SERVED = ("/metrics", "/readyz", "/livez", "/healthz")

type Handler = Callable[[http.Request], Awaitable[http.Response | None]]


class HttpServer(ServerCore):
    """Serves ``handler`` on ``sockets``. ``failed`` converts an unexpected exception to a response."""

    def __init__(
        self,
        handler: Handler,
        sockets: list[socket.socket],
        context: tls.ReloadingContext,
        failed: Callable[[http.Request, BaseException], http.Response],
        *,
        stream_limit: int = STREAM_LIMIT,
    ) -> None:
        super().__init__(handler, failed, stream_limit=stream_limit)
        self._handler = handler
        self._sockets = sockets
        self._tls_context = context
        #: The peak connection count since memory was last returned.
        self._peak_connections = 0

    def connect(self, client: asyncio.Protocol, certificate: PeerCertificate) -> None:
        """Connects an in-process client as if it had presented the certificate.

        Raises: OSError.
        """
        if self.is_draining or not self._acceptors:
            raise ConnectionRefusedError("the server is not serving")
        connection = self._new_connection()
        connection.certificate = certificate
        pipe.connect_protocols(client, connection)

    def start(self) -> None:
        for sock in self._sockets:
            self.start_accepting(
                sock,
                self._new_connection,
                lambda: self._tls_context.current_context,
                lambda: logs.is_verbosity_enabled(2),
            )

    def collect(self) -> Iterable[Metric]:
        """Yields the TLS handshake error metric."""
        yield CounterMetricFamily(
            "apiserver_tls_handshake_errors",
            "Number of requests dropped with 'TLS handshake error from' error",
            value=sum(acceptor.handshake_failures for acceptor in self._acceptors),
        )

    def _new_connection(self) -> http.HttpConnection:
        return http.HttpConnection(self)

    async def run_maintenance_loop(self) -> None:
        """Enforces timeouts, frees memory and reloads certificates until cancelled."""
        refreshed_at = trimmed_at = expired_at = self.clock()
        while True:
            await asyncio.sleep(SWEEP_INTERVAL)
            now = self.clock()
            self._close_timed_out_connections(now)
            self._peak_connections = max(self._peak_connections, self._connection_count())
            if (
                self._peak_connections - self._connection_count() >= TRIM_AFTER_CLOSED_CONNECTIONS
                or now - trimmed_at >= TRIM_INTERVAL
            ):
                self._peak_connections, trimmed_at = self._connection_count(), now
                memory.trim_malloc_heap()
            if now - expired_at >= encoded_cache.PERIOD:
                expired_at = now
                encoded_cache.shared_cache.expire()
            if now - refreshed_at >= REFRESH_INTERVAL:
                refreshed_at = now
                try:
                    if await asyncio.to_thread(self._tls_context.reload_if_changed):
                        log.info("reloaded the serving certificate and client CAs")
                except Exception as error:  # half-written files: the next round reads them again
                    log.error("cannot reload the serving certificate, keeping the old one: %s", error)

    def _connection_count(self) -> int:
        return len(self.connections) + len(self.endless)

    def _close_timed_out_connections(self, now: float) -> None:
        is_high_load = self._connection_count() > CROWD
        self.enforce_timeouts(
            now,
            idle_timeout=HIGH_LOAD_IDLE_TIMEOUT if is_high_load else IDLE_TIMEOUT,
            head_timeout=HIGH_LOAD_HEADER_TIMEOUT if is_high_load else HEADER_TIMEOUT,
            unread_timeout=UNREAD_TIMEOUT,
        )

    async def shutdown(self, grace: float, *, retry_after: bool = False, watch_grace: float = 0.0) -> None:
        """Shuts down gracefully, and gives requests ``grace`` seconds to finish.

        With ``retry_after``, new requests get 429 until the running ones finish. Otherwise the listener
        closes at once. Streams end immediately, or gradually over ``watch_grace`` seconds after the requests,
        so that their clients do not all reconnect together.
        """
        deadline = self.clock() + grace
        self.is_draining = True
        if retry_after:
            self.handler = self._reject_during_shutdown
            await self._wait_until(lambda: not self._running_request_count(), deadline)
        await self.stop_accepting()
        for connection in list(self.connections):
            if connection.current_request is None:
                connection.close()
        await asyncio.sleep(0)  # Let new requests start, to learn whether they are streams.
        if watch_grace > 0:
            await self._wait_until(lambda: not self._running_request_count(), deadline)
        await self._close_long_running_requests(watch_grace)
        if watch_grace > 0:
            deadline = max(deadline, self.clock() + FINAL_GRACE_SECONDS)
        await self._wait_until(lambda: not self.connections, deadline)
        for connection in list(self.connections):
            connection.abort()

    def _running_request_count(self) -> int:
        """Counts the running requests, except long-running ones."""
        return sum(
            connection.current_request is not None and bool(connection.current_request.deadline)
            for connection in self.connections
        )

    async def _wait_until(self, condition: Callable[[], bool], deadline: float) -> None:
        while not condition() and self.clock() < deadline:  # noqa: ASYNC110 - only at shutdown
            await asyncio.sleep(0.02)

    async def _close_long_running_requests(self, period: float) -> None:
        """Ends the long-running requests over ``period`` seconds. Their clients reconnect elsewhere."""
        streams = [
            connection
            for connection in (*self.connections, *self.endless)
            if connection.current_request is not None and not connection.current_request.deadline
        ]
        for connection in streams:
            request = connection.current_request
            # A cancelled watch ends its stream cleanly.
            if request is not None and not request.deadline and connection.handler_task is not None:
                connection.handler_task.cancel()
            if period:
                await asyncio.sleep(period / len(streams))
        open_sets = self.connections, self.endless
        await self._wait_until(
            lambda: all(group.isdisjoint(streams) for group in open_sets), self.clock() + FINAL_GRACE_SECONDS
        )
        for connection in self.connections.intersection(streams):
            if connection.unsent_bytes:
                connection.abort()

    async def _reject_during_shutdown(self, request: http.Request) -> http.Response | None:
        if request.path.startswith(_ALWAYS_SERVED):
            return await self._handler(request)
        request.keep_alive = False
        request.deadline = self.clock() + FINAL_GRACE_SECONDS
        return http.text_response(
            429, "The apiserver is shutting down, please try again later.\n", _RETRY_AFTER
        )
