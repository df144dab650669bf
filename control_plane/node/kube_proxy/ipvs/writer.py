"""Writes the IPVS virtual servers, their addresses and the companion nftables table.

Every write lists the virtual servers first, and so reverts external changes. kube-proxy owns all virtual
servers of the IP family outside excludeCIDRs.

Source: k8s.io/kubernetes/pkg/proxy/ipvs (proxier.go, cleanup.go).
"""

import ipaddress
import logging
import shutil
from collections.abc import Callable, Collection
from typing import Final

from control_plane.api.meta import ObjectKey
from control_plane.component_base import nft_command, nftables, subprocesses
from control_plane.component_base.nft_watch import TableWatch
from control_plane.node.kube_proxy import interfaces
from control_plane.node.kube_proxy.config import Settings
from control_plane.node.kube_proxy.ipvs import ruleset, servers
from control_plane.node.kube_proxy.ipvs.table import TABLE, render_base_table
from control_plane.node.kube_proxy.mode import Entries, Node

log = logging.getLogger(__name__)

#: Seconds. Thousands of Services take long on a busy kernel, and a timeout would not stop the work.
_TIMEOUT_SECONDS: Final = 600.0


class IpvsRules:
    """The IPVS implementation of ``mode.Rules`` for one IP family."""

    def __init__(self, settings: Settings, family: str, damaged: Callable[[], None]) -> None:
        self._family = family
        self._is_ipv6 = family == "ip6"
        self._settings = settings
        self._node_settings = Node()
        self._rules_by_service: dict[ObjectKey, ruleset.ServiceRules] = {}
        #: The table's static and dynamic parts as last written, or None if unknown.
        self._applied_table: tuple[str, nftables.Ruleset] | None = None
        self._table_watch = TableWatch(TABLE, damaged, family=family)

    def start(self) -> None:
        self._table_watch.start()

    def close(self) -> None:
        self._table_watch.stop()

    async def is_installed(self) -> bool:
        return await _has_table(self._family)

    def force_full_sync(self) -> None:
        self._applied_table = None

    async def write(self, services: Entries, changed: Collection[ObjectKey], node: Node) -> None:
        self._compile_changed_services(services, changed, node)
        local_interfaces = await interfaces.addresses_by_interface(ipv6=self._is_ipv6)
        bound_addresses = local_interfaces.pop(interfaces.DUMMY_INTERFACE, None)
        # An external IP may be the node's own address, whose other ports must keep working.
        addresses = set[str]().union(
            *(service_rules.addresses for service_rules in self._rules_by_service.values())
        )
        addresses -= set[str]().union(*local_interfaces.values())
        # Write the filters first, then the virtual servers, and last the addresses that attract traffic.
        await self._write_table(addresses)
        await self._write_virtual_servers()
        await interfaces.sync_addresses(addresses, bound_addresses)

    def _compile_changed_services(
        self, services: Entries, changed_keys: Collection[ObjectKey], node: Node
    ) -> None:
        dirty_keys = set(changed_keys)
        if node != self._node_settings:
            self._node_settings = node
            dirty_keys |= services.keys()
        compiler = ruleset.Compiler(
            family=self._family,
            node=node,
            node_name=self._settings.node_name,
            scheduler=self._settings.virtual_servers.scheduler,
        )
        for key in dirty_keys:
            if key in services:
                self._rules_by_service[key] = compiler.compile(services[key])
            else:
                self._rules_by_service.pop(key, None)

    async def _write_table(self, addresses: Collection[str]) -> None:
        base_table = render_base_table(
            family=self._family,
            mark=1 << self._settings.masquerade_bit,
            node=self._node_settings,
            masquerade_all=self._settings.masquerade_all,
        )
        address_set = nftables.Ruleset(elements={"addresses": dict.fromkeys(addresses, "")})
        rules = nftables.merge_rulesets(
            (address_set, *(service_rules.rules for service_rules in self._rules_by_service.values()))
        )
        old_table, self._applied_table = self._applied_table, None
        if old_table is not None and old_table[0] == base_table:
            script = nftables.render_transaction(f"{self._family} {TABLE}", old_table[1], rules)
        else:
            log.info("writing the table %s %s", self._family, TABLE)
            script = base_table + nftables.render_transaction(
                f"{self._family} {TABLE}", nftables.EMPTY, rules
            )
        if script:
            await self._table_watch.apply(script)
        self._applied_table = base_table, rules

    async def _write_virtual_servers(self) -> None:
        desired_servers: dict[servers.Frontend, servers.DesiredServer] = {}
        for service_rules in self._rules_by_service.values():
            desired_servers.update(service_rules.servers)
        installed_servers = await _list_virtual_servers(self._is_ipv6)
        excluded_cidrs = self._settings.virtual_servers.excluded
        for frontend in installed_servers.keys() - desired_servers.keys():
            if any(ipaddress.ip_address(frontend[1]) in network for network in excluded_cidrs):
                del installed_servers[frontend]
        await _run_ipvsadm_restore(servers.ipvsadm_sync_commands(installed_servers, desired_servers))

    @staticmethod
    async def remove(family: str) -> None:
        """Removes IPVS mode's state. Without the dummy interface, any virtual servers belong to other
        programs.
        """
        is_ipv6 = family == "ip6"
        if interfaces.DUMMY_INTERFACE in await interfaces.addresses_by_interface(ipv6=is_ipv6):
            if shutil.which("ipvsadm"):
                await _run_ipvsadm_restore(
                    servers.ipvsadm_sync_commands(await _list_virtual_servers(is_ipv6), {})
                )
            await interfaces.remove(ipv6=is_ipv6)
        if shutil.which("nft"):
            await nft_command.delete_tables(f"{family} {TABLE}")


async def _has_table(family: str) -> bool:
    try:
        await subprocesses.run("nft", "list", "chain", family, TABLE, "services")
    except subprocesses.CommandError:
        return False
    return True


async def _list_virtual_servers(is_ipv6: bool) -> dict[servers.Frontend, servers.InstalledServer]:
    return servers.parse_servers(
        (await subprocesses.run("ipvsadm", "-Ln", timeout=_TIMEOUT_SECONDS)).decode(), ipv6=is_ipv6
    )


async def _run_ipvsadm_restore(lines: Collection[str]) -> None:
    """Runs ``ipvsadm --restore``.

    Raises: CommandError, also if ipvsadm reports a failed line but exits with 0.
    """
    if not lines:
        return
    script = "\n".join((*lines, "")).encode()
    arguments = ("sh", "-c", 'ipvsadm --restore 2>&1 || echo "exit code $?"')
    if output := await subprocesses.run(*arguments, stdin=script, timeout=_TIMEOUT_SECONDS):
        raise subprocesses.CommandError(("ipvsadm", "--restore"), 0, output.decode(errors="replace"))
