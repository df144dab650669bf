"""Response parsing behaves the same for components, webhooks and proxies."""

import pytest

from control_plane.apiserver.endpoints.connect import upstream
from control_plane.apiserver.webhook import connection as webhook
from control_plane.lib.http import client, protocol

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


@pytest.fixture(params=[client.Connection, webhook.Connection, upstream.Upstream])
def connection(request):
    connection = request.param()
    connection.begin_response()
    return connection


async def test_interim_responses_are_skipped(connection):
    for byte in b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + OK:
        connection.data_received(bytes([byte]))
    assert (connection.status, connection.header_fields) == (200, [("Content-Length", "2")])
    assert await connection.read_body() == b"ok"
    assert connection.is_finished


@pytest.mark.parametrize("extra", [OK, b"garbage"])
async def test_unsolicited_data_keeps_the_response_and_prevents_reuse(connection, extra):
    connection.data_received(OK + extra)
    assert await connection.read_body() == b"ok"
    assert not connection.is_broken and not connection.is_finished


async def test_truncated_body_marks_connection_broken(connection):
    connection.data_received(OK[:-1])
    connection.connection_lost(None)
    assert await connection.read_all(10) == b"o"
    assert connection.is_broken


async def test_endless_response_header_hits_size_limit(connection):
    connection.data_received(b"HTTP/1.1 200 OK\r\nX: " + b"y" * connection.max_header_bytes)
    with pytest.raises(ConnectionError, match=connection.header_limit_message):
        await connection.wait_for_head()


@pytest.mark.parametrize("value", ["a\rb", "a\nb"])
def test_line_breaks_in_headers_are_rejected(value):
    with pytest.raises(ValueError, match="line break"):
        protocol.format_request_head("GET", "/", [("X", value)])
