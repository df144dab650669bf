"""Upgradable HTTP/1.1 connections to kubelets and proxied backends.

Source: RFC 9112; k8s.io/apimachinery/pkg/util/proxy (dial.go, upgradeaware.go).
"""

import asyncio
import ssl
from collections.abc import Iterable, Sequence

from control_plane.api import errors, limits
from control_plane.apiserver.webhook import error_messages
from control_plane.lib import sockets
from control_plane.lib.http import protocol

HIGH_WATER = 1 << 18
_HEAD_TIMEOUT = 60.0


class Upstream(protocol.ClientProtocol):
    """A backend connection that streams in both directions. Create one with ``open_request``."""

    max_header_bytes = limits.PROXIED_HEADER_BYTES
    max_header_lines = limits.PROXIED_HEADER_LINES
    header_limit_message = (
        f"server response headers exceeded {max_header_bytes} bytes or {max_header_lines} lines; aborted"
    )
    read_ahead = HIGH_WATER
    accepts_upgrade = True

    def __init__(self) -> None:
        super().__init__()
        self._drain_waiter: asyncio.Future[None] | None = None
        self._writing_paused = False
        self.begin_response()

    def _closed_error(self, cause: Exception | None) -> Exception:
        return cause or ConnectionError("the backend closed the connection")

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.resume_writing()

    def pause_writing(self) -> None:
        self._writing_paused = True

    def resume_writing(self) -> None:
        self._writing_paused = False
        if self._drain_waiter is not None and not self._drain_waiter.done():
            self._drain_waiter.set_result(None)

    async def wait_for_headers(self, timeout: float = _HEAD_TIMEOUT) -> None:
        """Waits for status and headers. Raises ``OSError`` or ``TimeoutError``."""
        async with asyncio.timeout(timeout):
            await self.wait_for_head()

    @property
    def headers(self) -> list[tuple[str, str]]:
        return self.header_fields

    def put(self, data: bytes) -> None:
        if self.transport is None or self.transport.is_closing():
            raise ConnectionError("the backend closed the connection")
        self.transport.write(data)

    def try_write(self, data: bytes) -> bool:
        """Writes unless the connection is full or closed, and returns whether it did."""
        if self._writing_paused or self.transport is None or self.transport.is_closing():
            return False
        self.transport.write(data)
        return True

    async def write(self, data: bytes) -> None:
        self.put(data)
        if self._writing_paused:
            if self._drain_waiter is None or self._drain_waiter.done():
                self._drain_waiter = asyncio.get_running_loop().create_future()
            await asyncio.shield(self._drain_waiter)

    async def write_if_open(self, data: bytes) -> None:
        """Writes unless the backend has closed the connection.

        For two-way streams, where input that comes too late must not stop the output that is still buffered.
        """
        if self.transport is not None and not self.transport.is_closing():
            await self.write(data)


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
    failure = ""
    for address in addresses or (host,):
        try:
            async with asyncio.timeout(connect_timeout):
                upstream = await sockets.connect(
                    Upstream, host=address, port=port, ssl=context, server_hostname=name
                )
        except ssl.SSLError as error:
            failure = error_messages.describe_transport_error(error)
            continue
        except OSError as error:
            failure = f"dial tcp {host}:{port}: {str(error) or 'i/o timeout'}"
            continue
        send_request_head(upstream, host, port, method, target, headers)
        return upstream
    raise errors.internal_error(f"error dialing backend: {failure}")


def send_request_head(
    upstream: Upstream,
    host: str,
    port: int,
    method: str,
    target: str,
    headers: Iterable[tuple[str, str]],
) -> None:
    """Sends the request line and headers.

    Raises: StatusError 400, ConnectionError.
    """
    host_header = f"[{host}]" if ":" in host else host
    try:
        request_head = protocol.format_request_head(
            method, target, [("Host", f"{host_header}:{port}"), *headers]
        )
    except ValueError as error:
        raise errors.bad_request("a header contains a line break") from error
    upstream.put(request_head.encode("latin-1", "replace"))
