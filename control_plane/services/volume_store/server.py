"""Accepts connections with mutual TLS, and serves each in a thread.

The HTTP server of the other components is not used, because the work here is blocking I/O on large files.
"""

import functools
import http.client
import logging
import socket
import ssl
import threading
from collections.abc import Callable
from typing import Any, Final

from control_plane.services.volume_store import connections, handler

log = logging.getLogger(__name__)

_HANDSHAKE_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 1.0


def tls_context(certificate: str, key: str, client_ca: str) -> ssl.SSLContext:
    """Raises: OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version, context.verify_mode = ssl.TLSVersion.TLSv1_3, ssl.CERT_REQUIRED
    # A CA of the cluster need not be self-signed.
    context.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_cert_chain(certificate, key)
    context.load_verify_locations(client_ca)
    return context


class Server:
    """Calls ``context`` and ``backend`` for each connection, so that renewed certificates take effect."""

    def __init__(self, context: Callable[[], ssl.SSLContext], backend: Callable[[], handler.Backend]) -> None:
        self._context, self._backend = context, backend
        self._connections = connections.Connections()

    def serve_until_idle(self, listener: socket.socket, idle_seconds: float) -> None:
        """Returns once there has been no connection for ``idle_seconds``."""
        listener.settimeout(_POLL_SECONDS)
        while self._connections.idle_seconds() < idle_seconds:
            try:
                connection, address = listener.accept()
            except TimeoutError, ConnectionAbortedError:
                continue
            self._connections.add(connection, address[0])
            threading.Thread(target=self._serve, args=(connection, address), daemon=True).start()

    def _serve(self, connection: socket.socket, address: Any) -> None:
        try:
            # TLS takes over the socket that it is given, and the limits must still be able to end it.
            with connection.dup() as duplicate:
                duplicate.settimeout(_HANDSHAKE_SECONDS)
                with self._context().wrap_socket(duplicate, server_side=True) as secured:
                    admit = functools.partial(self._connections.admit, connection)
                    handler.Handler(secured, address, self._backend(), admit)
        except (OSError, http.client.HTTPException) as error:
            log.info("the connection from %s failed: %s", address[0], error)
        finally:
            self._connections.remove(connection)
            connection.close()
