"""Finds the interface that has an address."""

from __future__ import annotations

import json
import subprocess
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Return its `name`, which is also `observed`, so that another name counts as drift."""
    address = params["address"]
    arguments = ["ip", "-json", "-6" if ":" in address else "-4", "address", "show", "to", address]
    links = json.loads(subprocess.run(arguments, capture_output=True, check=False).stdout or "[]")
    name = next((link["ifname"] for link in links if "ifname" in link), "")
    if not name and params["required"]:
        raise Failure(f"no interface has the address {address}; correct it, or set api.vip_interface")
    return {"changed": False, "name": name, "observed": {"name": name}}
