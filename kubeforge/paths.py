"""Finds the user's directories, and interprets the paths that users write."""

import atexit
import functools
import os
import pwd
import shutil
import tempfile
from pathlib import Path


def expand_home(path: str | Path) -> Path:
    """Expand a leading `~` or `~user`. As in a shell, the path stays as it is if there is no such user."""
    return Path(os.path.expanduser(path))


def home() -> str:
    """Return the user's home directory, also under cloud-init and systemd, which set no HOME."""
    if directory := os.environ.get("HOME"):
        return directory
    try:
        return pwd.getpwuid(os.getuid()).pw_dir
    except KeyError:  # A container may run with a user ID that has no account.
        return _temporary_home()


@functools.cache
def _temporary_home() -> str:
    directory = tempfile.mkdtemp(prefix="kubeforge-home-")
    atexit.register(remove_cache, directory)
    return directory


def remove_cache(directory: str | Path) -> None:
    """Delete as much as possible of a directory that can be created again."""
    shutil.rmtree(directory, ignore_errors=True)  # noqa: TID251


def cache_root() -> Path:
    """Return the directory of the user's cache, which all clusters and checkouts share."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path(home(), ".cache")) / "kubeforge"
