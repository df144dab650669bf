"""Restores the hostPort rules of running pods after another program has flushed the firewall.

The container runtime calls the ``portmap`` plugin only once, when it creates a sandbox. Its CNI library
caches the arguments and the result of that call, so the call can be repeated from the cache.

Source: github.com/containernetworking/cni, libcni/api.go (cacheAdd); containernetworking/plugins, portmap.
"""

import logging
import os
import socket
from pathlib import Path
from typing import Any, Final

import msgspec

from control_plane.component_base import subprocesses
from control_plane.lib.clock import Clock
from control_plane.node.network.cni_configuration import BRIDGE, NETWORK_NAME, PORTMAP

log = logging.getLogger(__name__)

_CHAIN: Final = "CNI-HOSTPORT-DNAT"
_PERIOD: Final = 5.0


class _Record(msgspec.Struct, rename="camel"):
    """A file of the CNI cache. ``config`` is the network configuration list."""

    container_id: str
    if_name: str
    config: bytes
    result: dict[str, Any]
    capability_args: dict[str, Any] | None = None

    @property
    def port_mappings(self) -> list[dict[str, Any]]:
        return (self.capability_args or {}).get("portMappings") or []

    def iptables_programs(self) -> set[str]:
        """The iptables programs that should show rules for this sandbox."""
        # containerd spells the keys as Go fields, and CRI-O as the CNI conventions do.
        hosts = [mapping.get("HostIP") or mapping.get("hostIP") or "" for mapping in self.port_mappings]
        families = {":" in ip["address"] for ip in self.result.get("ips") or ()}
        return {
            "ip6tables" if ipv6 else "iptables"
            for ipv6 in families
            if any(not host or (":" in host) == ipv6 for host in hosts)
        }

    def is_running(self) -> bool:
        """Whether its veth exists. Records can outlive their sandboxes, for example across a reboot."""
        for interface in self.result.get("interfaces") or ():
            if not interface.get("sandbox") and interface["name"] != BRIDGE:
                try:
                    return bool(socket.if_nametoindex(interface["name"]))
                except OSError:
                    return False
        return False


class HostPorts:
    """Restores missing hostPort rules, given the directories of the CNI result cache and plugins."""

    def __init__(self, cache: str, plugins: str, clock: Clock) -> None:
        self._cni_cache_dir = Path(cache)
        self._cni_bin_dir = plugins
        self._clock = clock
        self._cni_cache_records: dict[str, _Record] = {}
        self._restored_records: dict[str, _Record] = {}

    async def run(self) -> None:
        while True:
            await self.sync()
            await self._clock.sleep(_PERIOD)

    async def sync(self) -> None:
        """Restores missing rules. It runs no command on a node without hostPorts."""
        self._read_cni_cache()
        running_records = {
            name: entry
            for name, entry in self._cni_cache_records.items()
            if entry.port_mappings and entry.is_running()
        }
        # A sandbox may have been restored while the runtime was removing it.
        for name in self._restored_records.keys() - running_records.keys():
            await self._run_portmap("DEL", self._restored_records.pop(name))
        programs = {program for entry in running_records.values() for program in entry.iptables_programs()}
        rules = {program: await _list_hostport_rules(program) for program in programs}
        for name, record in running_records.items():
            if any(record.container_id not in rules[program] for program in record.iptables_programs()):
                log.warning("restoring the hostPort rules of sandbox %s", record.container_id)
                self._restored_records[name] = record
                await self._run_portmap("ADD", record)

    def _read_cni_cache(self) -> None:
        records: dict[str, _Record] = {}
        for path in self._cni_cache_dir.glob("*"):
            try:
                cached_record = self._cni_cache_records.get(path.name)
                records[path.name] = cached_record or msgspec.json.decode(path.read_bytes(), type=_Record)
            except (OSError, msgspec.MsgspecError) as error:
                log.debug("skipping %s, which is incomplete or gone: %s", path, error)
        self._cni_cache_records = records

    async def _run_portmap(self, action: str, record: _Record) -> None:
        sandboxes = (interface.get("sandbox") for interface in record.result.get("interfaces") or ())
        environment = {
            "PATH": os.environ.get("PATH", os.defpath),
            "CNI_COMMAND": action,
            "CNI_CONTAINERID": record.container_id,
            "CNI_IFNAME": record.if_name,
            "CNI_NETNS": next(filter(None, sandboxes), ""),
            # portmap never enters the namespace, which this service may not be allowed to open.
            "CNI_NETNS_OVERRIDE": "1",
            "CNI_PATH": self._cni_bin_dir,
        }
        try:
            config = {
                **_portmap_config(msgspec.json.decode(record.config)),
                "runtimeConfig": {"portMappings": record.port_mappings},
                "prevResult": record.result,
            }
            stdin = msgspec.json.encode(config)
            await subprocesses.run(f"{self._cni_bin_dir}/portmap", stdin=stdin, environment=environment)
        except (subprocesses.CommandError, msgspec.MsgspecError) as error:
            log.error("portmap %s failed for sandbox %s: %s", action, record.container_id, error)


def _portmap_config(network: dict[str, Any]) -> dict[str, Any]:
    """The configuration with which portmap was called for a sandbox in this network."""
    version = {"cniVersion": network.get("cniVersion")}
    for plugin in network.get("plugins") or ():
        if plugin.get("type") == "portmap":
            return {**plugin, **version, "name": network.get("name")}
    # The runtime called a meta plugin such as Multus, which delegated to our network.
    return {**PORTMAP, **version, "name": NETWORK_NAME}


async def _list_hostport_rules(program: str) -> str:
    """The rules that lead to each sandbox's chain, with its id in a comment; "" if they are not in use."""
    nat_command = (program, "-w", "-t", "nat", "-S")
    try:
        if _CHAIN.encode() in await subprocesses.run(*nat_command, "PREROUTING"):
            return (await subprocesses.run(*nat_command, _CHAIN)).decode()
    except subprocesses.CommandError as error:
        log.debug("no hostPort rules: %s", error)
    return ""
