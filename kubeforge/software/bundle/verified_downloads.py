"""Downloads a file into the cache. Only its checksum is trusted, so a mirror may use plain HTTP."""

import hashlib
from collections.abc import Callable, Sequence
from pathlib import Path

from kubeforge import downloads, errors
from kubeforge.software.bundle import cache

type Progress = Callable[[str], None]
LIMIT = 2**30
"""Bytes. The largest file, Kubernetes' server archive, has about 400 MB."""


def fetch_verified(
    locations: Sequence[str],
    checksum: str,
    store: cache.Cache,
    progress: Progress,
    *,
    name: str,
    hint: str,
    checksum_hint: str = "try again, or replace the mirror's copy",
    timeout: float = downloads.TIMEOUT,
) -> Path:
    """Return the file from the first URL or path that has it. `checksum` is a SHA-256 or SHA-512.

    Raises: errors.BundleError.
    """

    def download(directory: Path) -> None:
        failures = []
        for location in locations:
            try:
                with (directory / "file").open("w+b") as file:
                    downloads.save(
                        location,
                        file,
                        limit=LIMIT,
                        timeout=timeout,
                        progress=lambda text: progress(f"{name}: {text}"),
                    )
                    file.seek(0)
                    actual = hashlib.file_digest(
                        file, "sha256" if len(checksum) == 64 else "sha512"
                    ).hexdigest()
            except (downloads.Failed, OSError) as error:
                failures.append(f"{location}: {error}")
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
