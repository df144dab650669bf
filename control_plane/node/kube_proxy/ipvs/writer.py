"""Writes the IPVS virtual servers, their addresses and the companion nftables table.

Every write lists the virtual servers first, and so reverts external changes. kube-proxy owns all virtual
servers of the IP family outside excludeCIDRs.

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

#: Seconds. Thousands of Services take long on a busy kernel, and a timeout would not stop the work.
_PATIENCE: Final = 600.0


class IpvsRules:
    """The IPVS implementation of ``mode.Rules`` for one IP family."""

    def __init__(self, settings: Settings, family: str, damaged: Callable[[], None]) -> None:
        self._family = family
        self._is_ipv6 = family == "ip6"
        self._settings = settings
        self._node = Node()
        self._parts: dict[ObjectKey, ruleset.Part] = {}
        #: The table's static and dynamic parts as last written, or None if unknown.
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
        # An external IP may be the node's own address, whose other ports must keep working.
        addresses = set[str]().union(*(part.addresses for part in self._parts.values()))
        addresses -= set[str]().union(*interfaces_here.values())
        # Write the filters first, then the virtual servers, and last the addresses that attract traffic.
        await self._write_table(addresses)
        await self._write_servers()
        await interfaces.sync_addresses(addresses, held)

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
        wanted: dict[servers.Frontend, servers.DesiredServer] = {}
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
        """Removes IPVS mode's state. Without the dummy interface, any virtual servers belong to other
        programs.
        """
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


async def _listed(is_ipv6: bool) -> dict[servers.Frontend, servers.InstalledServer]:
    return servers.parse_servers(
        (await subprocesses.run("ipvsadm", "-Ln", timeout=_PATIENCE)).decode(), ipv6=is_ipv6
    )


async def _restore(lines: Collection[str]) -> None:
    """Runs ``ipvsadm --restore``.

    Raises: CommandError, also if ipvsadm reports a failed line but exits with 0.
    """
    if not lines:
        return
    script = "\n".join((*lines, "")).encode()
    arguments = ("sh", "-c", 'ipvsadm --restore 2>&1 || echo "exit code $?"')
    if complaint := await subprocesses.run(*arguments, stdin=script, timeout=_PATIENCE):
        raise subprocesses.CommandError(("ipvsadm", "--restore"), 0, complaint.decode(errors="replace"))
