"""Gives each local machine a top-level cgroup, and removes it with the machine.

By default podman puts all containers under one parent, so that together they get the CPU weight of a single
process. Next to other work they would starve and lose their leases.
"""

import contextlib
import os
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")


def cgroup_parent(container: str) -> str:
    """Return the value for podman's `--cgroup-parent`."""
    return f"/{container}"


def remove(container: str, root: Path = ROOT) -> None:
    """Remove the machine's cgroup from the unified hierarchy, or from each hierarchy of cgroup v1."""
    for cgroup_dir in (root / container, *root.glob(f"*/{container}")):
        for directory, _, _ in os.walk(cgroup_dir, topdown=False):
            # podman's monitor can outlive its container for a moment. An empty cgroup that stays is reused.
            with contextlib.suppress(OSError):
                os.rmdir(directory)
