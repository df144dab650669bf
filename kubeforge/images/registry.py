"""Pulls images from registries into an archive, with the mirrors, credentials and CAs that nodes would use.

Source: opencontainers/distribution-spec, "Pulling manifests"; distribution's "Token Authentication".
"""

import base64
import hashlib
import http.client
import json
import re
import ssl
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, cast

from control_plane.lib.tls import trust as tls_trust
from kubeforge import downloads, errors
from kubeforge.config import registries
from kubeforge.images import archives, layout, save

_MANIFEST_TYPES = (
    layout.INDEX_TYPE,
    layout.MANIFEST_TYPE,
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)
_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
_MAX_DOCUMENT_BYTES = 8 << 20
_TIMEOUT_SECONDS = 60.0
_MAX_CHALLENGES = 5
_ERRORS = (OSError, http.client.HTTPException, *layout.MALFORMED)


class PullError(errors.BundleError):
    """No registry provides an image."""


class _Repository:
    """A repository on one host, which is an entry of `registries.containerd_registries`."""

    def __init__(
        self,
        host: Mapping[str, Any],
        origin: str,
        path: str,
        settings: Mapping[str, registries.RegistrySettings],
    ) -> None:
        self.url = str(host["url"])
        self._base = f"{self.url}{'' if host['override_path'] else '/v2'}/{path}"
        address = urllib.parse.urlsplit(self.url).netloc
        is_origin = address in (origin, registries.api_host(origin))
        self._query = "" if is_origin else f"?ns={origin}"
        self._schemes = ("https://", "http://") if self.url.startswith("http://") else ("https://",)
        self._scope = f"repository:{path}:pull"
        # Without verified TLS, anybody on the way could redirect to another registry, and pose as it.
        is_verified = self.url.startswith("https://") and not host["skip_verify"]
        insecure = {address, *(name for name, registry in settings.items() if registry.insecure)}
        self._logins = {
            login["host"]: "Basic "
            + base64.b64encode("{username}:{password}".format(**login).encode()).decode()
            for login in registries.registry_credentials(settings)
            if is_verified or login["host"] in insecure
        }
        self._authorizations: dict[str, str] = {}
        context = tls_trust.client_context()
        if host["ca"]:
            context.load_verify_locations(cadata=settings[host["ca"]].ca)
        if host["skip_verify"]:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        self._opener = urllib.request.build_opener(urllib.request.HTTPSHandler(context=context))

    def manifest(self, reference: str) -> bytes:
        with self._get(f"manifests/{reference}") as response:
            data = _read_document(response)
        if ":" in reference and _digest(data) != reference:
            raise ValueError(f"the manifest {reference} has the wrong checksum")
        return data

    def blob(self, digest: str, size: int) -> Iterator[bytes]:
        """Yield at most one byte more than `size`, which is enough to notice a wrong blob."""
        with self._get(f"blobs/{digest}") as response:
            remaining = size + 1
            while chunk := response.read(min(remaining, archives.CHUNK)):
                remaining -= len(chunk)
                yield chunk

    def _get(self, path: str) -> http.client.HTTPResponse:
        """A name may redirect to another registry, which then gets only its own credentials."""
        url, renewed = f"{self._base}/{path}{self._query}", set[str]()
        for _ in range(_MAX_CHALLENGES):
            host = urllib.parse.urlsplit(url).netloc
            try:
                return self._open(url, self._authorizations.get(host, ""))
            except urllib.error.HTTPError as error:
                if error.code != http.HTTPStatus.UNAUTHORIZED or error.url in renewed:
                    raise
                if not error.url.startswith(self._schemes):
                    raise ValueError("it redirects to a registry that does not use HTTPS") from error
                is_redirected, url = error.url != url, error.url
                host = urllib.parse.urlsplit(url).netloc
                if not (is_redirected and host in self._authorizations):  # A redirect drops the header.
                    renewed.add(url)
                    challenges = error.headers.get_all("WWW-Authenticate") or []
                    self._authorizations[host] = self._log_in(challenges, self._logins.get(host, ""))
        raise ValueError("it keeps asking for credentials")

    def _log_in(self, challenges: Sequence[str], basic: str) -> str:
        if not (bearer := next((item for item in challenges if item.lower().startswith("bearer ")), "")):
            return basic
        fields = {name.lower(): value for name, value in re.findall(r'(\w+)="([^"]*)"', bearer)}
        if not (realm := fields.get("realm", "")).startswith(self._schemes):
            raise ValueError(f"its token service {realm!r} does not use HTTPS")
        # A proxy cache has the repository under another name.
        scopes = fields.get("scope", "").split() or [self._scope]
        query = urllib.parse.urlencode({"service": fields.get("service", ""), "scope": scopes}, doseq=True)
        with self._open(f"{realm}{'&' if '?' in realm else '?'}{query}", basic) as response:
            document = json.loads(_read_document(response))
        return f"Bearer {document.get('token') or document['access_token']}"

    def _open(self, url: str, authorization: str) -> http.client.HTTPResponse:
        headers = {"User-Agent": "kubeforge", "Accept": ", ".join([*_MANIFEST_TYPES, "*/*"])}
        request = urllib.request.Request(url, headers=headers)
        if authorization:  # Registries redirect to object storage, which must not get the credentials.
            request.add_unredirected_header("Authorization", authorization)
        response = downloads.with_retries(lambda: self._opener.open(request, timeout=_TIMEOUT_SECONDS))
        return cast(http.client.HTTPResponse, response)


def _read_document(response: http.client.HTTPResponse) -> bytes:
    data = response.read(_MAX_DOCUMENT_BYTES + 1)
    if len(data) > _MAX_DOCUMENT_BYTES:
        raise ValueError("its response is too large")
    return data


def _digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def _checked_digest(descriptor: layout.Descriptor) -> str:
    """Return a descriptor's digest, which becomes part of a URL and of a file name."""
    if not _DIGEST.fullmatch(descriptor["digest"]):
        raise ValueError(f"the digest {descriptor['digest']!r} is not a SHA-256")
    return str(descriptor["digest"])


def pull(
    name: str,
    architectures: Sequence[str],
    settings: Mapping[str, registries.RegistrySettings],
    target: Path,
) -> None:
    """Write an archive of one image. `name` is fully qualified, and `architectures` are amd64 or arm64.

    Raises: PullError; OSError if `target` cannot be created.
    """
    origin, _, rest = name.partition("/")
    path, _, reference = rest.partition("@") if "@" in rest else rest.rpartition(":")
    failures = []
    for host in registries.pull_hosts(origin, settings):
        url = host["url"]
        with target.open("wb") as file:
            try:
                writer = save.Writer(file)
                image = _download(
                    _Repository(host, origin, path, settings), name, reference, architectures, writer
                )
                writer.finish_archive([image])
                return
            except urllib.error.HTTPError as error:
                failures.append(f"{url}: the server responds with {error.code} {error.reason}")
            except (*_ERRORS, errors.BundleError) as error:
                reason = f"its response lacks {error}" if isinstance(error, KeyError) else error
                failures.append(f"{url}: {getattr(error, 'reason', None) or reason}")
    target.unlink()
    raise PullError(f"cannot pull {name}: {'; '.join(failures)}")


def _download(
    repository: _Repository, name: str, reference: str, architectures: Sequence[str], writer: save.Writer
) -> layout.Descriptor:
    root = repository.manifest(reference)
    documents, sizes = {_digest(root): root}, dict[str, int]()
    index = json.loads(root)
    for architecture in architectures:
        manifest = index
        if "manifests" in index:
            child = save.choose_variant(index, architecture)
            if child is None:
                raise ValueError(f"the image has no variant for {architecture}")
            documents[child["digest"]] = repository.manifest(_checked_digest(child))
            manifest = json.loads(documents[child["digest"]])
        sizes |= {
            _checked_digest(blob): int(blob["size"]) for blob in (manifest["config"], *manifest["layers"])
        }
        config = manifest["config"]["digest"]
        if config not in documents:
            documents[config] = b"".join(repository.blob(config, min(sizes[config], _MAX_DOCUMENT_BYTES)))
        if (actual := json.loads(documents[config])["architecture"]) != architecture:
            raise ValueError(f"the image is for {actual}, and has no variant for {architecture}")

    def fetch(digest: str) -> Iterator[bytes]:
        return iter([documents[digest]]) if digest in documents else repository.blob(digest, sizes[digest])

    sources = [
        save.ImageSource(name=name, digest=_digest(root), architecture=architecture, machine="")
        for architecture in architectures
    ]
    return [writer.download_image(source, fetch) for source in sources][0]  # noqa: RUF015 - all are needed
