"""Renders HAProxy's ``bind`` lines. ``*`` means all addresses, including IPv6 if it is available."""

import socket

from control_plane.lib.gateway.model import ClientValidation


def has_ipv6() -> bool:
    """Whether the kernel supports IPv6. Without it, an IPv6 bind would stop HAProxy from starting."""
    try:
        socket.socket(socket.AF_INET6).close()
    except OSError:
        return False
    return True


def bind_line(address: str, options: str = "", *, ipv6: bool, other_port: int = 0) -> str:
    """Returns one bind line for both IP families, so that they share certificates.

    ``v6only`` keeps IPv4 clients from appearing with IPv4-mapped addresses.
    """
    host, _, port = address.rpartition(":")
    hosts = ("*", "[::]") if host == "*" and ipv6 else (host,)
    addresses = ",".join(f"{name}:{number}" for number in filter(None, (port, other_port)) for name in hosts)
    return f"bind {addresses}{' v6only' if hosts[1:] else ''}{options}"


def tls_bind_options(certificates: str, clients: ClientValidation | None, *, is_http: bool = True) -> str:
    """Returns the bind options for TLS termination. ``certificates`` is the crt-list file."""
    client_options = ""
    if clients is not None:
        verify_mode = "required" if clients.is_required else "optional ca-ignore-err all crt-ignore-err all"
        client_options = f" ca-file {clients.authorities}.pem verify {verify_mode}"
    return f" ssl crt-list {certificates}{client_options}{' alpn h2,http/1.1' if is_http else ''}"
