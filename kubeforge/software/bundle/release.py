"""Names this release by its version and a checksum of everything installed on machines.

The checksum distinguishes builds of one version. Changes that affect only the admin host do not alter it.
"""

import functools
import hashlib

from kubeforge import resources
from kubeforge.software.bundle import wheel

_HASHED_PATHS = ("playbooks", "roles", "templates/addons", "templates/service.j2")
_CHECKSUM_LENGTH = 8


@functools.cache
def release_name() -> str:
    """Return the release's name.

    Raises: errors.BundleError when the installation lacks something.
    """
    version = wheel.read_node_package().version
    hasher = hashlib.sha256(version.encode())
    for hashed_path in _HASHED_PATHS:
        root = resources.path(hashed_path)
        for path in sorted(root.rglob("*")) or [root]:
            parts = path.relative_to(root).parts
            if path.is_file() and not {"molecule", "__pycache__"} & set(parts):
                hasher.update(f"{'/'.join((hashed_path, *parts))}\0".encode() + path.read_bytes())
    return f"{version.partition('+')[0]}+{hasher.hexdigest()[:_CHECKSUM_LENGTH]}"
