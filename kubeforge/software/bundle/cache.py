"""A content-addressed cache in `~/.cache/kubeforge`, shared by all clusters and checkouts.

Each entry is a directory named after the hash of its inputs. It is built under a temporary name and renamed
when complete, so interrupted and concurrent runs are safe.
"""

import hashlib
import json
import os
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from kubeforge import errors, paths

default_root = paths.cache_root


def digest(value: Any) -> str:
    """Return the hash of plain data."""
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()


def file_digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def require_checksum(path: Path, expected: str, name: str) -> None:
    """Verify a pinned SHA-256 or SHA-512, which an air gap file's own checksums cannot replace.

    Raises: errors.BundleError.
    """
    actual = ""
    if path.is_file():
        with path.open("rb") as file:
            actual = hashlib.file_digest(file, "sha256" if len(expected) == 64 else "sha512").hexdigest()
    if actual != expected:
        raise errors.BundleError(
            f"in the air gap file, {name} does not have its pinned checksum {expected}",
            hint="the file was altered; save it again with: kubeforge air-gap save FILE",
        )


def entry_name(kind: str, key: Any) -> str:
    """Return an entry's path below the cache's root."""
    return f"{kind}/{digest(key)[:32]}"


class Cache:
    """Entries below `root`, by kind and key. `air_gap` has the caches that set the two flags."""

    is_air_gap = False
    """Whether the entries come from an air gap file, so that nothing may use the network."""
    keeps_charts = False
    """Whether remote charts are entries too, instead of being downloaded by each Helm command."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def get_or_fetch(self, kind: str, key: Any, fetch: Callable[[Path], None], *, name: str) -> Path:
        """Like `get_or_build`, for an entry that needs the network. `name` describes it to users."""
        return self.get_or_build(kind, key, fetch)

    def get_or_build(self, kind: str, key: Any, build: Callable[[Path], None]) -> Path:
        """Return the directory for `key`, calling `build` to fill it if it does not exist."""
        directory = self.root / entry_name(kind, key)
        if directory.is_dir():
            return directory
        directory.parent.mkdir(parents=True, exist_ok=True)
        temp_dir = Path(tempfile.mkdtemp(dir=directory.parent, prefix=".making-"))
        try:
            build(temp_dir)
            temp_dir.chmod(0o755)
            try:
                temp_dir.rename(directory)
            except OSError:
                if not directory.is_dir():
                    raise
        finally:
            paths.remove_cache(temp_dir)
        return directory


def link_or_copy(source: Path, target: Path) -> None:
    """Put a cached file at `target`: a hard link where the file system allows, else a copy."""
    if target.exists():
        if target.stat().st_ino == source.stat().st_ino:
            return
        target.unlink()
    target.parent.mkdir(parents=True, exist_ok=True)
    try:
        os.link(source, target)
    except OSError:
        shutil.copy2(source, target)
