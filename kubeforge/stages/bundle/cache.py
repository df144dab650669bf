"""A content-addressed cache in `~/.cache/kubeforge`, shared by all clusters and checkouts.

Each entry is a directory named after the hash of its inputs. It is built under a temporary name and renamed
when complete, so interrupted and concurrent runs are safe.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from kubeforge import paths

default_root = paths.cache_root


def digest(value: Any) -> str:
    """Return the hash of plain data."""
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()


def file_digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


class Cache:
    """Entries below `root`, by kind and key."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def get_or_build(self, kind: str, key: Any, build: Callable[[Path], None]) -> Path:
        """Return the directory for `key`, calling `build` to fill it if it does not exist."""
        directory = self.root / kind / digest(key)[:32]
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
            shutil.rmtree(temp_dir, ignore_errors=True)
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
