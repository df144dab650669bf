"""Where HAProxy listens: ``*`` is every address of the machine, of both IP families where it has them."""

from __future__ import annotations

import socket

from control_plane.node.gateway.model import Clients


def has_ipv6() -> bool:
    """Whether the kernel has IPv6: HAProxy would not start with an address of a family that is not there."""
    try:
        socket.socket(socket.AF_INET6).close()
    except OSError:
        return False
    return True


def line(address: str, options: str = "", *, ipv6: bool) -> str:
    """One for both families: they share their certificates. IPv4 clients keep their own form of address."""
    host, _, port = address.rpartition(":")
    if host == "*" and ipv6:
        return f"bind *:{port},[::]:{port} v6only{options}"
    return f"bind {address}{options}"


def tls(certificates: str, clients: Clients | None, *, is_http: bool = True) -> str:
    """The options of a port that ends TLS. ``certificates``: the file with the list of them."""
    asked = ""
    if clients is not None:
        how = "required" if clients.is_required else "optional ca-ignore-err all crt-ignore-err all"
        asked = f" ca-file {clients.authorities}.pem verify {how}"
    return f" ssl crt-list {certificates}{asked}{' alpn h2,http/1.1' if is_http else ''}"
