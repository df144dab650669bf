"""Matches listener and route hostnames: exact names, ``*.`` wildcards and ``ANY``."""

import re
from collections.abc import Iterable

from control_plane.api.meta import Object
from control_plane.lib.gateway.model import ANY, Fault

_HOST = re.compile(r"(\*\.)?[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")


def is_valid_hostname(host: str) -> bool:
    return len(host) <= 253 and _HOST.fullmatch(host) is not None


def filter_valid_hosts(names: Iterable[str], ingress: Object, problems: list[Fault]) -> list[str]:
    """Returns the names that are safe in HAProxy's files, and adds a fault for each other one."""
    accepted_hosts = []
    for host in names:
        if host == ANY or is_valid_hostname(host):
            accepted_hosts.append(host)
        else:
            problems.append(Fault(ingress, "Unsupported", f"{host[:300]!r} is not a valid hostname"))
    return accepted_hosts


def wildcard_for(host: str) -> str:
    """Returns the wildcard for one label that matches the host, as in certificates and Ingress rules."""
    return f"*.{host.partition('.')[2]}"


def www_counterpart(host: str) -> str:
    """Returns the name that ``from-to-www-redirect`` redirects to the host."""
    return host.removeprefix("www.") if host.startswith("www.") else f"www.{host}"


def covering_wildcards(host: str) -> list[str]:
    """Returns the other wildcards that cover a name at any depth, the most specific first."""
    wildcards, dot = [], host.find(".", 2 if host.startswith("*") else 0)
    while dot >= 0:
        wildcards.append(f"*{host[dot:]}")
        dot = host.find(".", dot + 1)
    return wildcards


def is_listed(host: str, names: frozenset[str]) -> bool:
    """Whether an administrator's list has the host, or a wildcard that covers it."""
    return bool(names) and not names.isdisjoint((host, *covering_wildcards(host)))


def pattern_covers_host(pattern: str, host: str) -> bool:
    """Whether ``pattern`` matches everything that ``host``, which may be a wildcard, matches."""
    if pattern in (ANY, host):
        return True
    return pattern.startswith("*.") and host != ANY and host.removeprefix("*").endswith(pattern[1:])


def intersect_hostnames(first: str, second: str) -> str:
    """Returns the intersection of two hostnames, or an empty string."""
    if pattern_covers_host(first, second):
        return second
    return first if pattern_covers_host(second, first) else ""


def most_specific_pattern(patterns: Iterable[str], host: str) -> str:
    """Returns the most specific pattern that covers ``host``, or an empty string."""
    known = patterns if isinstance(patterns, (set, dict)) else set(patterns)
    if host in known:
        return host
    return next((pattern for pattern in (*covering_wildcards(host), ANY) if pattern in known), "")


def specificity(pattern: str) -> tuple[bool, int]:
    """A sort key that is greater for more specific hostnames."""
    return not pattern.startswith("*"), len(pattern)
