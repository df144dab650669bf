"""Downloads a release file into the cache on the admin host, and verifies its checksum.

The checksum is the only thing that is trusted, so a mirror may use plain HTTP.
"""

import re
from collections.abc import Callable
from pathlib import Path

from kubeforge import downloads, errors
from kubeforge.config import software
from kubeforge.paths import expand_home
from kubeforge.software.bundle import cache, verified_downloads

type Progress = Callable[[str], None]


def candidate_locations(release: software.Release, mirror: str, home: Path) -> tuple[str, ...]:
    """Return where to look. A mirror has the file under its original host and path, or at the top."""
    if not mirror:
        return (release.url,)
    base_location = mirror.rstrip("/") if "://" in mirror else str(home / expand_home(mirror))
    return (
        f"{base_location}/{release.url.partition('://')[2]}",
        f"{base_location}/{release.url.rpartition('/')[2]}",
    )


def fetch_release(
    release: software.Release,
    settings: software.SoftwareSettings,
    home: Path,
    store: cache.Cache,
    progress: Progress,
    timeout: float = downloads.TIMEOUT,
) -> Path:
    """Return the verified file. A relative mirror directory is relative to `home`.

    Raises: errors.BundleError if the file is unavailable, or its checksum is unknown or wrong.
    """
    expected_checksum = software.expected_checksum(settings, release)
    if not expected_checksum:
        raise errors.BundleError(
            f"KubeForge has no checksum for {release.url}",
            hint="add the published checksum to the inventory: "
            f"software.checksums: {{{release.checksum_key}: ...}}",
        )

    return verified_downloads.fetch_verified(
        candidate_locations(release, settings.mirror, home),
        expected_checksum,
        store,
        progress,
        name=f"{release.program} {release.version} for {release.arch}",
        hint=_download_hint(release),
        checksum_hint=f"replace the file with {release.url}, or, if it is your own build, set "
        f"software.checksums: {{{release.checksum_key}: ...}}",
        timeout=timeout,
    )


def published_checksum(
    release: software.Release, store: cache.Cache, timeout: float = downloads.TIMEOUT
) -> str:
    """Return the SHA-256 that the publisher serves next to a file. It is as trustworthy as that server.

    Raises: errors.BundleError.
    """
    url = f"{release.url}.sha256"

    def download(directory: Path) -> None:
        try:
            if not (match := re.match(rb"[0-9a-f]{64}\b", downloads.read(url, limit=2**20, timeout=timeout))):
                raise downloads.Failed("it is not a checksum")
        except downloads.Failed as error:
            raise errors.BundleError(
                f"cannot download {url}: {error}", hint=_download_hint(release)
            ) from error
        (directory / "sha256").write_bytes(match[0])

    name = f"{release.program} {release.version} for {release.arch}"
    return (store.get_or_fetch("checksums", url, download, name=name) / "sha256").read_text()


def _download_hint(release: software.Release) -> str:
    hint = (
        f"set https_proxy if this computer needs one, or put {release.url} into a directory or on a server, "
        "and name that in software.mirror"
    )
    if release.program in software.Versions.__struct_fields__:
        hint += ". A new cluster needs no downloads if you set software.source: distribution"
    return hint
