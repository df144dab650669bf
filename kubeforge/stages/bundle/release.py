"""The name of this release: its version and a checksum of all that machines get of it.

Two builds of one version are told apart by it; what changed on the operator's side alone makes no other
release.
"""

from __future__ import annotations

import functools
import hashlib

from kubeforge import resources
from kubeforge.stages.bundle import wheel

_PARTS = ("playbooks", "roles", "templates/addons", "templates/service.j2")
_LENGTH = 8


@functools.cache
def name() -> str:
    """Raises: errors.BundleError when the installation lacks something."""
    version = wheel.inspect().version
    found = hashlib.sha256(version.encode())
    for part in _PARTS:
        root = resources.path(part)
        for path in sorted(root.rglob("*")) or [root]:
            parts = path.relative_to(root).parts
            if path.is_file() and not {"molecule", "__pycache__"} & set(parts):
                found.update(f"{'/'.join((part, *parts))}\0".encode() + path.read_bytes())
    return f"{version.partition('+')[0]}+{found.hexdigest()[:_LENGTH]}"
