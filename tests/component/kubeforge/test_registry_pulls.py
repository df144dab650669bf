"""Images are pulled for the air gap file from registries that behave like the public ones."""

import base64
import hashlib
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import quote

import pytest

from kubeforge.config.registries import RegistrySettings
from kubeforge.images import archives, layout, registry

_LOGIN = "Basic " + base64.b64encode(b"ci:secret").decode()


class _Hub(BaseHTTPRequestHandler):
    """Wants a token, and redirects to a storage that rejects credentials, as Docker Hub does."""

    def do_GET(self):
        path, authorization = self.path.partition("?")[0], self.headers.get("Authorization")
        self.server.paths.append(self.path)
        reference, headers, body = path.rpartition("/")[2], {}, b""
        if self.headers["Host"].startswith("localhost"):
            assert not authorization
            status, headers = 302, {"Location": f"http://127.0.0.1:{self.server.server_port}{self.path}"}
        elif path == "/token":
            is_granted = authorization == _LOGIN and quote(self.server.scope, safe="") in self.path
            status, body = (200, b'{"token": "t"}') if is_granted else (401, b"")
        elif path.startswith("/storage/"):
            status, body = 400 if authorization else 200, self.server.blobs[reference]
        elif authorization != "Bearer t":
            challenge = f'Bearer realm="http://{self.headers["Host"]}/token",service="hub"'
            challenge += f',scope="{self.server.scope}"' if self.server.scope else ""
            status, headers = 401, {"WWW-Authenticate": challenge}
        elif "/blobs/" in path:
            status, headers = 307, {"Location": f"/storage/{reference}"}
        else:
            status, body = (
                200 if reference in self.server.blobs else 404,
                self.server.blobs.get(reference, b""),
            )
        self.send_response(status)
        for name, value in (headers | {"Content-Length": str(len(body))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments):
        pass


@pytest.fixture
def hub(monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with ThreadingHTTPServer(("127.0.0.1", 0), _Hub) as server:
        server.blobs, server.paths, server.scope = {}, [], ""

        def add(value, **fields):
            data = value if isinstance(value, bytes) else json.dumps(value).encode()
            digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
            server.blobs[digest] = data
            return {"mediaType": layout.MANIFEST_TYPE, "digest": digest, "size": len(data), **fields}

        variants = []
        for architecture in ("s390x", "arm64", "amd64"):
            platform = {"os": "linux", "architecture": architecture}
            manifest = {"config": add(platform), "layers": [add(b"shared"), add(architecture.encode())]}
            variants.append(add(manifest, platform=platform))
        server.digest = add({"mediaType": layout.INDEX_TYPE, "manifests": variants})["digest"]
        server.blobs["1"], server.blobs["amd64"] = (
            server.blobs[server.digest],
            server.blobs[variants[2]["digest"]],
        )
        host = f"127.0.0.1:{server.server_port}"
        server.settings = {
            "docker.io": RegistrySettings(mirrors=(f"http://{host}",), fallback=False),
            host: RegistrySettings(username="ci", password="secret"),
        }
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize("by_digest", [False, True])
def test_image_keeps_its_digest_and_has_only_the_wanted_architectures(hub, tmp_path, by_digest):
    name = "docker.io/team/app" + (f"@{hub.digest}" if by_digest else ":1")
    registry.pull(name, ["amd64", "arm64"], hub.settings, tmp_path / "app.tar")
    with archives.open_archive(tmp_path / "app.tar") as archive:
        (image,) = archive.images
    assert (image.name, image.descriptor["digest"], set(image.variants)) == (
        name,
        hub.digest,
        {"amd64", "arm64"},
    )
    assert hub.paths[0].endswith("?ns=docker.io")
    assert [path for path in hub.paths if path.startswith("/token")] == [
        "/token?service=hub&scope=repository%3Ateam%2Fapp%3Apull"
    ]


@pytest.mark.parametrize(
    ("tag", "architecture", "reason"),
    [
        ("2", "amd64", "responds with 404"),
        ("1", "riscv64", "no variant for riscv64"),
        ("amd64", "arm64", "is for amd64, and has no variant for arm64"),
    ],
)
def test_unavailable_image_is_named(hub, tmp_path, tag, architecture, reason):
    with pytest.raises(registry.PullError, match=f"cannot pull docker.io/team/app:{tag}: http.*{reason}"):
        registry.pull(f"docker.io/team/app:{tag}", [architecture], hub.settings, tmp_path / "app.tar")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "mirror", ["http://127.0.0.1:{}/v2/cache", "http://localhost:{}"], ids=["Harbor", "alias"]
)
def test_token_is_requested_for_what_the_challenge_names(hub, tmp_path, monkeypatch, mirror):
    monkeypatch.setenv("no_proxy", "127.0.0.1,localhost")
    hub.scope = "repository:cache/team/app:pull"
    hub.settings["docker.io"] = RegistrySettings(mirrors=(mirror.format(hub.server_port),), fallback=False)
    hub.settings[f"localhost:{hub.server_port}"] = RegistrySettings(username="other", password="host")
    hub.settings[f"127.0.0.1:{hub.server_port}"] = RegistrySettings(
        username="ci", password="secret", insecure=True
    )
    registry.pull("docker.io/team/app:1", ["amd64"], hub.settings, tmp_path / "app.tar")
    assert sum(path.startswith("/token") for path in hub.paths) == 1


def test_plain_mirror_cannot_have_another_registrys_password_sent_without_tls(hub, tmp_path, monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1,localhost")
    hub.settings["docker.io"] = RegistrySettings(
        mirrors=(f"http://localhost:{hub.server_port}",), fallback=False
    )
    with pytest.raises(registry.PullError, match="401"):
        registry.pull("docker.io/team/app:1", ["amd64"], hub.settings, tmp_path / "app.tar")


@pytest.mark.parametrize(
    "manifest",
    [
        b"[" * 200_000,
        b"null",
        b'{"manifests": [[]]}',
        b'{"config": {"digest": "sha256:' + b"0" * 64 + b'", "size": Infinity}, "layers": []}',
    ],
    ids=["deep", "null", "list", "size"],
)
def test_malformed_manifest_is_an_error_with_the_images_name(hub, tmp_path, manifest):
    hub.blobs["odd"] = manifest
    with pytest.raises(registry.PullError, match=r"cannot pull docker\.io/team/app:odd"):
        registry.pull("docker.io/team/app:odd", ["amd64"], hub.settings, tmp_path / "app.tar")


def test_wrong_credentials_are_reported(hub, tmp_path):
    settings = {"docker.io": hub.settings["docker.io"]}
    with pytest.raises(registry.PullError, match="401"):
        registry.pull("docker.io/team/app:1", ["amd64"], settings, tmp_path / "app.tar")


@pytest.mark.parametrize("content", [b"shared", b"s390x"], ids=["layer", "index"])
def test_content_that_differs_from_its_digest_is_refused(hub, tmp_path, content):
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}" if content == b"shared" else hub.digest
    hub.blobs[digest] += b" "
    with pytest.raises(registry.PullError, match=r"damaged|wrong checksum"):
        registry.pull(f"docker.io/team/app@{hub.digest}", ["amd64"], hub.settings, tmp_path / "app.tar")
