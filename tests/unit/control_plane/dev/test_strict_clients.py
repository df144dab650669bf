"""From Python 3.13 on, clients such as urllib3 require the key identifiers of RFC 5280."""

import contextlib
import ssl

from control_plane.dev import credentials
from tests.support import certs


def connect(ca, trusted, *, is_strict=True):
    pair = ca.write_key_pair("apiserver", server=())
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    server.load_cert_chain(pair.certificate, pair.key)
    client.load_verify_locations(cadata=trusted.decode())
    client.verify_flags |= ssl.VERIFY_X509_STRICT if is_strict else 0
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client_end = client.wrap_bio(to_client, to_server, server_hostname="localhost")
    for end in (client_end, server.wrap_bio(to_server, to_client, server_side=True)):
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    client_end.do_handshake()
    return client_end.getpeercert()


def test_a_strict_client_trusts_a_new_cluster(tmp_path):
    ca = credentials.CertificateAuthority(tmp_path)
    assert connect(ca, ca.certificate_pem)
    assert credentials.CertificateAuthority(tmp_path).certificate_pem == ca.certificate_pem


def test_the_ca_of_an_earlier_release_gets_an_identifier_and_keeps_its_key(tmp_path):
    key = certs.new_key()
    earlier = certs.pem(certs.certificate(credentials.NAME, key, ca=True, has_identifiers=False))
    (tmp_path / "ca.key").write_bytes(certs.pem(key))
    (tmp_path / "ca.crt").write_bytes(earlier)
    ca = credentials.CertificateAuthority(tmp_path)
    assert connect(ca, (tmp_path / "ca.crt").read_bytes())
    assert connect(ca, earlier, is_strict=False)
