"""Addresses of the node's interfaces, and the one that only holds addresses of Services.

Source: k8s.io/kubernetes/pkg/proxy/ipvs/netlink_linux.go.
"""

from __future__ import annotations

from typing import Final

import msgspec

from control_plane.component_base import subprocesses

#: In mode ipvs; people's tools know the name. Being local there, packets to Services reach the kernel's
#: virtual servers.
SERVICES: Final = "kube-ipvs0"


async def addresses(*, ipv6: bool) -> dict[str, set[str]]:
    """By interface, those of one family. Raises: CommandError."""
    output = await subprocesses.run("ip", "-j", "address", "show")
    return {
        str(link["ifname"]): {
            str(item["local"])
            for item in link.get("addr_info") or ()
            if item.get("local") and (":" in item["local"]) == ipv6
        }
        for link in msgspec.json.decode(output)
        if link.get("ifname")
    }


async def hold(wanted: set[str], there: set[str] | None) -> None:
    """Brings the addresses of the Services' interface from what is there to what is wanted. Raises:
    CommandError.

    Args:
        there: None where the interface is missing.
    """
    if there is None:
        await _unless("File exists", "link", "add", SERVICES, "type", "dummy")
    lines = [f"address add {ip} dev {SERVICES}" for ip in sorted(wanted - (there or set()))]
    lines += [f"address del {ip} dev {SERVICES}" for ip in sorted((there or set()) - wanted)]
    if lines:
        await subprocesses.run("ip", "-batch", "-", stdin="\n".join((*lines, "")).encode())


async def remove(*, ipv6: bool) -> None:
    """Takes one family's addresses off the Services' interface, and the interface with the last ones. Raises:
    CommandError."""
    await subprocesses.run("ip", "-6" if ipv6 else "-4", "address", "flush", "dev", SERVICES)
    if not (await addresses(ipv6=not ipv6)).get(SERVICES):
        await _unless("Cannot find device", "link", "del", SERVICES)


async def _unless(done: str, *arguments: str) -> None:
    """``done``: what is said where the other family was faster."""
    try:
        await subprocesses.run("ip", *arguments)
    except subprocesses.CommandError as error:
        if done not in error.stderr:
            raise
