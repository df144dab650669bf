"""Handshakes between our clients and the API server: key exchange, chains and session resumption."""

import contextlib
import ssl
from pathlib import Path

import pytest

from control_plane.apiserver.server import tls
from control_plane.client.config import ClientConfig
from control_plane.lib.tls import openssl as tls_openssl
from control_plane.lib.tls import resumption as tls_resumption
from control_plane.lib.tls.peer_certificate import presented_certificate
from tests.component.apiserver.running_server import Authority

#: The key_share extension of a ServerHello up to the key (RFC 8446, section 4.2.8).
X25519, X25519_MLKEM768 = bytes.fromhex("00330024001d0020"), bytes.fromhex("0033046411ec0460")


@pytest.fixture
def ca(tmp_path):
    return Authority(tmp_path)


def server_context(ca):
    certificate, key = ca.issue("server", usage="server")
    settings = tls.TLSSettings(certificate_file=certificate, key_file=key, client_ca_files=(str(ca.cafile),))
    return tls.build_context(settings)


def client_context(ca):
    certificate, key = ca.issue("client")
    files = {"ca_file": str(ca.cafile), "certificate_file": certificate, "key_file": key}
    return ClientConfig(server="https://localhost", **files).ssl_context()


def connect(client, server):
    """Returns both ends, and what the server sent."""
    up, down, sent = ssl.MemoryBIO(), ssl.MemoryBIO(), b""
    connections = (
        client.wrap_bio(down, up, server_hostname="localhost"),
        server.wrap_bio(up, down, server_side=True),
    )
    for end in connections * 4:
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
            end.read(1)
        down.write(data := down.read())
        sent += data
    assert all(end.version() for end in connections)
    return *connections, sent


def test_tls_key_exchange_prefers_x25519_and_still_supports_p384(ca):
    client = client_context(ca)
    client.set_ecdh_curve("secp384r1")
    assert X25519 not in connect(client, server_context(ca))[2]
    tls_openssl.speed_up_handshakes(client)
    for context in (client, client_context(ca)):
        sent = connect(context, server_context(ca))[2]
        assert X25519 in sent or X25519_MLKEM768 in sent


def test_tls_handshake_omits_ca_certificate_on_both_sides(ca):
    client_end, server_end, _ = connect(client_context(ca), server_context(ca))
    assert len(client_end.get_unverified_chain()) == len(server_end.get_unverified_chain()) == 1


def test_resumed_tls_session_keeps_client_certificate_chain(ca):
    with Path(ca.issue("client")[0]).open("ab") as chain:
        chain.write(ca.cafile.read_bytes())
    client, server = client_context(ca), server_context(ca)
    tls_resumption.enable_session_resumption(client)
    connections = [connect(client, server) for _ in range(4)]
    assert [server_end.session_reused for _, server_end, _ in connections] == [False, True, True, True]
    assert len(connections[3][1].get_unverified_chain()) == 2
    assert presented_certificate(connections[3][1]) == presented_certificate(connections[0][1])


def test_declined_tls_session_is_not_offered_again(ca):
    client, server_a, server_b = client_context(ca), server_context(ca), server_context(ca)
    tls_resumption.enable_session_resumption(client)
    connections = [connect(client, server) for server in (server_a, server_b, server_a)]
    assert not any(server_end.session_reused for _, server_end, _ in connections)
    connections.clear()
    connections += [connect(client, server_b) for _ in range(2)]
    assert connections[1][1].session_reused
