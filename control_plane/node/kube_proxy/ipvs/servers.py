"""Parses ``ipvsadm`` output and computes the commands that reach the desired virtual servers.

A removed real server is drained: it gets no new connections, and is deleted after its last one closes.
UDP and SCTP are not drained, so the next packet goes to another real server.

Source: ipvsadm(8), k8s.io/kubernetes/pkg/proxy/ipvs (proxier.go, graceful_termination.go).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

#: Protocol, address and port.
Frontend = tuple[str, str, int]

_PROTOCOLS: Final = {"tcp": "-t", "udp": "-u", "sctp": "--sctp-service"}
_VIRTUAL: Final = re.compile(r"(TCP|UDP|SCTP) +\[?([^] ]+?)]?:(\d+) (\w+)(?:.* persistent (\d+))?")
_REAL: Final = re.compile(r" +-> (\S+) +\w+ +(\d+) +(\d+) +(\d+)")


class Balancing(msgspec.Struct, frozen=True):
    """A virtual server's scheduler and its session ``affinity`` in seconds, or 0 for none."""

    scheduler: str
    affinity: int = 0

    @property
    def options(self) -> str:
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


def target(ip: str, port: int) -> str:
    return f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"


def parse_servers(text: str, *, ipv6: bool) -> dict[Frontend, InstalledServer]:
    """Parses one IP family's virtual servers from ``ipvsadm -Ln``."""
    found: dict[Frontend, InstalledServer] = {}
    real: dict[str, RealServer] = {}
    for line in text.splitlines():
        if match := _REAL.match(line):
            weight, active, inactive = map(int, match.groups()[1:])
            real[match[1]] = RealServer(weight, active + inactive)
            continue
        real = {}
        if (match := _VIRTUAL.match(line)) and (":" in match[2]) == ipv6:
            protocol, ip, port, scheduler, affinity = match.groups()
            balancing = Balancing(scheduler, int(affinity or 0))
            found[protocol.lower(), ip, int(port)] = InstalledServer(balancing, real)
    return found


def transition(
    there: Mapping[Frontend, InstalledServer], wanted: Mapping[Frontend, DesiredServer]
) -> list[str]:
    """Returns the input for ``ipvsadm --restore``, with deletions last."""
    lines: list[str] = []
    for frontend, server in wanted.items():
        name, before = _name(frontend), there.get(frontend)
        if before is None:
            lines.append(f"-A {name} {server.balancing.options}")
        elif before.balancing != server.balancing:
            lines.append(f"-E {name} {server.balancing.options}")
        lines += _real(name, before.real if before else {}, server.real, waits=frontend[0] == "tcp")
    lines += [f"-D {_name(frontend)}" for frontend in there if frontend not in wanted]
    return lines


def _name(frontend: Frontend) -> str:
    protocol, ip, port = frontend
    return f"{_PROTOCOLS[protocol]} {target(ip, port)}"


def _real(
    name: str, there: Mapping[str, RealServer], wanted: tuple[str, ...], *, waits: bool
) -> Iterable[str]:
    for one in wanted:
        if one not in there:
            yield f"-a {name} -r {one} -m -w 1"
        elif there[one].weight != 1:
            yield f"-e {name} -r {one} -m -w 1"
    kept = frozenset(wanted)
    for one, state in there.items():
        if one not in kept and not (waits and state.connections):
            yield f"-d {name} -r {one}"
        elif one not in kept and state.weight:
            yield f"-e {name} -r {one} -m -w 0"
