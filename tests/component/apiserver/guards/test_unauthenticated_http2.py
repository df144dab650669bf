"""A client without credentials gets one request for each HTTP/2 connection."""

import socket
import ssl

import h2.connection
import h2.events
import pytest

from tests.component.apiserver.running_server import RunningServer


def _is_told_to_go_away(server: RunningServer, path: str, *headers: tuple[str, str]) -> bool:
    """Sends a request and then a ping, and reports whether GOAWAY came before the ping's answer."""
    context = ssl.create_default_context(cafile=str(server.authority.cafile))
    context.set_alpn_protocols(["h2"])
    client = h2.connection.H2Connection()
    client.initiate_connection()
    pseudo = [(":method", "GET"), (":scheme", "https"), (":authority", "localhost"), (":path", path)]
    client.send_headers(1, [*pseudo, *headers], end_stream=True)
    with (
        socket.create_connection(("127.0.0.1", server.port), timeout=30) as plain,
        context.wrap_socket(plain, server_hostname="127.0.0.1") as connection,
    ):
        while True:
            connection.sendall(client.data_to_send())
            # Only a few bytes are read at a time, because h2 accepts nothing after GOAWAY.
            for event in client.receive_data(connection.recv(9)):
                if isinstance(event, h2.events.ConnectionTerminated):
                    assert (event.error_code, event.last_stream_id) == (0, 1)
                    return True
                if isinstance(event, h2.events.StreamEnded):
                    client.ping(b"12345678")
                if isinstance(event, h2.events.PingAckReceived):
                    return False


@pytest.mark.parametrize("headers", [(), (("authorization", "Bearer wrong"),)], ids=["anonymous", "rejected"])
def test_connection_without_valid_credentials_is_closed(apiserver, headers):
    assert _is_told_to_go_away(apiserver, "/version", *headers)


def test_authenticated_connection_stays_open_after_a_forbidden_request(apiserver, namespace):
    request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}
    response = apiserver.admin.post(f"/api/v1/namespaces/{namespace}/serviceaccounts/default/token", request)
    authorization = ("authorization", f"Bearer {response.json['status']['token']}")
    assert not _is_told_to_go_away(apiserver, "/api/v1/secrets", authorization)
