"""Writes changes to the nftables table in a single transaction.

After a failure or an external change, the whole table is rewritten atomically, so rules are never missing.

Source: k8s.io/kubernetes/pkg/proxy/nftables/proxier.go.
"""

import logging
import shutil
from collections.abc import Callable, Collection
from typing import Any, TypedDict

import msgspec

from control_plane.api.meta import ObjectKey
from control_plane.component_base import nft_command, subprocesses
from control_plane.component_base.nft_watch import TableWatch
from control_plane.node.kube_proxy.config import Settings
from control_plane.node.kube_proxy.mode import Entries, Node
from control_plane.node.kube_proxy.nftables import ruleset, table

log = logging.getLogger(__name__)

#: Pseudo-Service keys for the node's rules and for an earlier process's leftovers.
_NODE_RULES_KEY = ObjectKey("", "")
_LEFTOVER_RULES_KEY = ObjectKey("", "left")
_LIST_TIMEOUT_SECONDS = 600.0


class _ListedObject(TypedDict, total=False):
    """An item of nft's JSON listing. Rules, which are most of it, are not decoded."""

    chain: dict[str, Any]
    map: dict[str, Any]
    set: dict[str, Any]


class NftablesRules:
    """The nftables implementation of ``mode.Rules`` for one IP family."""

    def __init__(self, settings: Settings, family: str, damaged: Callable[[], None]) -> None:
        self._family = family
        self._masquerade_all = settings.masquerade_all
        self._masquerade_mark = 1 << settings.masquerade_bit
        self._node_settings = Node()
        self._desired_rulesets: dict[ObjectKey, ruleset.Ruleset] = {}
        self._applied_rulesets: dict[ObjectKey, ruleset.Ruleset] | None = None
        #: Whether a full sync may keep the existing affinity sets.
        self._reuse_table = True
        self._table_watch = TableWatch(table.TABLE, damaged, family=family)

    def start(self) -> None:
        self._table_watch.start()

    def close(self) -> None:
        self._table_watch.stop()

    async def is_installed(self) -> bool:
        try:
            await subprocesses.run("nft", "list", "chain", self._family, table.TABLE, "nat-prerouting")
        except subprocesses.CommandError:
            return False
        return True

    def force_full_sync(self) -> None:
        self._applied_rulesets = None

    async def write(self, services: Entries, changed: Collection[ObjectKey], node: Node) -> None:
        dirty_keys = self._compile_changed_services(services, changed, node)
        applied_rulesets, script = self._applied_rulesets, ""
        try:
            if applied_rulesets is None:
                installed_table = await self._installed_table() if self._reuse_table else None
                script = table.render_base_table(
                    family=self._family,
                    mark=self._masquerade_mark,
                    there=installed_table,
                    all_addresses=node.node_port_addresses is None,
                )
                applied_rulesets = (
                    {_LEFTOVER_RULES_KEY: ruleset.Ruleset({}, {}, installed_table.affinity)}
                    if installed_table
                    else {}
                )
                dirty_keys = {*self._desired_rulesets, *applied_rulesets}
                log.info("writing the table %s %s", self._family, table.TABLE)
            old_ruleset = ruleset.merge_rulesets(
                applied_rulesets[key] for key in dirty_keys if key in applied_rulesets
            )
            new_ruleset = ruleset.merge_rulesets(
                self._desired_rulesets[key] for key in dirty_keys if key in self._desired_rulesets
            )
            script += ruleset.render_transaction(old_ruleset, new_ruleset, family=self._family)
            if script:
                await self._table_watch.apply(script)
        except subprocesses.CommandError:
            # If a full sync failed, the kept sets may be the cause.
            self._reuse_table = self._applied_rulesets is not None
            self._applied_rulesets = None
            raise
        self._applied_rulesets = applied_rulesets
        for key in dirty_keys:
            if key in self._desired_rulesets:
                applied_rulesets[key] = self._desired_rulesets[key]
            else:
                applied_rulesets.pop(key, None)

    def _compile_changed_services(
        self, services: Entries, changed_keys: Collection[ObjectKey], node: Node
    ) -> set[ObjectKey]:
        """Recompiles the changed Services and returns the keys to write."""
        dirty_keys = set(changed_keys)
        if node != self._node_settings:
            self._node_settings = node
            self._desired_rulesets[_NODE_RULES_KEY] = ruleset.merge_rulesets(
                (
                    ruleset.node_port_address_set(node.node_port_addresses or ()),
                    ruleset.service_cidr_set(node.service_cidrs),
                )
            )
            dirty_keys |= {_NODE_RULES_KEY, *services}
        compiler = ruleset.Compiler(family=self._family, node=node, masquerade_all=self._masquerade_all)
        for key in dirty_keys - {_NODE_RULES_KEY}:
            if key in services:
                self._desired_rulesets[key] = compiler.compile(services[key])
            else:
                self._desired_rulesets.pop(key, None)
        return dirty_keys

    async def _installed_table(self) -> table.InstalledTable | None:
        """Lists only our table, because nft can crash on sets that a newer version has created in others."""
        command = ("nft", "-j", "-t", "list", "table", self._family, table.TABLE)
        try:
            output = await subprocesses.run(*command, timeout=_LIST_TIMEOUT_SECONDS)
        except subprocesses.CommandError:
            if await self.is_installed():
                raise
            return None
        listing = msgspec.json.decode(output, type=dict[str, list[_ListedObject]])["nftables"]
        return table.parse_installed_table([dict(item) for item in listing if item])

    @staticmethod
    async def remove(family: str) -> None:
        if shutil.which("nft"):
            await nft_command.delete_tables(f"{family} {table.TABLE}")
