"""Finishes flannel's change from `host-gw` to VXLAN for IPv6.

flannel's route through the tunnel has a gateway within the other node's pod range. The kernel refuses it
while the direct route to that range exists, and flannel then gives up until it is restarted.
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
import re
import signal
import subprocess
import time
from pathlib import Path

from ansible_collections.kubeforge.machine.plugins.remote import undo
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

SUBNET_FILE = "/run/flannel/subnet.env"
TUNNEL = "flannel-v6.1"
RESTART_SECONDS = 60
#: flannel leaves both to the kernel's defaults.
_SELECTOR = ("proto", "boot", "metric", "1024")


def _ip(*arguments: str) -> str:
    return subprocess.run(["ip", *arguments], capture_output=True, text=True, check=False).stdout


def _devices_by_range() -> dict[str, str]:
    """Return the routes to other nodes' IPv6 pod ranges that flannel may have added."""
    settings = (undo.read_file_if_exists(SUBNET_FILE) or b"").decode(errors="replace")
    network = re.search(r"^FLANNEL_IPV6_NETWORK=(\S+)", settings, re.MULTILINE)
    prefix_length = re.search(r"^FLANNEL_IPV6_SUBNET=\S+(/\d+)", settings, re.MULTILINE)
    if not network or not prefix_length:
        return {}
    return {
        route["dst"]: route.get("dev", "")
        for cidr in network[1].split(",")
        for route in json.loads(_ip("-json", "-6", "route", "show", "root", cidr, *_SELECTOR) or "[]")
        if "gateway" in route and route["dst"].endswith(prefix_length[1])
    }


def _flannel_processes() -> list[int]:
    """Return flanneld's PIDs, but not those of a cluster that runs inside a pod."""
    own_namespace, pids = os.readlink("/proc/thread-self/ns/net"), []
    for process in map(Path, glob.glob("/proc/[0-9]*")):
        with contextlib.suppress(OSError):  # It has ended.
            is_flannel = (process / "comm").read_bytes() == b"flanneld\n"
            if is_flannel and os.readlink(process / "ns/net") == own_namespace:
                pids.append(int(process.name))
    return pids


def find_outdated() -> list[str]:
    """Return the ranges with a direct route, although the running flannel has created its tunnel."""
    ranges = sorted(cidr for cidr, device in _devices_by_range().items() if device != TUNNEL)
    return ranges if ranges and _ip("link", "show", TUNNEL) and _flannel_processes() else []


def replace(*ranges: str) -> None:
    """Delete the direct routes, and have the kubelet restart flannel, which adds those through the tunnel."""
    pids = _flannel_processes()
    for cidr in ranges:
        _ip("-6", "route", "delete", cidr, *_SELECTOR)
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    deadline = time.monotonic() + RESTART_SECONDS
    has_restarted = False
    while time.monotonic() < deadline:
        has_restarted = bool(set(_flannel_processes()) - set(pids))
        if has_restarted and _devices_by_range().keys() >= set(ranges):
            return
        time.sleep(0.5)
    # A missing route alone is no failure: a node that is still in the old mode gets one when it changes.
    if not has_restarted:
        raise Failure(
            f"flannel has not started again within {RESTART_SECONDS} s, so this node may lack routes to "
            "other nodes' pods; see why with: kubectl -n kube-flannel describe pods"
        )
