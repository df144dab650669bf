"""Computes a pod's /etc/resolv.conf.

Source: kubernetes pkg/kubelet/network/dns/dns.go.
"""

from typing import Final

import msgspec

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_util

_MAX_SEARCHES: Final = 32
_MAX_SEARCH_CHARS: Final = 2048
_MAX_DOMAIN_CHARS: Final = 253
_MAX_SERVERS: Final = 3
MISSING_CLUSTER_DNS: Final = (
    'kubelet does not have ClusterDNS IP configured and cannot create Pod using "ClusterFirst" policy. '
    'Falling back to "Default" policy.'
)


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


def pod_dns_config(pod: v1.Pod, host: Resolver, cluster_dns: tuple[str, ...], domain: str) -> Resolver:
    """Returns the pod's settings within the resolver's limits."""
    resolver, _ = pod_dns_config_with_warnings(pod, host, cluster_dns, domain)
    return resolver


def pod_dns_config_with_warnings(
    pod: v1.Pod, host: Resolver, cluster_dns: tuple[str, ...], domain: str
) -> tuple[Resolver, list[tuple[str, str]]]:
    """Returns the pod's settings, and the reasons and messages of Warning events about what it lacks."""
    spec = pod_util.spec_of(pod)
    policy = spec.get("dnsPolicy") or "ClusterFirst"
    warnings = []
    if not spec.get("hostNetwork"):
        # A zone, as in a home router's fe80::1%eth0, names an interface of the node.
        reachable_servers = tuple(server for server in host.servers if "%" not in server)
        host = msgspec.structs.replace(host, servers=reachable_servers or host.servers)
    base_resolver = Resolver() if policy == "None" else host
    if policy == "ClusterFirstWithHostNet" or (policy == "ClusterFirst" and not spec.get("hostNetwork")):
        if cluster_dns:
            cluster_searches = (
                (f"{meta.namespace_of(pod)}.svc.{domain}", f"svc.{domain}", domain) if domain else ()
            )
            # The root domain stands for an empty list.
            base_resolver = Resolver(
                cluster_dns,
                (*cluster_searches, *(name for name in host.searches if name != ".")),
                ("ndots:5",),
            )
        else:
            warnings.append(
                ("MissingClusterDNS", f'pod: "{pod_util.format_pod(pod)}". {MISSING_CLUSTER_DNS}')
            )
    dns_config = spec.get("dnsConfig") or {}
    options = {option.partition(":")[0]: option for option in base_resolver.options}
    for option in dns_config.get("options") or ():
        value = option.get("value")
        options[option["name"]] = f"{option['name']}:{value}" if value else option["name"]
    all_servers = _deduplicate((*base_resolver.servers, *(dns_config.get("nameservers") or ())))
    all_searches = _deduplicate((*base_resolver.searches, *(dns_config.get("searches") or ())))
    servers, searches = all_servers[:_MAX_SERVERS], _truncate_searches(all_searches)
    for limit, entries, line, applied_entries, all_entries in (
        ("Nameserver", "nameservers", "nameserver", servers, all_servers),
        ("Search Line", "search paths", "search", searches, all_searches),
    ):
        if applied_entries != all_entries:
            text = f"{limit} limits were exceeded, some {entries} have been omitted"
            warnings.append(
                ("DNSConfigForming", f"{text}, the applied {line} line is: {' '.join(applied_entries)}")
            )
    return Resolver(servers, searches, tuple(options.values())), warnings


def read_host_resolv_conf(path: str, node_ips: tuple[str, ...]) -> Resolver:
    """Reads the node's resolv.conf. Without a ``path``, the node's own resolver is used.

    Raises: OSError.
    """
    if not path:
        return Resolver(tuple("::1" if ":" in address else "127.0.0.1" for address in node_ips), (".",))
    with open(path, encoding="utf-8", errors="replace") as stream:
        return parse_resolv_conf(stream.read())


def host_search_warning(path: str, domain: str) -> str:
    """Returns why pods cannot get all search domains of the node's resolv.conf, or an empty string."""
    try:
        searches = read_host_resolv_conf(path, ()).searches
    except OSError as error:
        return f"open {path}: {(error.strerror or '').lower()}"
    if len(searches) > (limit := _MAX_SEARCHES - (3 if domain else 0)):
        return f"Resolv.conf file '{path}' contains search line consisting of more than {limit} domains!"
    too_long_text = "which length is more than allowed"
    if any(len(name) > _MAX_DOMAIN_CHARS for name in searches):
        return f'Resolv.conf file "{path}" contains a search path {too_long_text} {_MAX_DOMAIN_CHARS} chars!'
    if len(" ".join(searches)) > _MAX_SEARCH_CHARS:
        return f"Resolv.conf file '{path}' contains search line {too_long_text} {_MAX_SEARCH_CHARS} chars!"
    return ""


def _deduplicate(names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(names))


def _truncate_searches(searches: tuple[str, ...]) -> tuple[str, ...]:
    """Truncates the search domains to the resolver's limits. glibc aborts on an overlong domain."""
    within_limits = tuple(name for name in searches[:_MAX_SEARCHES] if len(name) <= _MAX_DOMAIN_CHARS)
    while len(" ".join(within_limits)) > _MAX_SEARCH_CHARS:
        within_limits = within_limits[:-1]
    return within_limits
