"""Tracks a server's listening sockets and connections, and enforces their timeouts.

One sweep a second looks at every connection, which is cheaper than a timer for each request.
"""

import socket
import ssl
import time
from collections.abc import Awaitable, Callable

from control_plane.lib.http.core.acceptor import Acceptor
from control_plane.lib.http.core.connection import HttpConnection
from control_plane.lib.http.core.messages import Response
from control_plane.lib.http.core.request import Request, TimeoutChecked
from control_plane.lib.http.core.unsent_output import UnsentOutput
from control_plane.lib.tls.peer_certificate import PeerCertificate, presented_certificate

SWEEP_INTERVAL = 1.0
#: Requests that an HTTP/2 connection may have at once.
STREAM_LIMIT = 100

type Handler = Callable[[Request], Awaitable[Response | None]]


class ServerCore:
    """Serves ``handler``. ``failed`` converts an unexpected exception to a response.

    The owner calls ``enforce_timeouts`` every ``SWEEP_INTERVAL`` seconds.
    """

    requires_host = True

    def __init__(
        self,
        handler: Handler,
        failed: Callable[[Request, BaseException], Response],
        *,
        stream_limit: int = STREAM_LIMIT,
    ) -> None:
        self.handler: Handler = handler
        self.build_error_response = failed
        self.connections: set[TimeoutChecked] = set()
        self.endless: set[TimeoutChecked] = set()
        self.stream_limit = stream_limit
        self.is_draining = False
        self.large_header_count = 0
        self.clock = time.monotonic
        self.unsent_output = UnsentOutput(lambda: self.clock())
        self._acceptors: list[Acceptor] = []

    def peer_certificate(self, ssl_object: ssl.SSLObject) -> PeerCertificate | None:
        return presented_certificate(ssl_object)

    def start_accepting(
        self,
        listener: socket.socket,
        protocol: Callable[[], HttpConnection],
        context: Callable[[], ssl.SSLContext] | None,
        verbose: Callable[[], bool] = lambda: False,
    ) -> None:
        """Starts serving a listening socket. See ``Acceptor`` for the arguments."""
        acceptor = Acceptor(listener, protocol, context, verbose)
        acceptor.start()
        self._acceptors.append(acceptor)

    async def stop_accepting(self) -> None:
        """Closes the listening sockets. Established connections stay open."""
        for acceptor in self._acceptors:
            await acceptor.close()

    def enforce_timeouts(
        self, now: float, *, idle_timeout: float, head_timeout: float, unread_timeout: float
    ) -> None:
        """Closes the connections that have timed out, and cancels the requests past their deadline."""
        self.unsent_output.sweep()
        for connection in list(self.connections):
            request = connection.current_request
            if request is None:
                idle_seconds = now - connection.idle_since
                if idle_seconds > unread_timeout and connection.unsent_bytes:
                    connection.abort()
                elif (
                    idle_seconds > idle_timeout or now - (connection.headers_started_at or now) > head_timeout
                ):
                    connection.close()
            elif request.deadline and now > request.deadline and not request.timed_out:
                request.timed_out = True
                if connection.handler_task is not None:
                    connection.handler_task.cancel()
