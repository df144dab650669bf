"""Notices when the routes to other nodes' pods are lost, as after `networkctl reload` or a DHCP renewal.

The kernel does not report the IPv4 routes that vanish together with an address or a link. They can be added
again once the route to the machine's own network is back, which it does report.

Source: rtnetlink(7).
"""

import asyncio
import logging
import socket
import struct
from collections.abc import Callable
from typing import Final

from control_plane.node.network import pod_routes

log = logging.getLogger(__name__)

_ROUTE_GROUPS: Final = 0x40 | 0x400
_NEW_ROUTE, _DELETED_ROUTE = 24, 25
_MAIN_TABLE, _LINK_SCOPE = 254, 253
#: The kernel's and router advertisements' routes, which come back with an IPv6 address.
_IPV6_NETWORK_PROTOCOLS: Final = (2, 9)
#: Length and type of the message; family, table, protocol and scope of the route.
_ROUTE: Final = struct.Struct("=IH10xB3xBBB")
#: The attribute RTA_DST with fe80::, which each pod's interface gets.
_LINK_LOCAL_DESTINATION: Final = struct.pack("=HH", 20, 1) + b"\xfe\x80" + bytes(14)


def open_socket() -> socket.socket:
    """Subscribes to the changes of IPv4 and IPv6 routes. Raises: OSError."""
    sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK)
    sock.bind((0, _ROUTE_GROUPS))
    return sock


def affects_pod_routes(data: bytes) -> bool:
    """Whether a netlink datagram reports the deletion of a pod route, or a new route to a local network."""
    position = 0
    while position + _ROUTE.size <= len(data):
        length, kind, family, table, protocol, scope = _ROUTE.unpack_from(data, position)
        if kind == _DELETED_ROUTE and protocol == pod_routes.PROTOCOL:
            return True
        if kind == _NEW_ROUTE and table == _MAIN_TABLE:
            is_link_local = _LINK_LOCAL_DESTINATION in data[position : position + length]
            is_ipv6_network = protocol in _IPV6_NETWORK_PROTOCOLS and not is_link_local
            if scope == _LINK_SCOPE if family == socket.AF_INET else is_ipv6_network:
                return True
        position += max(_ROUTE.size, (length + 3) & ~3)
    return False


class RouteWatch:
    """Calls back when the pod routes need a sync. Nothing is reported if netlink is unavailable."""

    def __init__(self, callback: Callable[[], None]) -> None:
        self._callback = callback
        self._socket: socket.socket | None = None

    def start(self) -> None:
        try:
            sock = open_socket()
        except OSError as error:
            log.warning("cannot watch for route changes by other processes: %s", error)
            return
        self._socket = sock
        asyncio.get_running_loop().add_reader(sock, self._on_readable, sock)

    def stop(self) -> None:
        sock, self._socket = self._socket, None
        if sock is not None:
            asyncio.get_running_loop().remove_reader(sock)
            sock.close()

    def _on_readable(self, sock: socket.socket) -> None:
        try:
            needs_sync = affects_pod_routes(sock.recv(1 << 16))
        except OSError as error:
            needs_sync = not isinstance(error, BlockingIOError)  # The buffer has overflowed.
        if needs_sync:
            self._callback()
