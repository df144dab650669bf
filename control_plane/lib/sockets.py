"""Workarounds for asyncio connections, and portable TCP options.

Source: tcp(7); tcp(4) of macOS, where the time until the first probe is TCP_KEEPALIVE.
"""

import asyncio
import contextlib
import select
import socket
import ssl
from collections.abc import Callable, Iterator
from typing import Any, Protocol, cast


class Abortable(Protocol):
    """A protocol whose connection can be closed immediately."""

    def abort(self) -> None: ...


type DialGuard = Callable[[str, str, int], None]
"""Raises OSError to forbid a connection. It gets the host, a resolved address and the port. It is also called
with an empty address before the host is looked up."""
_guards: list[DialGuard] = []


@contextlib.contextmanager
def use_dial_guard(guard: DialGuard) -> Iterator[None]:
    """Applies the guard to the outgoing TCP connections of this process, which all use this module."""
    _guards.append(guard)
    try:
        yield
    finally:
        _guards.remove(guard)


async def resolve(host: str, port: int) -> list[tuple[socket.AddressFamily, Any]]:
    """Returns the family and socket address of each address that may be dialed for a host.

    Raises: OSError, also if a guard forbids one of them.
    """
    for address_guard in _guards:
        address_guard(host, "", port)
    entries = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    for address_guard in _guards:
        for entry in entries:
            address_guard(host, str(entry[4][0]), port)
    return [(entry[0], entry[4]) for entry in entries]


async def connect[ProtocolT: Abortable](
    protocol_factory: Callable[[], ProtocolT], **arguments: Any
) -> ProtocolT:
    """Calls ``create_connection`` without leaking the connection on cancellation.

    If the loop's call is cancelled just as the TLS handshake completes, the connection stays open, and the
    next one may get its file descriptor.

    Raises: OSError.
    """
    if not _guards or "host" not in arguments:
        return await _connect(protocol_factory, arguments)
    # Only the checked addresses are dialed, because a second lookup could return others.
    *earlier_hosts, last_host = (
        address[0] for _, address in await resolve(arguments["host"], arguments["port"])
    )
    for address in earlier_hosts:
        try:
            return await _connect(protocol_factory, {**arguments, "host": address})
        except ssl.SSLError:
            raise
        except OSError:
            continue
    return await _connect(protocol_factory, {**arguments, "host": last_host})


async def _connect[ProtocolT: Abortable](
    protocol_factory: Callable[[], ProtocolT], arguments: dict[str, Any]
) -> ProtocolT:
    created_protocols: list[ProtocolT] = []

    def create_and_record_protocol() -> asyncio.BaseProtocol:
        created_protocols.append(protocol_factory())
        return cast(asyncio.BaseProtocol, created_protocols[0])

    try:
        await asyncio.get_running_loop().create_connection(create_and_record_protocol, **arguments)
    except BaseException:
        for connection in created_protocols:
            connection.abort()
        raise
    return created_protocols[0]


def protect_tls_data_on_close(transport: asyncio.BaseTransport) -> None:
    """Makes it safe to pause a transport whose TLS peer may close the connection right behind its data.

    A paused TLS transport keeps reading up to 256 KiB from its socket. If it reaches the end of the stream
    meanwhile, uvloop discards those bytes. With the lowest limit, the socket is not read while any are held.
    """
    set_limits = getattr(transport, "set_read_buffer_limits", None)
    if set_limits is not None:
        set_limits(high=1, low=0)


def pause_reading(transport: asyncio.Transport) -> None:
    """Pauses a transport without losing data, see ``protect_tls_data_on_close``."""
    protect_tls_data_on_close(transport)
    transport.pause_reading()


def peer_has_closed(connection: socket.socket) -> bool:
    """Whether the peer has closed its side, even if unread data remains. Always False outside Linux."""
    if not hasattr(select, "POLLRDHUP"):
        return False
    poller = select.poll()
    poller.register(connection, select.POLLRDHUP)
    return bool(poller.poll(0))


def enable_keepalive(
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
