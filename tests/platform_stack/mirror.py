"""The only registry that the platform suite's machines can reach."""

import hashlib
import json
import tarfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

from tests.e2e.cluster import run

_MANIFEST = "application/vnd.oci.image.manifest.v1+json"
_CONFIG = "application/vnd.oci.image.config.v1+json"
_LAYER = "application/vnd.oci.image.layer.v1.tar"


class Mirror:
    """Serves the uncompressed Docker archives in a directory, as a mirror of all registries.

    With ``pulls``, podman on this computer adds the images that the directory lacks.
    """

    def __init__(self, directory: Path, address: str, port: int, *, pulls: bool) -> None:
        self._directory, self._pulls = directory, pulls
        self._lock = threading.Lock()
        self._indexed: set[Path] = set()
        #: By image name and by digest.
        self._manifests: dict[str, bytes] = {}
        #: The archive, offset and size of each blob.
        self._blobs: dict[str, tuple[Path, int, int]] = {}
        mirror = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                mirror._respond(self)

            do_HEAD = do_GET

            def log_message(self, format: str, *arguments: Any) -> None:
                pass

        self._server = ThreadingHTTPServer((address, port), Handler)
        threading.Thread(target=self._server.serve_forever, name="mirror", daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def _respond(self, request: BaseHTTPRequestHandler) -> None:
        url = urlsplit(request.path)
        repository, kind, reference = ("", "", *url.path.removeprefix("/v2/").rsplit("/", 2))[-3:]
        if kind == "blobs" and reference in self._blobs:
            archive, offset, size = self._blobs[reference]
            if _send_headers(request, "application/octet-stream", size):
                with archive.open("rb") as file:
                    request.connection.sendfile(file, offset, size)
            return
        # containerd names the registry that it would have asked.
        registry = parse_qs(url.query).get("ns", [""])[0]
        name = reference if ":" in reference else f"{registry}/{repository}:{reference}"
        if kind != "manifests" or not (manifest := self._find_manifest(name)):
            request.send_error(404)
        elif _send_headers(request, _MANIFEST, len(manifest)):
            request.wfile.write(manifest)

    def _find_manifest(self, name: str) -> bytes | None:
        with self._lock:
            self._index_new_archives()
            if name not in self._manifests and self._pulls and not name.startswith("sha256:"):
                run("podman", "pull", "--quiet", name, seconds=600)
                run(
                    "podman",
                    "save",
                    "--output",
                    self._directory / f"{len(self._indexed)}.tar",
                    name,
                    seconds=300,
                )
                self._index_new_archives()
            return self._manifests.get(name)

    def _index_new_archives(self) -> None:
        for archive in set(self._directory.glob("*.tar")) - self._indexed:
            with tarfile.open(archive, "r:") as tar:
                for image in json.loads(_read(tar, "manifest.json")):
                    self._index_image(archive, tar, image)
            self._indexed.add(archive)

    def _index_image(self, archive: Path, tar: tarfile.TarFile, image: dict[str, Any]) -> None:
        def describe(path: str, digest: str, media_type: str) -> dict[str, Any]:
            member = tar.getmember(path)
            self._blobs[digest] = (archive, member.offset_data, member.size)
            return {"mediaType": media_type, "digest": digest, "size": member.size}

        config = _read(tar, image["Config"])
        layers = zip(image["Layers"], json.loads(config)["rootfs"]["diff_ids"], strict=True)
        document = {
            "schemaVersion": 2,
            "mediaType": _MANIFEST,
            "config": describe(image["Config"], _digest(config), _CONFIG),
            "layers": [describe(path, digest, _LAYER) for path, digest in layers],
        }
        manifest = json.dumps(document).encode()
        self._manifests |= dict.fromkeys((*image["RepoTags"], _digest(manifest)), manifest)


def _read(tar: tarfile.TarFile, path: str) -> bytes:
    file = tar.extractfile(path)
    assert file, f"{tar.name!r} has no file {path}"
    return file.read()


def _digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def _send_headers(request: BaseHTTPRequestHandler, media_type: str, size: int) -> bool:
    """Returns whether the client wants the body too."""
    request.send_response(200)
    request.send_header("Content-Type", media_type)
    request.send_header("Content-Length", str(size))
    request.end_headers()
    return request.command == "GET"
