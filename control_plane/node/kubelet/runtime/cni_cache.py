"""Repairs the result cache of the runtime's CNI library after a power cut.

The library writes ``<network>-<sandbox ID>-<interface>`` without fsync. If that file is empty afterwards,
every attempt to tear down the sandbox's network fails; without the file, teardown works.

Source: github.com/containernetworking/cni libcni/api.go (cacheAdd, getCachedResult).
"""

from __future__ import annotations

import glob
import json
import logging
import os
from typing import Final

log = logging.getLogger(__name__)

DIRECTORY: Final = "/var/lib/cni/results"


def remove_damaged_cache_files(sandbox_id: str) -> bool:
    """Removes the sandbox's cache files that are not valid JSON. Returns whether there were any."""
    has_removed = False
    for path in glob.glob(os.path.join(glob.escape(DIRECTORY), f"*-{glob.escape(sandbox_id)}-*")):
        try:
            if not _is_json(path):
                os.unlink(path)
                log.warning("removed the damaged CNI cache file %s", path)
                has_removed = True
        except OSError as error:
            log.warning("cannot check the CNI cache file %s: %s", path, error)
    return has_removed


def _is_json(path: str) -> bool:
    with open(path, "rb") as stream:
        try:
            json.load(stream)
        except ValueError:
            return False
    return True
