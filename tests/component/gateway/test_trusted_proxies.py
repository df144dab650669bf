"""The client's address behind another proxy, in a real HAProxy. The tests connect from loopback addresses."""

import contextlib
import http.client
import json
import socket
import ssl
import struct
from pathlib import Path

import pytest

from tests.component.gateway.proxy import Proxy
from tests.support.gateways import gateway, ingress, listener, route, rule
from tests.support.waiting import eventually

TRUSTED, BALANCER, DIRECT = "127.0.1.1", "127.0.2.1", "127.0.0.1"
CLIENT = "198.51.100.7"
V1 = f"PROXY TCP4 {CLIENT} 192.0.2.1 40000 80\r\n".encode()
V2 = (
    b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c"
    + socket.inet_aton(CLIENT)
    + socket.inet_aton("192.0.2.1")
    + struct.pack("!HH", 40000, 80)
)
SETTINGS = {"trusted_proxies": ("127.0.1.0/24",), "proxy_protocol_sources": (BALANCER,)}
OBJECTS = (
    ingress("open", "open.test", {"/": "a"}),
    ingress("office", "office.test", {"/": "a"}, allowlist_source_range=CLIENT),
    ingress("limited", "limited.test", {"/": "a"}, limit_rpm="1", limit_burst_multiplier="1"),
    ingress("secure", "secure.test", {"/": "a"}, force_ssl_redirect="true"),
)


@pytest.fixture
def behind(proxy: Proxy) -> Proxy:
    proxy.settings = SETTINGS
    proxy.serve_ingresses_and_gateways(*OBJECTS)
    return proxy


@contextlib.contextmanager
def connect(proxy: Proxy, source: str, preamble: bytes = b"", port: int = 80):
    with contextlib.closing(http.client.HTTPConnection("open.test")) as connection:
        connection.sock = proxy.dial(port, source=source)
        connection.sock.sendall(preamble)
        if port == 443:
            context = ssl.create_default_context()
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            connection.sock = context.wrap_socket(connection.sock, server_hostname="open.test")
        yield connection


def ask(connection, *forwarded_for: str, host: str = "open.test", proto: str = "http"):
    """Returns the address and scheme that the pod was told, or else the status."""
    connection.putrequest("GET", "/", skip_host=True)
    for name, value in (("Host", host), ("X-Forwarded-Proto", proto)):
        connection.putheader(name, value)
    for value in forwarded_for:
        connection.putheader("X-Forwarded-For", value)
    connection.endheaders()
    response = connection.getresponse()
    body = response.read()
    if response.status != 200:
        return response.status
    headers = json.loads(body)["headers"]
    assert headers["x-forwarded-for"] == headers["x-real-ip"]
    return f"{headers['x-real-ip']} {headers['x-forwarded-proto']}"


def test_client_is_the_last_untrusted_address_of_x_forwarded_for(behind: Proxy) -> None:
    cases = {
        (CLIENT,): CLIENT,
        (): TRUSTED,
        (f"203.0.113.1, {CLIENT}",): CLIENT,
        ("203.0.113.1", f"{CLIENT}, 127.0.1.9"): CLIENT,
        (f"{CLIENT}:50123",): CLIENT,
        (f"203.0.113.1\\, {CLIENT}",): CLIENT,
        (f"203.0.113.1{',' * 30} {CLIENT}",): CLIENT,
        (*["127.0.1.9"] * 30, CLIENT): CLIENT,
        ("2001:db8::7",): "2001:db8::7",
        ("203.0.113.1, unknown",): TRUSTED,
        ("203.0.113.1, " * 50 + CLIENT,): CLIENT,
    }
    with connect(behind, TRUSTED) as connection:  # A proxy reuses its connection for all clients.
        for values, expected in cases.items():
            assert ask(connection, *values) == f"{expected} http", values
        assert ask(connection, f'203.0.113.1, ", {CLIENT}') == 400


def test_source_ranges_rate_limits_and_logs_use_the_forwarded_address(behind: Proxy, tmp_path: Path) -> None:
    with connect(behind, TRUSTED) as connection:
        assert ask(connection, CLIENT, host="office.test") == f"{CLIENT} http"
        assert ask(connection, f"{CLIENT}, 203.0.113.1", host="office.test") == 403
        assert 503 in [ask(connection, CLIENT, host="limited.test") for _ in range(4)]
        assert ask(connection, "203.0.113.2", host="limited.test") == "203.0.113.2 http"
    eventually(lambda: "\n203.0.113.2:" in (tmp_path / "log").read_text(), "the log has the client")


def test_proxy_that_terminates_tls_gets_no_redirect_loop(behind: Proxy) -> None:
    with connect(behind, TRUSTED) as connection:
        assert ask(connection, CLIENT, host="secure.test", proto="https") == f"{CLIENT} https"
        assert ask(connection, CLIENT, host="secure.test") == 308


def test_untrusted_client_cannot_choose_its_address_or_scheme(behind: Proxy) -> None:
    with connect(behind, DIRECT) as connection:
        assert ask(connection, f"{CLIENT}, {TRUSTED}", proto="https") == f"{DIRECT} http"
        assert ask(connection, CLIENT, host="office.test") == 403
        assert ask(connection, host="secure.test", proto="https") == 308
    for source in (DIRECT, TRUSTED):
        with connect(behind, source, V1) as connection:
            assert ask(connection) == 400


@pytest.mark.parametrize("has_passthrough", [False, True])
def test_proxy_protocol_is_required_only_from_its_sources(behind: Proxy, has_passthrough: bool) -> None:
    if has_passthrough:
        passthrough = ingress("raw", "raw.test", {"/": "b"}, ssl_passthrough="true")
        behind.serve_ingresses_and_gateways(*OBJECTS, passthrough)
    for port, scheme in ((80, "http"), (443, "https")):
        for preamble in (V1, V2):
            with connect(behind, BALANCER, preamble, port) as connection:
                # A TCP load balancer passes on whatever headers the client has sent.
                assert ask(connection, "203.0.113.1", host="office.test") == f"{CLIENT} {scheme}"
        with connect(behind, DIRECT, port=port) as connection:
            assert ask(connection) == f"{DIRECT} {scheme}"
    with connect(behind, BALANCER) as connection, pytest.raises(ConnectionError):
        ask(connection)


def test_gateway_listeners_accept_both_kinds_of_proxy(proxy: Proxy) -> None:
    proxy.settings = SETTINGS
    listeners = listener(port=8080), listener("tcp", 9000, "TCP")
    tcp_route = route("tcp", {"backendRefs": [{"name": "b", "port": 80}]}, kind="TCPRoute")
    proxy.serve(gateway(*listeners), route("web", rule("a")), tcp_route)
    for source, preamble in ((BALANCER, V2), (TRUSTED, b"")):
        with connect(proxy, source, preamble, 8080) as connection:
            assert ask(connection, CLIENT) == f"{CLIENT} http"
    with connect(proxy, BALANCER, V1, 9000) as connection:
        connection.request("GET", "/")
        assert json.loads(connection.getresponse().read())["pod"] == "b"
