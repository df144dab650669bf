"""Chooses a machine's address: `kubeforge_address`, then `ansible_host`, then its name.

The preflight checks find the second address of a dual-stack machine that lists only one.
"""

from collections.abc import Callable
from typing import Any

from kubeforge.config import families

Report = Callable[[tuple[str, ...], str], None]
"""Records a problem at a location in the inventory."""


def choose_addresses(
    report: Report,
    name: str,
    merged: dict[str, Any],
    host_keys: tuple[str, ...],
    resolve: Callable[[str], str],
) -> tuple[str, str]:
    """Return the first and second address, and remove `kubeforge_address` from `merged`."""
    configured_address = merged.pop("kubeforge_address", None)
    target = str(configured_address or merged.get("ansible_host") or name)
    try:
        return families.parse_node_ips(target)
    except ValueError:
        pass
    if configured_address:
        text = f"{configured_address!r} is not an IP address, or one of each IP family: 192.0.2.1,2001:db8::1"
        report((*host_keys, "kubeforge_address"), text)
        return "", ""
    try:
        return resolve(target), ""
    except OSError, UnicodeError:  # The IDNA codec rejects names such as `a..b`.
        report(host_keys, f"the name {target!r} does not resolve; set the machine's ansible_host")
        return "", ""
