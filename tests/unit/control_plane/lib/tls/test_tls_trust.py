"""A CA created by `openssl req -x509` is trusted, as in Go, on every Python version."""

import ast
import contextlib
import ssl
import subprocess
from pathlib import Path

import pytest

from control_plane.client.config import ClientConfig
from control_plane.lib.grpc import channel
from control_plane.lib.tls import trust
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


@pytest.fixture
def python_without_cas(folder, tmp_path, monkeypatch):
    """Like python.org's Python on macOS, whose OpenSSL looks into an empty directory of its own."""
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    paths = ssl.get_default_verify_paths()._replace(cafile=None, capath=str(tmp_path))
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
    monkeypatch.setattr(trust, "SYSTEM_BUNDLES", (str(tmp_path / "missing"), str(folder / "ca.crt")))


def test_python_without_cas_trusts_those_of_the_operating_system(folder, python_without_cas):
    assert tls_handshake(trust.client_context(), folder, "shop") == (("DNS", "shop"),)


@pytest.mark.parametrize("chosen_by", ["argument", "variable"])
def test_operating_system_adds_nothing_to_chosen_cas(folder, python_without_cas, monkeypatch, chosen_by):
    other = str(folder / "other.crt")
    if chosen_by == "variable":
        monkeypatch.setenv("SSL_CERT_FILE", other)
    context = trust.client_context(cafile=other if chosen_by == "argument" else None)
    with pytest.raises(ssl.SSLCertVerificationError):
        tls_handshake(context, folder, "shop")


def test_every_https_call_of_the_admin_host_names_its_cas():
    without_cas = []
    for path in (Path(__file__).parents[5] / "kubeforge").rglob("*.py"):
        text = path.read_text()
        for node in ast.walk(ast.parse(text)) if "urllib.request" in text or "HTTPS" in text else ():
            name = ast.unparse(node.func).rpartition(".")[2] if isinstance(node, ast.Call) else ""
            needs_context = name in ("urlopen", "urlretrieve", "HTTPSConnection", "HTTPSHandler")
            if needs_context and "context" not in {keyword.arg for keyword in node.keywords}:
                without_cas.append(f"{path.name}:{node.lineno}")
    assert not without_cas, "pass context=trust.client_context()"
