"""Manifests are downloaded over real TLS as curl would fetch them, and within limits."""

import hashlib
import ssl
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.addons import downloads
from kubeforge.config import addons
from tests.component.conftest import Pki

_CONTENT = b"kind: ConfigMap"
_SUM = hashlib.sha256(_CONTENT).hexdigest()


class _Server(BaseHTTPRequestHandler):
    """Redirects /to/... to the rest of the path."""

    def do_GET(self) -> None:
        leads = self.path.startswith("/to/")
        self.send_response(302 if leads else 200 if self.path == "/file" else 404)
        if leads:
            self.send_header("Location", self.path.removeprefix("/to/"))
        self.end_headers()
        if self.path == "/file":
            self.wfile.write(_CONTENT)

    def log_message(self, format: str, *args: object) -> None:
        pass


@pytest.fixture
def url(pki: Pki, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The URL of a server whose CA this computer trusts."""
    monkeypatch.setenv("SSL_CERT_FILE", pki.cafile)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    server = ThreadingHTTPServer(("127.0.0.1", 0), _Server)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pki.certfile, pki.keyfile)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    thread = threading.Thread(target=server.serve_forever, args=(0.02,))
    thread.start()
    yield f"https://127.0.0.1:{server.server_port}"
    server.shutdown()
    server.server_close()
    thread.join()


def _fetch(url: str, directory: Path) -> bytes:
    return downloads.fetch_manifests(addons.Download(url=url, sha256=_SUM), directory)


def test_download_follows_redirects(url: str, tmp_path: Path) -> None:
    assert _fetch(f"{url}/file", tmp_path / "a") == _CONTENT
    assert _fetch(f"{url}/to//to//file", tmp_path / "b") == _CONTENT


@pytest.mark.parametrize(
    ("path", "told"),
    [
        ("/none", "responds with 404"),
        ("/to/http://127.0.0.1:1/file", "which is not https"),
        ("/file", "larger than 0 MiB"),
    ],
)
def test_failed_download_gives_one_line_error(
    url: str, path: str, told: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(downloads, "LIMIT", len(_CONTENT) - 1)
    with pytest.raises(errors.ConfigError, match=told):
        _fetch(url + path, tmp_path)


def test_download_from_untrusted_server_is_rejected(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", "/dev/null")
    monkeypatch.setenv("SSL_CERT_DIR", "/dev/null")
    with pytest.raises(errors.ConfigError, match=r"unknown CA; .* set trusted_cas"):
        _fetch(f"{url}/file", tmp_path)
