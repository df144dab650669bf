"""Reads the result cache of the runtime's CNI library, and repairs it after a power cut.

The library writes ``<network>-<sandbox ID>-<interface>`` without fsync. If that file is empty afterwards,
every attempt to tear down the sandbox's network fails; without the file, teardown works.

Source: github.com/containernetworking/cni libcni/api.go (cacheAdd, getCachedResult).
"""

import glob
import ipaddress
import json
import logging
import os
from collections.abc import Sequence
from typing import Final

from control_plane.api import validation_names

log = logging.getLogger(__name__)

DIRECTORY: Final = "/var/lib/cni/results"
_OWN_NETWORK: Final = "kubeforge"


def has_foreign_address(sandbox_id: str, addresses: Sequence[str], pod_cidrs: Sequence[str]) -> bool:
    """Whether kube-network gave a sandbox an address that is no longer routed to this node.

    That happens when a new Node object has another pod CIDR. Other networks may not use the pod CIDR at all.
    """
    networks = [network for cidr in pod_cidrs if (network := validation_names.parse_cidr(cidr))]
    if not networks or all(
        any(ipaddress.ip_address(text) in network for network in networks) for text in addresses
    ):
        return False
    return os.path.exists(os.path.join(DIRECTORY, f"{_OWN_NETWORK}-{sandbox_id}-eth0"))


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
