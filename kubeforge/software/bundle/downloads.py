"""Downloads a file into the cache. Only its checksum is trusted, so a mirror may use plain HTTP."""

import hashlib
import http.client
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import BinaryIO, cast

from control_plane.lib.tls import trust as tls_trust
from kubeforge import errors
from kubeforge.software.bundle import cache

type Progress = Callable[[str], None]
LIMIT = 2**30
"""Bytes. The largest file, Kubernetes' server archive, has about 400 MB."""
_CHUNK_BYTES = 2**22


def open_location(location: str, timeout: float) -> BinaryIO:
    """Raises: OSError, ValueError, http.client.HTTPException."""
    if "://" not in location:
        return Path(location).open("rb")
    opener = urllib.request.build_opener(urllib.request.HTTPSHandler(context=tls_trust.client_context()))
    request = urllib.request.Request(location, headers={"User-Agent": "kubeforge"})
    return cast(BinaryIO, opener.open(request, timeout=timeout))


def fetch_verified(
    locations: Sequence[str],
    checksum: str,
    store: cache.Cache,
    progress: Progress,
    *,
    name: str,
    hint: str,
    checksum_hint: str = "try again, or replace the mirror's copy",
    timeout: float = 60.0,
) -> Path:
    """Return the file from the first URL or path that has it. `checksum` is a SHA-256 or SHA-512.

    Raises: errors.BundleError.
    """

    def download(directory: Path) -> None:
        failures = []
        for location in locations:
            try:
                with open_location(location, timeout) as source, (directory / "file").open("wb") as target:
                    actual = _copy_with_checksum(
                        source, target, checksum, lambda text: progress(f"{name}: {text}")
                    )
            except (OSError, ValueError, http.client.HTTPException) as error:
                if isinstance(error, urllib.error.HTTPError):
                    error.close()
                failures.append(f"{location}: {getattr(error, 'strerror', None) or error}")
                continue
            if actual != checksum:
                raise errors.BundleError(
                    f"{location} has the checksum {actual}, but {checksum} is expected",
                    hint=f"no machine was changed; {checksum_hint}",
                )
            return
        raise errors.BundleError("\n".join([f"cannot download {name}:", *failures]), hint=hint)

    file = store.get_or_fetch("downloads", checksum, download, name=name) / "file"
    if store.is_air_gap:
        cache.require_checksum(file, checksum, name)
    return file


def _copy_with_checksum(
    source: BinaryIO, target: BinaryIO, expected_checksum: str, progress: Progress
) -> str:
    """Copy the file, and return its checksum of the same kind as `expected_checksum`."""
    digest = hashlib.sha256() if len(expected_checksum) == 64 else hashlib.sha512()
    while chunk := source.read(_CHUNK_BYTES):
        digest.update(chunk)
        target.write(chunk)
        if target.tell() > LIMIT:
            raise ValueError(f"it is larger than {LIMIT // 2**20} MiB")
        progress(f"{target.tell() // 2**20} MiB downloaded")
    if missing_bytes := getattr(source, "length", 0):
        raise ValueError(f"the connection closed with {missing_bytes} bytes left")
    return digest.hexdigest()
