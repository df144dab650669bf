"""A local image registry for tests with a real containerd. It serves OCI archives, can require credentials,
and records requests.
"""

import base64
import hashlib
import json
import ssl
import tarfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any


class Registry:
    """``credentials`` has the user and password of each private repository.

    With ``certificate`` (the certificate and key files) it serves TLS.
    """

    def __init__(
        self, port: int = 0, certificate: tuple[str, str] | None = None, *, address: str = "127.0.0.1"
    ) -> None:
        self.credentials: dict[str, tuple[str, str]] = {}
        self.requested_paths: list[str] = []
        self._manifests: dict[tuple[str, str], bytes] = {}
        self._types: dict[bytes, str] = {}
        self._blobs: dict[str, bytes] = {}
        registry = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def do_GET(self) -> None:
                registry._handle_request(self)

            do_HEAD = do_GET

            def log_message(self, format: str, *arguments: Any) -> None:
                pass

        self._server = ThreadingHTTPServer((address, port), Handler)
        if certificate is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*certificate)
            self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.host = f"{address}:{self._server.server_address[1]}"
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.02,), name="registry")
        self._thread.start()

    def add(self, repository: str, tag: str, archive: Path) -> None:
        """Adds a distinct image, because the kubelet checks credentials by image ID, whatever the name."""
        with tarfile.open(archive) as tar:
            for member in tar.getmembers():
                stream = tar.extractfile(member) if member.name.startswith("blobs/") else None
                if stream is not None:
                    self._blobs["sha256:" + member.name.rpartition("/")[2]] = stream.read()
            index = tar.extractfile("index.json")
            assert index is not None
            (described,) = json.loads(index.read())["manifests"]
        content = json.loads(self._blobs[described["digest"]])
        config = {**json.loads(self._blobs[content["config"]["digest"]]), "author": repository}
        content["config"] |= self._store_blob(config)
        self._add_manifest(repository, tag, content, described["mediaType"])

    def add_chart(self, repository: str, metadata: dict[str, str], archive: bytes) -> None:
        """Adds a packaged Helm chart. ``metadata`` is its Chart.yaml."""
        config = {"mediaType": "application/vnd.cncf.helm.config.v1+json", **self._store_blob(metadata)}
        layer = {
            "mediaType": "application/vnd.cncf.helm.chart.content.v1.tar+gzip",
            **self._store_blob(archive),
        }
        content = {"schemaVersion": 2, "config": config, "layers": [layer]}
        self._add_manifest(
            repository, metadata["version"], content, "application/vnd.oci.image.manifest.v1+json"
        )

    def _add_manifest(self, repository: str, tag: str, content: dict[str, Any], media_type: str) -> None:
        digest = self._store_blob(content)["digest"]
        manifest = self._blobs[digest]
        self._types[manifest] = media_type
        self._manifests[repository, tag] = self._manifests[repository, digest] = manifest

    def _store_blob(self, document: dict[str, Any] | bytes) -> dict[str, Any]:
        blob = document if isinstance(document, bytes) else json.dumps(document).encode()
        digest = f"sha256:{hashlib.sha256(blob).hexdigest()}"
        self._blobs[digest] = blob
        return {"digest": digest, "size": len(blob)}

    def _handle_request(self, request: BaseHTTPRequestHandler) -> None:
        path = request.path.partition("?")[0]
        repository, _, reference = path.removeprefix("/v2/").rpartition("/")
        repository, _, kind = repository.rpartition("/")
        self.requested_paths.append(repository)
        expected_credentials = self.credentials.get(repository)
        expected = "Basic " + base64.b64encode(":".join(expected_credentials or ()).encode()).decode()
        headers, body, status = {}, None, 404
        if expected_credentials is not None and request.headers.get("Authorization") != expected:
            headers, status = {"WWW-Authenticate": 'Basic realm="test"'}, 401
        elif kind == "manifests":
            body = self._manifests.get((repository, reference))
            headers = {"Content-Type": self._types[body]} if body is not None else {}
        elif kind == "blobs":
            body = self._blobs.get(reference)
        request.send_response(200 if body is not None else status)
        for name, value in headers.items():
            request.send_header(name, value)
        request.send_header("Content-Length", str(len(body or b"")))
        request.end_headers()
        if request.command == "GET":
            request.wfile.write(body or b"")

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()
