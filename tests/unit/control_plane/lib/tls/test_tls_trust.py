"""A CA created by `openssl req -x509` is trusted, as in Go, on every Python version."""

from __future__ import annotations

import contextlib
import ssl
import subprocess

import pytest

from control_plane.client.config import ClientConfig
from control_plane.lib.grpc import channel
from control_plane.node.log_shipper.backends import web

CLIENTS = {
    "api": lambda ca: ClientConfig(server="https://shop", ca=ca).ssl_context(),
    "etcd": channel.client_context,
    "logs": lambda ca: web.tls_context(ca.decode()),
}


@pytest.fixture(autouse=True)
def defaults_of_python_3_13(monkeypatch):
    original = ssl.create_default_context

    def strict(*arguments, **options):
        context = original(*arguments, **options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    directory = tmp_path_factory.mktemp("authorities")
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    issued = "-CA ca.crt -CAkey ca.key -addext subjectAltName=DNS:shop"
    for name, extra_args in (("ca", ""), ("other", ""), ("shop", issued)):
        command = f"{new} -subj /CN={name} -keyout {name}.key -out {name}.crt {extra_args}"
        subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
    return directory


def tls_handshake(context, directory, name):
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(directory / "shop.crt", directory / "shop.key")
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(to_client, to_server, server_hostname=name)
    for end in (client, server.wrap_bio(to_server, to_client, server_side=True)):
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    client.do_handshake()
    return client.getpeercert()["subjectAltName"]


@pytest.mark.parametrize("client", CLIENTS)
def test_ca_without_key_usage_extension_is_trusted(folder, client):
    context = CLIENTS[client]((folder / "ca.crt").read_bytes())
    assert tls_handshake(context, folder, "shop") == (("DNS", "shop"),)


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize(("authority", "name"), [("other", "shop"), ("ca", "bank")])
def test_wrong_ca_or_host_name_is_rejected(folder, client, authority, name):
    with pytest.raises(ssl.SSLCertVerificationError):
        tls_handshake(CLIENTS[client]((folder / f"{authority}.crt").read_bytes()), folder, name)
