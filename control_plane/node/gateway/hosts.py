"""Hosts of listeners and routes: a name, ``*.`` and a name for all below it, or ``ANY``."""

from __future__ import annotations

import re
from collections.abc import Iterable

from control_plane.api.meta import Object
from control_plane.node.gateway.model import ANY, Fault

_HOST = re.compile(r"(\*\.)?[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")


def valid(names: Iterable[str], ingress: Object, faults: list[Fault]) -> list[str]:
    """Returns the names that are safe in HAProxy's files, and adds a fault for each other one."""
    found = []
    for host in names:
        if host == ANY or (len(host) <= 253 and _HOST.fullmatch(host)):
            found.append(host)
        else:
            faults.append(Fault(ingress, "Unsupported", f"{host[:300]!r} is not a valid hostname"))
    return found


def covers(pattern: str, host: str) -> bool:
    """Whether ``pattern`` stands for all that ``host`` does, which may be a pattern too."""
    if pattern in (ANY, host):
        return True
    return pattern.startswith("*.") and host != ANY and host.removeprefix("*").endswith(pattern[1:])


def common(one: str, other: str) -> str:
    """The hosts that both stand for; empty where there are none."""
    if covers(one, other):
        return other
    return one if covers(other, one) else ""


def closest(patterns: Iterable[str], host: str) -> str:
    """The one among those that cover ``host`` that says most; empty without any."""
    fitting = [one for one in patterns if covers(one, host)]
    return max(fitting, key=precision, default="")


def precision(pattern: str) -> tuple[bool, int]:
    """What says more is greater."""
    return not pattern.startswith("*"), len(pattern)
