"""Downloads manifests over HTTPS and caches them by checksum.

The host's CA and proxy settings apply. No credentials are sent, and redirects must stay on HTTPS.
"""

import hashlib
from pathlib import Path

from kubeforge import downloads, errors
from kubeforge.config import addons
from kubeforge.software.bundle import cache

LIMIT = 64 * 2**20
"""The maximum size in bytes. The CRDs of large operators are about 3 MB."""


def fetch_manifests(
    download: addons.Download, root: Path | None = None, store: cache.Cache | None = None
) -> bytes:
    """Return the URL's content.

    Raises: errors.ConfigError if the download fails or the checksum does not match.
    """
    store = store or cache.Cache(root or cache.default_root())

    def download_into(directory: Path) -> None:
        try:
            data = downloads.read(download.url, limit=LIMIT, stays_on_https=True)
        except downloads.Failed as error:
            raise errors.ConfigError([f"{download.url}: {error}"]) from error
        checksum = hashlib.sha256(data).hexdigest()
        if checksum != download.sha256:
            raise errors.ConfigError([f"{download.url}: its sha256 is {checksum}, not {download.sha256}"])
        (directory / "manifests").write_bytes(data)

    name = f"the manifests {download.url}"
    file = store.get_or_fetch("manifests", download.sha256, download_into, name=name) / "manifests"
    if store.is_air_gap:
        cache.require_checksum(file, download.sha256, name)
    return file.read_bytes()
