"""Clients that are slow, broken or hostile, against a running server."""

import contextlib
import socket
import ssl
from collections.abc import Iterator

import pytest

from tests.component.apiserver.running_server import Launcher, RunningServer

_HOST = b"Host: a\r\n"


@contextlib.contextmanager
def tls_connection(server: RunningServer, *, admin: bool = True) -> Iterator[ssl.SSLSocket]:
    client = server.new_admin() if admin else server.anonymous
    with (
        socket.create_connection(("127.0.0.1", server.port), 10) as tcp_socket,
        client.context.wrap_socket(tcp_socket, server_hostname="localhost") as secure,
    ):
        yield secure


def read_until_closed(connection: ssl.SSLSocket) -> bytes:
    data = b""
    with contextlib.suppress(ConnectionResetError, ssl.SSLEOFError):
        while part := connection.recv(65536):
            data += part
    return data


@pytest.mark.parametrize(
    ("request_bytes", "status"),
    [
        pytest.param(
            b"Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
            b"400",
            id="length-and-chunked",
        ),
        pytest.param(b"Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n", b"501", id="unknown-encoding"),
        pytest.param(b"Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", b"501", id="two-encodings"),
        pytest.param(b"Transfer-Encoding: chunked, identity\r\n\r\n0\r\n\r\n", b"400", id="chunked-not-last"),
        pytest.param(b"Content-Length: 4\r\nContent-Length: 5\r\n\r\nabcde", b"400", id="two-lengths"),
        pytest.param(b"Content-Length: +4\r\n\r\nabcd", b"400", id="signed-length"),
        pytest.param(b"Content-Length : 4\r\n\r\nabcd", b"400", id="space-before-colon"),
        pytest.param(b"X: a\r\n b\r\n\r\n", b"400", id="folded-header"),
        pytest.param(b"X: a\nY: b\r\n\r\n", b"400", id="bare-line-feed"),
        pytest.param(b"X: a\x00b\r\n\r\n", b"400", id="nul"),
        pytest.param(b"Host: b\r\n\r\n", b"400", id="two-hosts"),
    ],
)
def test_request_smuggling_forms_are_rejected(
    apiserver: RunningServer, request_bytes: bytes, status: bytes
) -> None:
    with tls_connection(apiserver) as connection:
        # What follows must not be answered as a second request.
        smuggled = b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n"
        connection.sendall(b"POST /api/v1/namespaces HTTP/1.1\r\n" + _HOST + request_bytes + smuggled)
        response = read_until_closed(connection)
    assert response.startswith(b"HTTP/1.1 " + status)
    assert response.count(b"HTTP/1.1 ") == 1


@pytest.mark.parametrize(
    "start",
    [
        pytest.param(b"GET /version HTTP/1.1\r\n\r\n", id="no-host"),
        pytest.param(b"GET /version\r\n\r\n", id="http-0.9"),
        pytest.param(
            b"GET /version HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", id="chunked-in-1.0"
        ),
        pytest.param(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", id="http2"),
    ],
)
def test_malformed_requests_get_400(apiserver: RunningServer, start: bytes) -> None:
    with tls_connection(apiserver) as connection:
        connection.sendall(start)
        assert read_until_closed(connection).startswith(b"HTTP/1.1 400 Bad Request\r\n")


def test_malformed_pipelined_request_gets_400_after_valid_one_succeeds(apiserver: RunningServer) -> None:
    head = b"POST /api/v1/namespaces HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
    with tls_connection(apiserver) as connection:
        connection.sendall(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n" + head + b"zz\r\n")
        response = read_until_closed(connection)
    assert response.startswith(b"HTTP/1.1 200 OK") and b"HTTP/1.1 400 Bad Request" in response


@pytest.mark.parametrize(
    "headers",
    [
        pytest.param(b"X: " + b"y" * (1 << 20) + b"\r\n", id="large"),
        pytest.param(b"X: y\r\n" * 3000, id="many"),
        pytest.param(b"".join(b"X%d: %s\r\n" % (n, b"y" * 1000) for n in range(1100)), id="large-in-sum"),
    ],
)
def test_oversized_headers_are_rejected_with_431(apiserver: RunningServer, headers: bytes) -> None:
    with tls_connection(apiserver, admin=False) as connection:
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            connection.sendall(b"GET /version HTTP/1.1\r\nHost: a\r\n" + headers + b"\r\n")
        assert read_until_closed(connection).startswith(b"HTTP/1.1 431 ")


def test_oversized_body_is_rejected_with_413(apiserver: RunningServer) -> None:
    body = b'{"metadata":{"name":"' + b"x" * (3 * 1024 * 1024) + b'"}}'
    response = apiserver.new_admin().request(
        "POST", "/api/v1/namespaces", body, {"Content-Type": "application/json"}
    )
    assert response.status == 413
    assert response.json["reason"] == "RequestEntityTooLarge"
    assert response.json["message"] == "Request entity too large: limit is 3145728"


def test_unfinished_request_body_hits_request_timeout(launch: Launcher) -> None:
    server = launch(request_timeout="2s")
    with tls_connection(server) as connection:
        head = b"POST /api/v1/namespaces HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\n"
        connection.sendall(head + b"{")
        response = read_until_closed(connection)
    assert response.startswith(b"HTTP/1.1 504 Gateway Timeout\r\n") and b'"reason":"Timeout"' in response
    assert b"Connection: close\r\n" in response


def test_pipelined_requests_are_answered_in_order(apiserver: RunningServer) -> None:
    paths = (b"/version", b"/api", b"/livez", b"/version")
    with tls_connection(apiserver) as connection:
        last = b"GET /livez HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"
        connection.sendall(b"".join(b"GET %s HTTP/1.1\r\nHost: a\r\n\r\n" % path for path in paths) + last)
        response = read_until_closed(connection)
    assert response.count(b"HTTP/1.1 200 OK") == 5
    assert response.index(b'"gitVersion"') < response.index(b"APIVersions") < response.rindex(b'"gitVersion"')


def test_pipelined_request_flood_leaves_server_ready(apiserver: RunningServer) -> None:
    with tls_connection(apiserver) as connection, contextlib.suppress(ConnectionError, ssl.SSLError):
        connection.sendall(b"GET /livez HTTP/1.1\r\nHost: a\r\n\r\n" * 20_000)
        read_until_closed(connection)
    assert apiserver.new_admin().get("/readyz").status == 200


def test_idle_connections_do_not_block_other_clients(apiserver: RunningServer) -> None:
    with contextlib.ExitStack() as stack:
        for _ in range(300):
            stack.enter_context(socket.create_connection(("127.0.0.1", apiserver.port), 10))
        for _ in range(20):
            half = stack.enter_context(tls_connection(apiserver, admin=False))
            half.sendall(b"GET /version HTTP/1.1\r\nHost: a\r\nX-Slow: ")
        assert apiserver.new_admin().get("/readyz").status == 200


def test_failed_tls_handshakes_leave_server_ready(apiserver: RunningServer) -> None:
    for payload in (b"\x16\x03\x01\x00\x05hello", b"\x16" * 4096, b"\x00" * 100, b"\x16\x03\x01"):
        with socket.create_connection(("127.0.0.1", apiserver.port), 10) as tcp_socket:
            tcp_socket.sendall(payload)
    assert apiserver.new_admin().get("/readyz").status == 200


@pytest.mark.parametrize(
    "start",
    [
        pytest.param(b"GET /version HTTP/1.1\r\nHost: a\r\nX: ", id="header"),
        pytest.param(
            b"POST /api/v1/namespaces HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
            b"2\r\n{}\r\n0\r\nX: ",
            id="trailer",
        ),
    ],
)
def test_endless_header_is_rejected_with_431(apiserver: RunningServer, start: bytes) -> None:
    with tls_connection(apiserver) as connection:
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            connection.sendall(start)
            for _ in range(64):
                connection.sendall(b"y" * 65536)
        assert read_until_closed(connection).startswith(b"HTTP/1.1 431 ")
