"""Downloads manifests over HTTPS and caches them by checksum.

The host's CA and proxy settings apply. No credentials are sent, and redirects must stay on HTTPS.
"""

import hashlib
import http.client
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from control_plane.lib.tls import trust as tls_trust
from kubeforge import errors
from kubeforge.config import addons
from kubeforge.software.bundle import cache

LIMIT = 64 * 2**20
"""The maximum size in bytes. The CRDs of large operators are about 3 MB."""
_TIMEOUT_SECONDS = 60.0


class _HttpsOnlyRedirectHandler(urllib.request.HTTPRedirectHandler):
    """Follows only HTTPS redirects, up to the base class's limit of ten."""

    def redirect_request(self, req: Any, fp: Any, code: int, msg: str, headers: Any, newurl: str) -> Any:
        if not newurl.startswith("https://"):
            fp.close()
            raise urllib.error.URLError(f"it redirects to {newurl}, which is not https")
        return super().redirect_request(req, fp, code, msg, headers, newurl)


def fetch_manifests(
    download: addons.Download, root: Path | None = None, store: cache.Cache | None = None
) -> bytes:
    """Return the URL's content.

    Raises: errors.ConfigError if the download fails or the checksum does not match.
    """
    store = store or cache.Cache(root or cache.default_root())

    def download_into(directory: Path) -> None:
        data = _ask(download.url)
        checksum = hashlib.sha256(data).hexdigest()
        if checksum != download.sha256:
            raise errors.ConfigError([f"{download.url}: its sha256 is {checksum}, not {download.sha256}"])
        (directory / "manifests").write_bytes(data)

    name = f"the manifests {download.url}"
    file = store.get_or_fetch("manifests", download.sha256, download_into, name=name) / "manifests"
    if store.is_air_gap:
        cache.require_checksum(file, download.sha256, name)
    return file.read_bytes()


def _ask(url: str) -> bytes:
    opener = urllib.request.build_opener(
        _HttpsOnlyRedirectHandler, urllib.request.HTTPSHandler(context=tls_trust.client_context())
    )
    request = urllib.request.Request(url, headers={"User-Agent": "kubeforge"})
    try:
        with opener.open(request, timeout=_TIMEOUT_SECONDS) as response:
            data: bytes = response.read(LIMIT + 1)
    except urllib.error.HTTPError as error:
        error.close()
        raise errors.ConfigError([f"{url}: the server responds with {error.code} {error.reason}"]) from error
    except (OSError, http.client.HTTPException) as error:
        raise errors.ConfigError([f"{url}: {getattr(error, 'reason', None) or error}"]) from error
    if len(data) > LIMIT:
        raise errors.ConfigError([f"{url}: larger than {LIMIT // 2**20} MiB"])
    return data
