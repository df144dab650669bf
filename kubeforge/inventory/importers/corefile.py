"""Imports upstream servers, stub domains and static hosts from CoreDNS's Corefile; pure.

Source: CoreDNS's manual and the READMEs of its plugins `forward`, `hosts` and `kubernetes`.
"""

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from control_plane.api import name_servers
from kubeforge.inventory.importers.result import Imported, deep_merge
from kubeforge.inventory.importers.tracking import TrackedValue

_TOKEN = re.compile(r'#[^\n]*|\n|"(?:[^"\\]|\\.)*+"|\S+')
_MAX_DEPTH = 8
#: Plugins that operate the server without changing its answers.
_OPERATIONAL = ("errors", "health", "ready", "prometheus", "loop", "reload")
#: Directives and options that describe what cluster DNS does anyway.
_BUILT_IN = (
    *("cache", "cache 30", "loadbalance", "loadbalance round_robin", "kubernetes pods insecure"),
    *("kubernetes fallthrough in-addr.arpa ip6.arpa", "kubernetes ttl 30", "forward max_concurrent 1000"),
    *("forward prefer_udp", "forward policy random", "forward policy sequential"),
    *("hosts fallthrough", "hosts ttl 30"),
)


class _Directive(NamedTuple):
    line: int
    words: list[str]
    block: list[_Directive]


def import_corefile(text: str) -> Imported:
    """Return the `dns` settings of a Corefile. All other directives are listed by line number."""
    result = Imported()
    try:
        servers = _parse_corefile(text)
    except ValueError as error:
        result.unsupported["Corefile"] = str(error)
        return result
    for server in servers:
        for directive, reason in _import_server_block(server, result):
            # Arguments are left out, because those of some plugins are credentials.
            result.unsupported[f"Corefile line {directive.line} ({directive.words[0]})"] = reason
    return result


def add(text: str, result: Imported) -> None:
    """Add a Corefile to an import. It describes the running cluster, so its DNS settings take precedence."""
    imported_settings = import_corefile(text)
    for path in ("dns.upstream_servers", "cluster_domain"):
        if imported_settings.get(path) and result.get(path) not in (None, imported_settings.get(path)):
            result.unsupported[f"{path} {result.get(path)}"] = "replaced by the Corefile's value"
    result.settings = deep_merge(result.settings, imported_settings.settings)
    result.unsupported |= imported_settings.unsupported


def add_config_map(config_map: Any, result: Imported) -> None:
    """Add the Corefile in CoreDNS's ConfigMap, and list the ConfigMap's other files."""
    data = TrackedValue(config_map, "ConfigMap")["data"]
    add(data["Corefile"].read_text(), result)
    result.record_unread_values(data, {})


def _parse_corefile(text: str) -> list[_Directive]:
    """Parse a Corefile into nested directives.

    Raises: ValueError.
    """
    blocks: list[list[_Directive]] = [[]]
    line, line_continues = 1, False
    for token in _TOKEN.findall(text):
        block = blocks[-1]
        if token == "\n":
            line_continues = line_continues and block[-1].words[-1].endswith(",")
        elif token == "{" and block and len(blocks) < _MAX_DEPTH:
            blocks.append(block[-1].block)
            line_continues = False
        elif token == "}" and len(blocks) > 1:
            blocks.pop()
            line_continues = False
        elif token in ("{", "}"):
            raise ValueError(f"line {line} has an unexpected {token}")
        elif not token.startswith("#"):
            if not line_continues:
                block.append(_Directive(line, [], []))
            block[-1].words.append(token.strip('"'))
            line_continues = True
        line += token.count("\n")
    if len(blocks) > 1:
        raise ValueError(f"the block that starts on line {blocks[-2][-1].line} is not closed")
    return blocks[0]


def _parse_zone(word: str) -> str:
    """Return the domain of a zone such as `dns://example.org:53`.

    Raises: ValueError.
    """
    name = word.removeprefix("dns://").removesuffix(":53")
    return "." if name in (".", "") else name_servers.parse_domain(name)


def _import_server_block(server: _Directive, result: Imported) -> Iterator[tuple[_Directive, str]]:
    """Import a server block, and yield the directives that have no equivalent."""
    try:
        zones = [_parse_zone(zone) for word in server.words for zone in word.split(",") if zone]
    except ValueError:
        zones = []
    if not zones or not server.block:
        yield server, "only server blocks for domains on port 53 are imported"
        return
    for directive in server.block:
        plugin, *arguments = directive.words
        options = directive.block
        try:
            if plugin in _OPERATIONAL:
                continue
            if plugin == "forward":
                _import_forward(zones, arguments, result)
            elif plugin == "kubernetes":
                _import_cluster_domain(arguments or zones, result)
            elif plugin == "hosts":
                options = [option for option in options if not import_hosts_line(option.words, result)]
                if arguments not in ([], ["/dev/null"]):
                    yield directive, "only inline entries are imported; add those of the file to dns.hosts"
            elif " ".join(directive.words) not in _BUILT_IN:
                yield directive, ""
                continue
        except ValueError as error:
            yield directive, str(error)
            continue
        uncached_domain = result.get("cluster_domain") or "cluster.local"
        built_in = (
            *_BUILT_IN,
            f"cache disable success {uncached_domain}",
            f"cache disable denial {uncached_domain}",
        )
        yield from ((option, "") for option in options if " ".join([plugin, *option.words]) not in built_in)


def _import_cluster_domain(zones: list[str], result: Imported) -> None:
    """Import the cluster domain from the zones of the `kubernetes` plugin.

    Raises: ValueError.
    """
    domains = [zone for zone in map(_parse_zone, zones) if not zone.endswith(".arpa")]
    if (
        len(domains) != 1
        or "." in domains
        or result.settings.setdefault("cluster_domain", domains[0]) != domains[0]
    ):
        raise ValueError("a cluster has exactly one domain; set cluster_domain")


def _import_forward(zones: list[str], arguments: list[str], result: Imported) -> None:
    """Import a `forward` directive as upstream servers or stub domains.

    Raises: ValueError.
    """
    if len(arguments) < 2:
        raise ValueError("it names no server")
    source, servers = _parse_zone(arguments[0]), [word.removeprefix("dns://") for word in arguments[1:]]
    domains = zones if source == "." else [source]
    if domains == ["."] and servers == ["/etc/resolv.conf"]:
        return
    for server in servers:
        name_servers.parse_server(server)
    settings = result.settings.setdefault("dns", {})
    for domain in domains:
        if domain == ".":
            existing_servers = settings.setdefault("upstream_servers", servers)
        else:
            existing_servers = settings.setdefault("stub_domains", {}).setdefault(domain, servers)
        if existing_servers != servers:
            raise ValueError(f"an earlier directive already forwards {domain}")


def import_hosts_line(words: list[str], result: Imported) -> bool:
    """Import a line of the `hosts` plugin. Returns False if it is not an address with names."""
    try:
        address, names = (
            name_servers.parse_address(words[0]),
            [name_servers.parse_domain(word) for word in words[1:]],
        )
    except ValueError:
        return False
    for name in names:
        addresses = result.settings.setdefault("dns", {}).setdefault("hosts", {}).setdefault(name, [])
        if address not in addresses:
            addresses.append(address)
    return bool(names)
