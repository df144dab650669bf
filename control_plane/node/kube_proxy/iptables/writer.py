"""Writes changed chains with a single ``iptables-restore``, which commits each table atomically.

After a failure or an external flush, all chains are rewritten, and ``iptables-save`` finds the stale ones.

Source: k8s.io/kubernetes/pkg/proxy/iptables (proxier.go, cleanup.go), pkg/util/iptables (Monitor).
"""

import logging
import shlex
import shutil
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from typing import Final

from control_plane.api.meta import ObjectKey
from control_plane.component_base import subprocesses
from control_plane.component_base.nft_watch import TableWatch
from control_plane.node.kube_proxy.config import Settings
from control_plane.node.kube_proxy.iptables import chains, localhost, ruleset
from control_plane.node.kube_proxy.iptables.installed_rules import parse_installed_rules
from control_plane.node.kube_proxy.mode import Entries, Node

log = logging.getLogger(__name__)

_PROGRAMS: Final = {"ip": "iptables", "ip6": "ip6tables"}
#: Seconds. Thousands of Services take long on a busy kernel, and a timeout would not stop the work.
_TIMEOUT_SECONDS: Final = 600.0
#: With at least this many endpoints, endpoint rules omit their comments.
_LARGE_CLUSTER_ENDPOINTS: Final = 1000
_BE_LIBERAL: Final = Path("/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal")


class IptablesRules:
    """The iptables implementation of ``mode.Rules`` for one IP family."""

    def __init__(self, settings: Settings, family: str, damaged: Callable[[], None]) -> None:
        self._family = family
        self._iptables_command = _PROGRAMS[family]
        self._masquerade_all = settings.masquerade_all
        self._localhost_node_ports = family == "ip" and localhost.enable_localhost_node_ports(settings)
        self._static_rules = chains.static_rules(
            mark=1 << settings.masquerade_bit,
            drop_invalid=not _is_conntrack_liberal(),
            localhost_node_ports=self._localhost_node_ports,
        )
        self._jumps = (*chains.JUMPS, *(chains.LOCALHOST_JUMPS if self._localhost_node_ports else ()))
        self._node_settings = Node()
        self._rules_by_service: dict[ObjectKey, ruleset.ServiceRules] = {}
        #: The shared chains as last written, or None if the kernel's state is unknown.
        self._shared_chains: ruleset.Tables | None = None
        # The kernel reports a deleted chain by name, as it does a deleted table.
        self._table_watch = TableWatch(chains.CANARY, damaged, family=family, kind="chain")

    def start(self) -> None:
        self._table_watch.start()

    def close(self) -> None:
        self._table_watch.stop()

    async def is_installed(self) -> bool:
        """Checks the jumps into kube-proxy's chains, which a flush removes."""
        for jump in chains.ENTRY_JUMPS:
            try:
                await subprocesses.run(
                    self._iptables_command, "-w", "-t", jump.table, "-C", *shlex.split(jump.rule)
                )
            except subprocesses.CommandError:
                return False
        return True

    def force_full_sync(self) -> None:
        self._shared_chains = None

    async def write(self, services: Entries, changed: Collection[ObjectKey], node: Node) -> None:
        dirty_keys = set(changed)
        if node != self._node_settings:
            self._node_settings = node
            dirty_keys |= services.keys()
        old_chains = self._service_chains(dirty_keys)
        self._compile_changed_services(services, dirty_keys)
        common_chains = ruleset.build_shared_chains(
            self._static_rules,
            self._rules_by_service.values(),
            ruleset.node_port_rules(node, ipv6=self._family == "ip6", localhost=self._localhost_node_ports),
        )
        if self._shared_chains is None:
            log.info("writing all chains of %s", self._iptables_command)
            installed_rules = parse_installed_rules(await _run_iptables_save(self._iptables_command))
            old_tables: ruleset.Tables = {
                table: dict.fromkeys(names) for table, names in installed_rules.ours.items()
            }
            new_chains, missing_jumps = (
                self._service_chains(self._rules_by_service),
                installed_rules.missing_jumps(self._jumps),
            )
        else:
            old_tables = ruleset.with_service_chains(self._shared_chains, old_chains)
            new_chains, missing_jumps = self._service_chains(dirty_keys), []
        script = ruleset.render_transaction(
            old_tables, ruleset.with_service_chains(common_chains, new_chains), missing_jumps
        )
        self._shared_chains = None
        if script:
            await _run_iptables_restore(self._iptables_command, script)
        self._shared_chains = common_chains

    def _service_chains(self, keys: Iterable[ObjectKey]) -> dict[str, tuple[str, ...]]:
        by_name: dict[str, tuple[str, ...]] = {}
        for key in keys:
            if key in self._rules_by_service:
                by_name.update(self._rules_by_service[key].own)
        return by_name

    def _compile_changed_services(self, services: Entries, dirty_keys: Collection[ObjectKey]) -> None:
        endpoints = sum(len(backends.known) for entries in services.values() for _, backends in entries)
        compiler = ruleset.Compiler(
            node=self._node_settings,
            masquerade_all=self._masquerade_all,
            comments=endpoints <= _LARGE_CLUSTER_ENDPOINTS,
        )
        for key in dirty_keys:
            if key in services:
                self._rules_by_service[key] = compiler.compile(services[key])
            else:
                self._rules_by_service.pop(key, None)

    @staticmethod
    async def remove(family: str) -> None:
        program = _PROGRAMS[family]
        if shutil.which(f"{program}-save") and (
            script := parse_installed_rules(await _run_iptables_save(program)).cleanup_script()
        ):
            await _run_iptables_restore(program, script)


async def _run_iptables_save(program: str) -> str:
    return (await subprocesses.run(f"{program}-save", timeout=_TIMEOUT_SECONDS)).decode(errors="replace")


async def _run_iptables_restore(program: str, script: str) -> None:
    arguments = (f"{program}-restore", "--wait", "--noflush")
    await subprocesses.run(*arguments, stdin=script.encode(), timeout=_TIMEOUT_SECONDS)


def _is_conntrack_liberal() -> bool:
    """Whether conntrack accepts out-of-window TCP packets."""
    try:
        return _BE_LIBERAL.read_text().strip() != "0"
    except OSError:
        return False
