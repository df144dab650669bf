"""The kubelet's credential lookup runs cloud-credential-provider against simulated clouds on loopback."""

import json
import ssl
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import msgspec
import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.runtime import credential_providers, provider_config
from kubeforge.config import cloud, schema
from kubeforge.converge import clouds
from tests.component.cloud_controller_manager.aws_world import ENVIRONMENT, AwsServer
from tests.support import certs

POD = {"metadata": {"name": "web", "namespace": "shop", "uid": "1"}, "spec": {}}
ECR = "123456789012.dkr.ecr.eu-central-1.amazonaws.com"
ARTIFACTS = "europe-docker.pkg.dev/images-1/shop"
ACR = "/subscriptions/1/resourceGroups/hub/providers/Microsoft.ContainerRegistry/registries/shop"


class Handler(BaseHTTPRequestHandler):
    """The metadata services of Google Cloud and Azure, and the token exchange of Azure's registry."""

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        if url.path == "/computeMetadata/v1/instance/service-accounts/default/token":
            is_valid = self.headers["Metadata-Flavor"] == "Google"
        else:
            is_valid = url.path == "/metadata/identity/oauth2/token" and self.headers["Metadata"] == "true"
            is_valid &= parse_qs(url.query)["resource"] == ["https://containerregistry.azure.net"]
            is_valid &= parse_qs(url.query).get("client_id") == ["ours"]  # The machine has several.
        self._respond({"access_token": "of-the-machine", "expires_in": 3600}, is_valid=is_valid)

    def do_POST(self) -> None:
        form = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())
        expected = {
            "grant_type": "access_token",
            "service": self.headers["Host"],
            "access_token": "of-the-machine",
        }
        is_valid = self.path == "/oauth2/exchange" and form == {key: [text] for key, text in expected.items()}
        self._respond({"refresh_token": "of-the-registry"}, is_valid=is_valid)

    def _respond(self, body: object, *, is_valid: bool) -> None:
        self.send_response(200 if is_valid else 400)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, format: str, *args: object) -> None:
        """Logs nothing."""


@pytest.fixture
def registry_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Starts the metadata services and Azure's registry, and provides the registry's address."""
    key, certificate = certs.new_key(), tmp_path / "registry.pem"
    certificate.write_bytes(certs.pem(key, certs.certificate("registry", key, ca=True, sans=["127.0.0.1"])))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    with (
        ThreadingHTTPServer(("127.0.0.1", 0), Handler) as metadata,
        ThreadingHTTPServer(("127.0.0.1", 0), Handler) as registry,
    ):
        registry.socket = context.wrap_socket(registry.socket, server_side=True)
        for server in (metadata, registry):
            threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        monkeypatch.setenv("GCE_METADATA_HOST", f"127.0.0.1:{metadata.server_port}")
        monkeypatch.setenv("AZURE_POD_IDENTITY_AUTHORITY_HOST", f"http://127.0.0.1:{metadata.server_port}")
        monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        yield f"127.0.0.1:{registry.server_port}"
        metadata.shutdown()
        registry.shutdown()


async def look_up(
    directory: Path, provider: str, registry: str, image: str, match: str = ""
) -> list[tuple[str, str]]:
    """Returns the user names and passwords that a kubelet with the installer's configuration finds."""
    settings = schema.ClusterSettings(
        name="prod", provider=provider, cloud=cloud.CloudSettings(registries=(registry,))
    )
    (entry,) = clouds.credential_providers(settings, "ours" if provider == "azure" else "")
    config = msgspec.convert(entry | ({"matchImages": [match]} if match else {}), provider_config.Provider)
    program = directory / config.name
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m control_plane.node.cloud_credentials "$@"\n')
    program.chmod(0o755)
    plugins = credential_providers.CredentialProviders([config], str(directory), FakeClock(), None)
    return [(found.username, found.password) for found in await plugins.credentials_for(POD, image)]


async def test_ecr_credentials_come_from_an_authorization_token(
    aws: AwsServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in {**ENVIRONMENT, "AWS_ENDPOINT_URL": aws.url}.items():
        monkeypatch.setenv(name, value)
    assert await look_up(tmp_path, "aws", ECR, f"{ECR}/web") == [("AWS", "123456789012-auth-token")]


@pytest.mark.usefixtures("registry_host")
async def test_artifact_registry_gets_the_machines_token_only_for_the_listed_repository(
    tmp_path: Path,
) -> None:
    assert await look_up(tmp_path, "gcp", ARTIFACTS, f"{ARTIFACTS}/web") == [
        ("oauth2accesstoken", "of-the-machine")
    ]
    assert await look_up(tmp_path, "gcp", ARTIFACTS, f"{ARTIFACTS}ping/web") == []


async def test_azure_registry_exchanges_the_machines_token(registry_host: str, tmp_path: Path) -> None:
    found = await look_up(tmp_path, "azure", ACR, f"{registry_host}/web", match=registry_host)
    assert found == [("00000000-0000-0000-0000-000000000000", "of-the-registry")]


async def test_failing_metadata_service_is_logged_with_a_remedy(
    registry_host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("GCE_METADATA_HOST", registry_host)  # It expects TLS.
    assert await look_up(tmp_path, "gcp", ARTIFACTS, f"{ARTIFACTS}/web") == []
    assert "check cloud.registries" in caplog.text and "Traceback" not in caplog.text
