"""Interprets the paths that users write."""

from __future__ import annotations

import os
from pathlib import Path


def expand_home(path: str | Path) -> Path:
    """Expand a leading `~` or `~user`. As in a shell, the path stays as it is if there is no such user."""
    return Path(os.path.expanduser(path))


def cache_root() -> Path:
    """Return the directory of the user's cache, which all clusters and checkouts share."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kubeforge"
