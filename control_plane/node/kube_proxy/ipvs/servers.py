"""Parses ``ipvsadm`` output and computes the commands that reach the desired virtual servers.

A removed real server is drained: it gets no new connections, and is deleted after its last one closes.
UDP and SCTP are not drained, so the next packet goes to another real server.

Source: ipvsadm(8), k8s.io/kubernetes/pkg/proxy/ipvs (proxier.go, graceful_termination.go).
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

#: Protocol, address and port.
type Frontend = tuple[str, str, int]

_PROTOCOLS: Final = {"tcp": "-t", "udp": "-u", "sctp": "--sctp-service"}
_VIRTUAL: Final = re.compile(r"(TCP|UDP|SCTP) +\[?([^] ]+?)]?:(\d+) (\w+)(?:.* persistent (\d+))?")
_REAL: Final = re.compile(r" +-> (\S+) +\w+ +(\d+) +(\d+) +(\d+)")


class Balancing(msgspec.Struct, frozen=True):
    """A virtual server's scheduler and its session ``affinity`` in seconds, or 0 for none."""

    scheduler: str
    affinity: int = 0

    @property
    def ipvsadm_options(self) -> str:
        # Else all connections of a client would go to one real server.
        ports = " -b mh-port" if self.scheduler == "mh" else ""
        return f"-s {self.scheduler}{ports}" + (f" -p {self.affinity}" if self.affinity else "")


class DesiredServer(msgspec.Struct, frozen=True):
    """A desired virtual server. ``real`` lists its real servers as address:port."""

    balancing: Balancing
    real: tuple[str, ...]


class RealServer(msgspec.Struct, frozen=True):
    """An installed real server. ``connections`` counts active and recently closed ones."""

    weight: int
    connections: int


class InstalledServer(msgspec.Struct, frozen=True):
    """A virtual server that is installed in the kernel."""

    balancing: Balancing
    real: dict[str, RealServer]


def format_host_port(ip: str, port: int) -> str:
    return f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"


def parse_servers(text: str, *, ipv6: bool) -> dict[Frontend, InstalledServer]:
    """Parses one IP family's virtual servers from ``ipvsadm -Ln``."""
    by_frontend: dict[Frontend, InstalledServer] = {}
    real_servers: dict[str, RealServer] = {}
    for line in text.splitlines():
        if match := _REAL.match(line):
            weight, active_count, inactive_count = map(int, match.groups()[1:])
            real_servers[match[1]] = RealServer(weight, active_count + inactive_count)
            continue
        real_servers = {}
        if (match := _VIRTUAL.match(line)) and (":" in match[2]) == ipv6:
            protocol, ip, port, scheduler, affinity = match.groups()
            balancing_config = Balancing(scheduler, int(affinity or 0))
            by_frontend[protocol.lower(), ip, int(port)] = InstalledServer(balancing_config, real_servers)
    return by_frontend


def ipvsadm_sync_commands(
    installed: Mapping[Frontend, InstalledServer], desired: Mapping[Frontend, DesiredServer]
) -> list[str]:
    """Returns the input for ``ipvsadm --restore``, with deletions last."""
    lines: list[str] = []
    for frontend, server in desired.items():
        name, installed_server = _virtual_server_args(frontend), installed.get(frontend)
        if installed_server is None:
            lines.append(f"-A {name} {server.balancing.ipvsadm_options}")
        elif installed_server.balancing != server.balancing:
            lines.append(f"-E {name} {server.balancing.ipvsadm_options}")
        lines += _real_server_commands(
            name, installed_server.real if installed_server else {}, server.real, waits=frontend[0] == "tcp"
        )
    lines += [f"-D {_virtual_server_args(frontend)}" for frontend in installed if frontend not in desired]
    return lines


def _virtual_server_args(frontend: Frontend) -> str:
    protocol, ip, port = frontend
    return f"{_PROTOCOLS[protocol]} {format_host_port(ip, port)}"


def _real_server_commands(
    name: str, installed_servers: Mapping[str, RealServer], desired_servers: tuple[str, ...], *, waits: bool
) -> Iterable[str]:
    for address in desired_servers:
        if address not in installed_servers:
            yield f"-a {name} -r {address} -m -w 1"
        elif installed_servers[address].weight != 1:
            yield f"-e {name} -r {address} -m -w 1"
    desired_set = frozenset(desired_servers)
    for address, state in installed_servers.items():
        if address not in desired_set and not (waits and state.connections):
            yield f"-d {name} -r {address}"
        elif address not in desired_set and state.weight:
            yield f"-e {name} -r {address} -m -w 0"
