"""The clouds' libraries bring their own CAs, and must still trust the inventory's `trusted_cas`."""

import base64
import io
import json
import os
import ssl
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import boto3
import httplib2
import pytest
from azure.core import PipelineClient
from azure.core.rest import HttpRequest

from control_plane.cloud_controller_manager import providers
from control_plane.lib.tls import trust
from control_plane.node.cloud_credentials import __main__ as credential_provider
from control_plane.node.cloud_credentials import registries
from tests.support import certs

TOKENS = {
    "refresh_token": "secret",
    "authorizationData": [{"authorizationToken": base64.b64encode(b"AWS:secret").decode(), "expiresAt": 0}],
}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"] or 0))
        body = json.dumps(TOKENS).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Logs nothing."""


@pytest.fixture
def host(tmp_path, monkeypatch) -> Iterator[str]:
    """The address of a server whose CA is only in the machine's `trusted_cas`."""
    key = certs.new_key()
    certificate = certs.certificate("company", key, ca=True, sans=["127.0.0.1"])
    (tmp_path / "cas.pem").write_bytes(certs.pem(certificate))
    (tmp_path / "server.pem").write_bytes(certs.pem(key, certificate))
    monkeypatch.setattr(trust, "ADDED_CAS", str(tmp_path / "cas.pem"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem")
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        address = f"127.0.0.1:{server.server_port}"
        environment = {
            "HOME": str(tmp_path),
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
            "AWS_DEFAULT_REGION": "eu-central-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ENDPOINT_URL": f"https://{address}",
        }
        monkeypatch.setattr(os, "environ", environment)
        monkeypatch.setattr(boto3, "DEFAULT_SESSION", None)
        yield address
        server.shutdown()


async def test_libraries_of_the_cloud_controller_manager(host) -> None:
    await providers.create_provider("aws", "").close()
    assert boto3.client("ecr").get_authorization_token()["authorizationData"]
    with PipelineClient(f"https://{host}", policies=[]) as azure:
        assert azure.send_request(HttpRequest("POST", f"https://{host}")).status_code == 200
    google = httplib2.Http(ca_certs=httplib2.certs.where())  # Its default, which it reads when imported.
    assert google.request(f"https://{host}", "POST")[0].status == 200
    google.close()


@pytest.mark.parametrize("cloud", ["aws", "azure"])
def test_credential_provider(host, cloud, monkeypatch, capsys) -> None:
    registry = host if cloud == "azure" else "1.dkr.ecr.eu-central-1.amazonaws.com"
    monkeypatch.setattr(registries, "_read_metadata", lambda *_: {"access_token": "of-the-machine"})
    monkeypatch.setattr(sys, "argv", ["cloud-credential-provider", cloud])
    monkeypatch.setattr(sys, "stdin", io.StringIO(json.dumps({"apiVersion": "v1", "image": f"{registry}/a"})))
    assert credential_provider.main() == 0
    assert json.loads(capsys.readouterr().out)["auth"][registry]["password"] == "secret"
