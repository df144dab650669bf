"""A content-addressed cache, `~/.cache/kubeforge`: a folder for each hash of everything its content depends
on.

An entry is made in a temporary folder and renamed when complete, so that an interrupted run leaves nothing
half-made and two runs at once do no harm. All clusters and clones share it.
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


def default_root() -> Path:
    base = os.environ.get("XDG_CACHE_HOME") or str(Path.home() / ".cache")
    return Path(base) / "kubeforge"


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

    def entry(self, kind: str, key: Any, build: Callable[[Path], None]) -> Path:
        """Return the folder for `key`, having `build` fill it when it is not there yet."""
        place = self.root / kind / digest(key)[:32]
        if place.is_dir():
            return place
        place.parent.mkdir(parents=True, exist_ok=True)
        temporary = Path(tempfile.mkdtemp(dir=place.parent, prefix=".making-"))
        try:
            build(temporary)
            temporary.chmod(0o755)
            try:
                temporary.rename(place)
            except OSError:
                if not place.is_dir():
                    raise
        finally:
            shutil.rmtree(temporary, ignore_errors=True)
        return place


def place_file(source: Path, target: Path) -> None:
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
