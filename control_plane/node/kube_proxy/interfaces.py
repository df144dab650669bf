"""Lists the node's interface addresses, and manages the dummy interface for IPVS mode.

Source: k8s.io/kubernetes/pkg/proxy/ipvs/netlink_linux.go.
"""

from __future__ import annotations

from typing import Final

import msgspec

from control_plane.component_base import subprocesses

#: Holds Service addresses, because IPVS handles only local ones. Other tools rely on this name.
SERVICES: Final = "kube-ipvs0"


async def addresses(*, ipv6: bool) -> dict[str, set[str]]:
    """Returns one IP family's addresses by interface.

    Raises: CommandError.
    """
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


async def sync_addresses(wanted: set[str], there: set[str] | None) -> None:
    """Changes the dummy interface's addresses from ``there`` to ``wanted``. None creates the interface.

    Raises: CommandError.
    """
    if there is None:
        await _run_ip_ignoring("File exists", "link", "add", SERVICES, "type", "dummy")
    lines = [f"address add {ip} dev {SERVICES}" for ip in sorted(wanted - (there or set()))]
    lines += [f"address del {ip} dev {SERVICES}" for ip in sorted((there or set()) - wanted)]
    if lines:
        await subprocesses.run("ip", "-batch", "-", stdin="\n".join((*lines, "")).encode())


async def remove(*, ipv6: bool) -> None:
    """Removes one family's addresses from the dummy interface, and deletes it once it has none.

    Raises: CommandError.
    """
    await subprocesses.run("ip", "-6" if ipv6 else "-4", "address", "flush", "dev", SERVICES)
    if not (await addresses(ipv6=not ipv6)).get(SERVICES):
        await _run_ip_ignoring("Cannot find device", "link", "del", SERVICES)


async def _run_ip_ignoring(done: str, *arguments: str) -> None:
    """Runs ``ip``, ignoring the error ``done``, which means that the other family's proxier was first."""
    try:
        await subprocesses.run("ip", *arguments)
    except subprocesses.CommandError as error:
        if done not in error.stderr:
            raise
