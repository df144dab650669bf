"""Workarounds for asyncio connections, and portable TCP options.

Source: tcp(7); tcp(4) of macOS, where the time until the first probe is TCP_KEEPALIVE.
"""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Callable
from typing import Any, Protocol, TypeVar, cast


class Abortable(Protocol):
    """A protocol whose connection can be closed immediately."""

    def abort(self) -> None: ...


_Made = TypeVar("_Made", bound=Abortable)


async def connect(make: Callable[[], _Made], **arguments: Any) -> _Made:
    """Calls ``create_connection`` without leaking the connection on cancellation.

    If the loop's call is cancelled just as the TLS handshake completes, the connection stays open, and the
    next one may get its file descriptor.

    Raises: OSError.
    """
    made: list[_Made] = []

    def kept() -> asyncio.BaseProtocol:
        made.append(make())
        return cast(asyncio.BaseProtocol, made[0])

    try:
        await asyncio.get_running_loop().create_connection(kept, **arguments)
    except BaseException:
        for connection in made:
            connection.abort()
        raise
    return made[0]


def keep_tls_tail(transport: asyncio.BaseTransport) -> None:
    """Makes it safe to pause a transport whose TLS peer may close the connection right behind its data.

    A paused TLS transport keeps reading up to 256 KiB from its socket. If it reaches the end of the stream
    meanwhile, uvloop discards those bytes. With the lowest limit, the socket is not read while any are held.
    """
    set_limits = getattr(transport, "set_read_buffer_limits", None)
    if set_limits is not None:
        set_limits(high=1, low=0)


def pause_reading(transport: asyncio.Transport) -> None:
    """Pauses a transport without losing data, see ``keep_tls_tail``."""
    keep_tls_tail(transport)
    transport.pause_reading()


def peer_has_closed(connection: socket.socket) -> bool:
    """Whether the peer has closed its side, even if unread data remains. Always False outside Linux."""
    if not hasattr(select, "POLLRDHUP"):
        return False
    asking = select.poll()
    asking.register(connection, select.POLLRDHUP)
    return bool(asking.poll(0))


def keep_alive(
    connection: socket.socket, idle: int, interval: int, count: int = 0, unread_ms: int = 0
) -> None:
    """Enables TCP keepalive, which probes every ``interval`` seconds after ``idle`` seconds of silence.

    The connection fails after ``count`` unanswered probes, or when data stays unacknowledged for
    ``unread_ms``. For both, 0 keeps the system default.
    """
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    options = (
        (("TCP_KEEPIDLE", "TCP_KEEPALIVE"), idle),
        (("TCP_KEEPINTVL",), interval),
        (("TCP_KEEPCNT",), count),
        (("TCP_USER_TIMEOUT",), unread_ms),
    )
    for names, value in options:
        name = next((name for name in names if hasattr(socket, name)), None)
        if name is not None and value:
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
