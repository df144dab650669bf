"""Lists the node's interface addresses, and manages the dummy interface for IPVS mode.

Source: k8s.io/kubernetes/pkg/proxy/ipvs/netlink_linux.go.
"""

from typing import Final

import msgspec

from control_plane.component_base import subprocesses

#: Holds Service addresses, because IPVS handles only local ones. Other tools rely on this name.
DUMMY_INTERFACE: Final = "kube-ipvs0"


async def addresses_by_interface(*, ipv6: bool) -> dict[str, set[str]]:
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


async def sync_addresses(desired: set[str], current: set[str] | None) -> None:
    """Changes the dummy interface's addresses from ``current`` to ``desired``. None creates the interface.

    Raises: CommandError.
    """
    if current is None:
        await _run_ip_ignoring_error("File exists", "link", "add", DUMMY_INTERFACE, "type", "dummy")
    lines = [f"address add {ip} dev {DUMMY_INTERFACE}" for ip in sorted(desired - (current or set()))]
    lines += [f"address del {ip} dev {DUMMY_INTERFACE}" for ip in sorted((current or set()) - desired)]
    if lines:
        await subprocesses.run("ip", "-batch", "-", stdin="\n".join((*lines, "")).encode())


async def remove(*, ipv6: bool) -> None:
    """Removes one family's addresses from the dummy interface, and deletes it once it has none.

    Raises: CommandError.
    """
    await subprocesses.run("ip", "-6" if ipv6 else "-4", "address", "flush", "dev", DUMMY_INTERFACE)
    if not (await addresses_by_interface(ipv6=not ipv6)).get(DUMMY_INTERFACE):
        await _run_ip_ignoring_error("Cannot find device", "link", "del", DUMMY_INTERFACE)


async def _run_ip_ignoring_error(ignored_error: str, *arguments: str) -> None:
    """Runs ``ip``, ignoring ``ignored_error``, which means that the other family's proxier was first."""
    try:
        await subprocesses.run("ip", *arguments)
    except subprocesses.CommandError as error:
        if ignored_error not in error.stderr:
            raise
