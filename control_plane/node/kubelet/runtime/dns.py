"""Computes a pod's /etc/resolv.conf.

Source: kubernetes pkg/kubelet/network/dns/dns.go.
"""

from __future__ import annotations

from typing import Final

import msgspec

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_util

_MAX_SEARCHES: Final = 32
_MAX_SEARCH_CHARS: Final = 2048
_MAX_SERVERS: Final = 3


class Resolver(msgspec.Struct, frozen=True):
    """The settings of a resolv.conf file."""

    servers: tuple[str, ...] = ()
    searches: tuple[str, ...] = ()
    options: tuple[str, ...] = ()


def parse_resolv_conf(text: str) -> Resolver:
    servers: list[str] = []
    searches: tuple[str, ...] = ()
    options: dict[str, str] = {}
    for line in text.splitlines():
        fields = line.strip().split()
        if not fields or fields[0].startswith(("#", ";")):
            continue
        if fields[0] == "nameserver" and len(fields) > 1:
            servers.append(fields[1])
        elif fields[0] == "search":
            # systemd-resolved writes "search ." for an empty list, and musl fails on that entry.
            searches = tuple(name.rstrip(".") for name in fields[1:] if name.rstrip("."))
        elif fields[0] == "options":
            # Unlike search lines, these add up.
            options.update((option.partition(":")[0], option) for option in fields[1:])
    return Resolver(tuple(servers), searches, tuple(options.values()))


def pod_resolver(pod: v1.Pod, host: Resolver, cluster_dns: tuple[str, ...], domain: str) -> Resolver:
    spec = pod_util.spec_of(pod)
    policy = spec.get("dnsPolicy") or "ClusterFirst"
    cluster = policy == "ClusterFirstWithHostNet" or (
        policy == "ClusterFirst" and not spec.get("hostNetwork")
    )
    if policy == "None":
        base = Resolver()
    elif cluster and cluster_dns:
        searches: tuple[str, ...] = ()
        if domain:
            searches = (f"{meta.namespace_of(pod)}.svc.{domain}", f"svc.{domain}", domain)
        base = Resolver(cluster_dns, _unique((*searches, *host.searches)), ("ndots:5",))
    else:
        base = host
    wanted = spec.get("dnsConfig") or {}
    options = {option.partition(":")[0]: option for option in base.options}
    for option in wanted.get("options") or ():
        value = option.get("value")
        options[option["name"]] = f"{option['name']}:{value}" if value else option["name"]
    servers = _unique((*base.servers, *(wanted.get("nameservers") or ())))
    searches = _unique((*base.searches, *(wanted.get("searches") or ())))
    return Resolver(servers[:_MAX_SERVERS], _fit(searches), tuple(options.values()))


def _unique(names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(names))


def _fit(searches: tuple[str, ...]) -> tuple[str, ...]:
    """Truncates the search domains to the resolver's limits."""
    fitting = searches[:_MAX_SEARCHES]
    while sum(map(len, fitting)) + len(fitting) > _MAX_SEARCH_CHARS:
        fitting = fitting[:-1]
    return fitting
