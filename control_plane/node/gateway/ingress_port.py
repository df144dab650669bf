"""Renders the TLS options and the passthrough frontend of the HTTPS port of Ingresses; pure."""

from collections.abc import Iterator, Sequence
from pathlib import Path

from control_plane.lib.gateway.model import Plan

PASSTHROUGH_MAP = "passthrough.map"


def bind_options(plan: Plan) -> str:
    """A resumed session would keep a client certificate that another host's CA has verified."""
    return " no-tls-tickets" if any(site.client_ca for site in plan.sites) else ""


def passthrough_hosts(plan: Plan) -> list[str]:
    return [f"{site.host} {site.passthrough}" for site in plan.sites if site.passthrough]


def inner_socket_address(admin: str) -> str:
    return f"unix@{Path(admin).with_name('https.sock')}"


def passthrough_frontend(bind: str, admin: str, connection_rules: Sequence[str] = ()) -> Iterator[str]:
    """Yields a frontend that reads the server name, and hands the other connections on for decryption."""
    yield from _PASSTHROUGH.format(
        bind="\n".join((bind, *connection_rules)), hosts=PASSTHROUGH_MAP, socket=inner_socket_address(admin)
    ).splitlines()


_PASSTHROUGH = """
frontend passthrough
    {bind}
    mode tcp
    no option idle-close-on-response
    timeout client 1h
    tcp-request inspect-delay 10s
    tcp-request content reject if !{{ req.ssl_hello_type 1 }}
    tcp-request content set-var(txn.backend) req.ssl_sni,lower,map_str({hosts})
    use_backend %[var(txn.backend)] if {{ var(txn.backend) -m found }}
    default_backend _decrypt

backend _decrypt
    mode tcp
    retry-on conn-failure
    timeout server 1h
    server https {socket} send-proxy-v2"""
