"""Virtual servers, their addresses and the table beside them, in the kernel.

What is there is looked at each time, so that whatever others do to the virtual servers is mended by the next
write. All of the family are ours, but those at excluded addresses.

Source: k8s.io/kubernetes/pkg/proxy/ipvs (proxier.go, cleanup.go).
"""

from __future__ import annotations

import ipaddress
import logging
import shutil
from collections.abc import Callable, Collection
from typing import Final

from control_plane.api.meta import ObjectKey
from control_plane.component_base import nftables, subprocesses
from control_plane.component_base.nft_watch import TableWatch
from control_plane.node.kube_proxy import interfaces
from control_plane.node.kube_proxy.config import Settings
from control_plane.node.kube_proxy.ipvs import ruleset, servers
from control_plane.node.kube_proxy.ipvs.table import TABLE, base_table
from control_plane.node.kube_proxy.mode import Entries, Node

log = logging.getLogger(__name__)

#: Seconds. Thousands of Services take a busy kernel a while, which comes to its end even unattended.
_PATIENCE: Final = 600.0


class IpvsRules:
    """One address family ("ip" or "ip6"); see ``mode.Rules``."""

    def __init__(self, settings: Settings, family: str, damaged: Callable[[], None]) -> None:
        self._family = family
        self._is_ipv6 = family == "ip6"
        self._settings = settings
        self._node = Node()
        self._parts: dict[ObjectKey, ruleset.Part] = {}
        #: The table's fixed part and the rest, as they stand in the kernel; None where nobody knows.
        self._applied: tuple[str, nftables.Ruleset] | None = None
        self._watch = TableWatch(TABLE, damaged, family=family)

    def start(self) -> None:
        self._watch.start()

    def close(self) -> None:
        self._watch.stop()

    async def are_there(self) -> bool:
        return await _has_table(self._family)

    def renew(self) -> None:
        self._applied = None

    async def write(self, services: Entries, changed: Collection[ObjectKey], node: Node) -> None:
        self._compile(services, changed, node)
        interfaces_here = await interfaces.addresses(ipv6=self._is_ipv6)
        held = interfaces_here.pop(interfaces.SERVICES, None)
        # An external address may be the node's own, whose other ports are none of ours.
        addresses = set[str]().union(*(part.addresses for part in self._parts.values()))
        addresses -= set[str]().union(*interfaces_here.values())
        # First who may come in, then where they go, and then the addresses by which they come.
        await self._write_table(addresses)
        await self._write_servers()
        await interfaces.hold(addresses, held)

    def _compile(self, services: Entries, changed: Collection[ObjectKey], node: Node) -> None:
        dirty = set(changed)
        if node != self._node:
            self._node = node
            dirty |= services.keys()
        compiler = ruleset.Compiler(
            family=self._family,
            node=node,
            node_name=self._settings.node_name,
            scheduler=self._settings.virtual_servers.scheduler,
        )
        for key in dirty:
            if key in services:
                self._parts[key] = compiler.compile(services[key])
            else:
                self._parts.pop(key, None)

    async def _write_table(self, addresses: Collection[str]) -> None:
        base = base_table(
            family=self._family,
            mark=1 << self._settings.masquerade_bit,
            node=self._node,
            masquerade_all=self._settings.masquerade_all,
        )
        held = nftables.Ruleset(elements={"addresses": dict.fromkeys(addresses, "")})
        rules = nftables.merge((held, *(part.rules for part in self._parts.values())))
        before, self._applied = self._applied, None
        if before is not None and before[0] == base:
            script = nftables.transaction(f"{self._family} {TABLE}", before[1], rules)
        else:
            log.info("writing the table %s %s", self._family, TABLE)
            script = base + nftables.transaction(f"{self._family} {TABLE}", nftables.EMPTY, rules)
        if script:
            await self._watch.apply(script)
        self._applied = base, rules

    async def _write_servers(self) -> None:
        wanted: dict[servers.Frontend, servers.Wanted] = {}
        for part in self._parts.values():
            wanted.update(part.servers)
        there = await _listed(self._is_ipv6)
        excluded = self._settings.virtual_servers.excluded
        for frontend in there.keys() - wanted.keys():
            if any(ipaddress.ip_address(frontend[1]) in network for network in excluded):
                del there[frontend]
        await _restore(servers.transition(there, wanted))

    @staticmethod
    async def remove(family: str) -> None:
        """Virtual servers are somebody else's where the Services' interface is missing."""
        is_ipv6 = family == "ip6"
        if interfaces.SERVICES in await interfaces.addresses(ipv6=is_ipv6):
            if shutil.which("ipvsadm"):
                await _restore(servers.transition(await _listed(is_ipv6), {}))
            await interfaces.remove(ipv6=is_ipv6)
        if shutil.which("nft"):
            name = f"{family} {TABLE}"
            await subprocesses.run(
                "nft", "-f", "-", stdin=f"add table {name}\ndelete table {name}\n".encode()
            )


async def _has_table(family: str) -> bool:
    try:
        await subprocesses.run("nft", "list", "chain", family, TABLE, "services")
    except subprocesses.CommandError:
        return False
    return True


async def _listed(is_ipv6: bool) -> dict[servers.Frontend, servers.Listed]:
    return servers.listed(
        (await subprocesses.run("ipvsadm", "-Ln", timeout=_PATIENCE)).decode(), ipv6=is_ipv6
    )


async def _restore(lines: Collection[str]) -> None:
    """Raises: CommandError, also where ipvsadm tells of a line that failed and is content all the same."""
    if not lines:
        return
    script = "\n".join((*lines, "")).encode()
    arguments = ("sh", "-c", 'ipvsadm --restore 2>&1 || echo "exit code $?"')
    if complaint := await subprocesses.run(*arguments, stdin=script, timeout=_PATIENCE):
        raise subprocesses.CommandError(("ipvsadm", "--restore"), 0, complaint.decode(errors="replace"))
