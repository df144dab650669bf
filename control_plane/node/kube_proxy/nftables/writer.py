"""Writes changes to the nftables table in a single transaction.

After a failure or an external change, the whole table is rewritten atomically, so rules are never missing.

Source: k8s.io/kubernetes/pkg/proxy/nftables/proxier.go.
"""

from __future__ import annotations

import logging
import shutil
from collections.abc import Callable, Collection
from typing import Any

import msgspec

from control_plane.api.meta import ObjectKey
from control_plane.component_base import subprocesses
from control_plane.component_base.nft_watch import TableWatch
from control_plane.node.kube_proxy.config import Settings
from control_plane.node.kube_proxy.mode import Entries, Node
from control_plane.node.kube_proxy.nftables import ruleset, table

log = logging.getLogger(__name__)

#: Pseudo-Service keys for the node's rules and for an earlier process's leftovers.
_NODE = ObjectKey("", "")
_LEFT = ObjectKey("", "left")


class NftablesRules:
    """The nftables implementation of ``mode.Rules`` for one IP family."""

    def __init__(self, settings: Settings, family: str, damaged: Callable[[], None]) -> None:
        self._family = family
        self._masquerade_all = settings.masquerade_all
        self._mark = 1 << settings.masquerade_bit
        self._node = Node()
        self._wanted: dict[ObjectKey, ruleset.Ruleset] = {}
        self._applied: dict[ObjectKey, ruleset.Ruleset] | None = None
        #: Whether a full sync may keep the existing affinity sets.
        self._keep = True
        self._watch = TableWatch(table.TABLE, damaged, family=family)

    def start(self) -> None:
        self._watch.start()

    def close(self) -> None:
        self._watch.stop()

    async def are_there(self) -> bool:
        try:
            await subprocesses.run("nft", "list", "chain", self._family, table.TABLE, "nat-prerouting")
        except subprocesses.CommandError:
            return False
        return True

    def renew(self) -> None:
        self._applied = None

    async def write(self, services: Entries, changed: Collection[ObjectKey], node: Node) -> None:
        dirty = self._compile(services, changed, node)
        applied, script = self._applied, ""
        try:
            if applied is None:
                there = await self._installed_table() if self._keep else None
                script = table.base_table(family=self._family, mark=self._mark, there=there)
                applied = {_LEFT: ruleset.Ruleset({}, {}, there.affinity)} if there else {}
                dirty = {*self._wanted, *applied}
                log.info("writing the table %s %s", self._family, table.TABLE)
            old = ruleset.merge(applied[key] for key in dirty if key in applied)
            new = ruleset.merge(self._wanted[key] for key in dirty if key in self._wanted)
            script += ruleset.transaction(old, new, family=self._family)
            if script:
                await self._watch.apply(script)
        except subprocesses.CommandError:
            # If a full sync failed, the kept sets may be the cause.
            self._keep = self._applied is not None
            self._applied = None
            raise
        self._applied = applied
        for key in dirty:
            if key in self._wanted:
                applied[key] = self._wanted[key]
            else:
                applied.pop(key, None)

    def _compile(self, services: Entries, changed: Collection[ObjectKey], node: Node) -> set[ObjectKey]:
        """Recompiles the changed Services and returns the keys to write."""
        dirty = set(changed)
        if node != self._node:
            self._node = node
            self._wanted[_NODE] = ruleset.merge(
                (
                    ruleset.node_ports(node.node_port_addresses or ()),
                    ruleset.service_cidrs(node.service_cidrs),
                )
            )
            dirty |= {_NODE, *services}
        compiler = ruleset.Compiler(family=self._family, node=node, masquerade_all=self._masquerade_all)
        for key in dirty - {_NODE}:
            if key in services:
                self._wanted[key] = compiler.compile(services[key])
            else:
                self._wanted.pop(key, None)
        return dirty

    async def _installed_table(self) -> table.InstalledTable:
        listings: list[dict[str, Any]] = []
        for kind in ("chains", "maps", "sets"):
            output = await subprocesses.run("nft", "-j", "-t", "list", kind, self._family)
            listings += msgspec.json.decode(output)["nftables"]
        return table.parse_installed(listings)

    @staticmethod
    async def remove(family: str) -> None:
        if shutil.which("nft"):
            name = f"{family} {table.TABLE}"
            await subprocesses.run(
                "nft", "-f", "-", stdin=f"add table {name}\ndelete table {name}\n".encode()
            )
