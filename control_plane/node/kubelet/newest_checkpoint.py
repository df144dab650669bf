"""Chooses between this kubelet's checkpoint and that of upstream's, which may have run more recently."""

import os


def choose(own_path: str, upstream_path: str) -> str:
    """Returns the path of the file that was written last, or ``own_path`` if neither exists."""
    return max(own_path, upstream_path, key=_mtime_ns)


def _mtime_ns(path: str) -> int:
    try:
        return os.stat(path).st_mtime_ns
    except FileNotFoundError:
        return 0
