"""Cluster DNS settings: the key `dns`."""

import ipaddress
from collections.abc import Iterator, Sequence
from typing import Annotated, Literal

import msgspec

from control_plane.api import name_servers
from kubeforge.config import families

Problems = Iterator[tuple[tuple[str, ...], str]]
#: The most that CoreDNS's `forward` plugin accepts.
MAX_SERVERS = 15
#: The ports on which cluster-dns can listen. Pods always send their queries to port 53 of its Service.
STANDARD_PORT, OWN_PORT = 53, 10253


class DnsSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Who serves DNS for pods, and how names outside the cluster are resolved."""

    provider: Literal["kubeforge", "coredns", "external"] = "kubeforge"
    """[Who serves DNS](services.md#coredns-and-other-dns-servers): `kubeforge`, `coredns` or `external`. If
    it is not set, new clusters with Calico or Cilium also get CoreDNS."""
    address: families.Address | None = None
    """The IP address of the pods' name server. Defaults to the tenth address of `service_cidr`."""
    port: Literal[53, 10253] | None = None
    """The [port of `cluster-dns`](services.md#port-53-of-the-nodes) on the control plane: `10253` or `53`.
    New clusters default to `10253`."""
    upstream_servers: tuple[str, ...] = ()
    """The servers for external names, instead of those in `/etc/resolv.conf`."""
    stub_domains: dict[str, tuple[str, ...] | str] = {}
    """Domains that have their own servers: `{corp.example: [192.0.2.53]}`."""
    hosts: dict[str, tuple[str, ...] | str] = {}
    """Static names or wildcards, each with an address or a list: `{git.example: 192.0.2.7}`."""
    resolv_conf: str = ""
    """The text of the [resolv.conf that pods start from](services.md#search-domains), instead of their
    node's."""
    image: str = "registry.k8s.io/coredns/coredns:v1.12.1"
    """The image of CoreDNS."""
    replicas: Annotated[int, msgspec.Meta(ge=1, le=100)] = 2
    """The number of CoreDNS pods."""

    def __post_init__(self) -> None:
        for key in ("stub_domains", "hosts"):
            entries = getattr(self, key).items()
            lists = {name: (value,) if isinstance(value, str) else value for name, value in entries}
            msgspec.structs.force_setattr(self, key, lists)


def service_address(settings: DnsSettings, services: families.Network) -> families.Address:
    """Return the cluster IP of kube-dns. An address outside the Service CIDR is a node-local cache."""
    return settings.address if settings.address and settings.address in services else services[10]


def validate_settings(settings: DnsSettings, services: families.Network, cluster_domain: str) -> Problems:
    """Yield each error with its keys below `dns`."""
    if settings.address in (services[0], services[min(1, services.num_addresses - 1)]):
        yield ("address",), f"{settings.address} is reserved in the Service CIDR; choose another address"
    if settings.port and settings.provider != "kubeforge":
        yield ("port",), f"has no effect with provider: {settings.provider}; remove it"
    yield from ((("resolv_conf",), text) for text in _resolv_conf_problems(settings.resolv_conf))
    if settings.provider == "external":
        for key in ("upstream_servers", "stub_domains", "hosts"):
            if getattr(settings, key):
                yield (key,), "has no effect with provider: external; configure your DNS server instead"
        return
    cluster_dns_ip = str(service_address(settings, services)) if services.num_addresses > 10 else ""
    yield from _validate_servers(("upstream_servers",), settings.upstream_servers, cluster_dns_ip)
    for key, entries in (("stub_domains", settings.stub_domains), ("hosts", settings.hosts)):
        seen = set()
        for name, values in entries.items():
            try:
                domain = (name_servers.parse_host if key == "hosts" else name_servers.parse_domain)(name)
            except ValueError as error:
                yield (key, name), str(error)
                continue
            if f".{domain}".endswith(f".{cluster_domain}"):
                yield (key, name), f"names in {cluster_domain} come from Services; create a Service instead"
            elif domain.startswith("*.") and cluster_domain.endswith(domain[1:]):
                yield (key, name), f"it would also match the names in {cluster_domain}; use a narrower domain"
            elif domain in seen:
                yield (key, name), f"{domain} is listed twice; merge the entries"
            elif not values:
                yield (key, name), "the list is empty; add an address, or remove the entry"
            seen.add(domain)
    for name, servers in settings.stub_domains.items():
        yield from _validate_servers(("stub_domains", name), servers, cluster_dns_ip)
    for name, addresses in settings.hosts.items():
        for address in addresses:
            try:
                name_servers.parse_address(address)
            except ValueError as error:
                yield ("hosts", name), str(error)


def _resolv_conf_problems(text: str) -> Iterator[str]:
    if not "".join(text.split()).isprintable():
        yield "it has a control character; remove that"
    lines = [words for words in map(str.split, text.splitlines()) if words and words[0][0] not in "#;"]
    for keyword, *values in lines:
        if keyword not in ("nameserver", "search", "options") or not values:
            yield (
                f"{' '.join((keyword, *values))!r} is no nameserver, search or options line; "
                "give the file's text, such as `nameserver 192.0.2.53`"
            )
            return
        try:
            if keyword == "nameserver" and ipaddress.ip_address(values[0]).is_loopback:
                yield f"pods cannot reach a name server at {values[0]}; use another address"
        except ValueError:
            yield f"the name server {values[0]!r} is not an IP address"
    if text and not any(words[0] == "nameserver" for words in lines):
        yield "pods with `dnsPolicy: Default` need a name server; add a line such as `nameserver 192.0.2.53`"


def _validate_servers(keys: tuple[str, ...], servers: Sequence[str], cluster_dns_ip: str) -> Problems:
    if len(servers) > MAX_SERVERS:
        yield keys, f"lists {len(servers)} servers; the limit is {MAX_SERVERS}"
    for server in servers:
        try:
            if name_servers.parse_server(server) == (cluster_dns_ip, 53):
                yield keys, f"{server} is cluster DNS itself, so queries would loop; remove it"
        except ValueError as error:
            yield keys, str(error)


def hosts_file_lines(settings: DnsSettings) -> list[str]:
    """Return the static hosts as lines of a hosts file."""
    return [
        f"{ipaddress.ip_address(address)} {name_servers.parse_domain(name)}"
        for name, addresses in settings.hosts.items()
        if not name.startswith("*.")
        for address in addresses
    ]


def _wildcard_templates(settings: DnsSettings) -> Iterator[str]:
    """CoreDNS's `hosts` has no wildcards. `template` runs first, so it needs the names below them too."""
    hosts = {name_servers.parse_host(name): addresses for name, addresses in settings.hosts.items()}
    suffixes = tuple(name[1:] for name in hosts if name.startswith("*."))
    covered = [name for name in hosts if name.endswith(suffixes)]
    # The first match wins.
    for name in sorted(covered, key=lambda name: (name.startswith("*."), -len(name))):
        pattern = f"(?i)^{name.replace('.', '[.]').replace('*', '.+')}[.]$"
        for kind, version in (("A", 4), ("AAAA", 6), ("ANY", 0)):
            addresses = [item for item in map(ipaddress.ip_address, hosts[name]) if item.version == version]
            if addresses or kind == "ANY":  # That one gives the other types an empty response.
                yield from (f"template IN {kind} {{", f"    match {pattern}")
                yield from (f'    answer "{{{{ .Name }}}} 30 IN {kind} {address}"' for address in addresses)
                yield from ("    fallthrough", "}")


def render_corefile(settings: DnsSettings, cluster_domain: str) -> str:
    """Return the configuration of CoreDNS, with the plugins that kubeadm enables."""
    entries = [f"    {line}" for line in hosts_file_lines(settings)]
    # Without a file, the plugin would also serve the pod's /etc/hosts.
    hosts = ["hosts /dev/null {", *entries, "    ttl 30", "    fallthrough", "}"] if entries else []
    common_plugins = [
        "errors",
        "prometheus :9153",
        *_wildcard_templates(settings),
        *hosts,
        "cache 30",
        "loadbalance",
    ]
    blocks = {
        ".": [
            *common_plugins,
            *("health {", "    lameduck 5s", "}", "ready", "loop"),
            f"kubernetes {cluster_domain} in-addr.arpa ip6.arpa {{",
            *("    pods insecure", "    fallthrough in-addr.arpa ip6.arpa", "    ttl 30", "}"),
            f"forward . {' '.join(settings.upstream_servers) or '/etc/resolv.conf'} {{",
            *("    max_concurrent 1000", "}"),
        ]
    }
    for name, servers in settings.stub_domains.items():
        domain = name_servers.parse_domain(name)
        # CoreDNS picks the block with the longest match, so a parent domain must serve the cluster too.
        is_parent = cluster_domain.endswith(f".{domain}")
        cluster = [f"kubernetes {cluster_domain} {{", "    pods insecure", "}"] if is_parent else []
        blocks[domain] = [*common_plugins, *cluster, f"forward . {' '.join(servers)}"]
    return "".join(
        f"{zone}:53 {{\n" + "".join(f"    {line}\n" for line in lines) + "}\n"
        for zone, lines in blocks.items()
    )
