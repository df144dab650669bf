"""Routes requests on hosts that have regular expression paths; pure.

As in ingress-nginx, all paths of such a host are tried in order against the decoded path. The hosts are
spread over several maps, because HAProxy searches a map of regular expressions from the top.
"""

import re
import zlib
from collections.abc import Container, Iterable, Iterator
from urllib.parse import unquote

from control_plane.api import memo
from control_plane.lib.gateway import limits, match_cost, normalization, regex_validation
from control_plane.lib.gateway.model import Route, Site
from control_plane.lib.gateway.references import Problem

#: The highest step limit of any pattern. ``match_cost`` chooses each pattern's own.
STEP_LIMIT = f"(*LIMIT_MATCH={limits.PATTERN_STEPS})"
_MAP_COUNT = 32
_IS_TOO_LONG = "{ path,length,sub(txn.longest) gt 0 }"


@memo.bounded_cache(8192)
def validate_pattern(pattern: str) -> str:
    """Return a supported pattern as one word for a map. Raises: ValueError."""
    try:
        regex_validation.pattern_file_line(pattern.replace("(?!", "(?:").replace("(?=", "(?:"))
    except Problem as problem:
        raise ValueError(problem.message[:300]) from None
    if re.search(r"\[([:.=])[^\[\]]*\1\]", pattern):
        raise ValueError("POSIX character classes are not supported")
    escaped_pattern = re.sub(r"\\.| ", lambda match: r"\x20" if match[0].endswith(" ") else match[0], pattern)
    if len(escaped_pattern) > limits.PATTERN_BYTES:
        raise ValueError(f"a pattern is longer than {limits.PATTERN_BYTES} characters")
    return escaped_pattern


def literal_pattern(path: str) -> str:
    """Return a pattern for the decoded form of a percent-encoded path."""
    decoded_path = unquote(path, "latin-1")
    return re.sub(r"[^A-Za-z0-9/_-]", lambda match: rf"\x{ord(match[0]):02x}", decoded_path)


def literal_prefix_pattern(pattern: str) -> str:
    """Return a pattern for a prefix of everything that an unsupported pattern can match."""
    structure = re.sub(r"\\.|\[\^?\]?(?:\\.|[^\\\]])*+\]?", "", pattern)
    is_alternative = "|" in re.sub(r"\([^()]*\)", "", structure)
    start = re.match(r"(?:[\w/-](?![*?{]))*", pattern, re.ASCII)
    return (start[0] if start and not is_alternative else "") or "/"


def route_pattern(route: Route) -> str:
    """Return the pattern for any route. Regular expressions ignore case."""
    if route.pattern:
        return f"(?i:{route.pattern})"
    if not route.is_prefix:
        return rf"{literal_pattern(route.path)}\z"
    return (
        rf"{literal_pattern(route.path[:-1])}(?:/|\z)"
        if route.path.endswith("/")
        else literal_pattern(route.path)
    )


def can_exceed_step_limit(pattern: str) -> bool:
    """Return whether a long path could make a pattern reach the step limit."""
    return match_cost.estimate(pattern).can_reach_step_limit(limits.PATH_BYTES)


def _map_index(site: Site) -> int:
    return _host_map_index(site.host)


def _host_map_index(host: str) -> int:
    return zlib.crc32(host.encode()) % _MAP_COUNT


def _risky_patterns(site: Site, guarded: Container[str]) -> str:
    """Return the patterns of restricted paths that can reach the step limit, as alternatives."""
    return "|".join(
        route.pattern
        for route in site.routes
        if route.pattern and route.backend in guarded and can_exceed_step_limit(route.pattern)
    )


def max_path_length(site: Site, guarded: Container[str]) -> int:
    """Return the length of the longest path that the site's patterns can be tried on."""
    costs = (
        (
            literal_prefix_pattern(route.pattern).lower().removeprefix("/"),
            match_cost.estimate(route.pattern).cost,
        )
        if route.pattern
        else (route.path.lower(), match_cost.Cost())
        for route in site.routes
    )
    cost = match_cost.total_by_prefix(costs).plus(match_cost.estimate(_risky_patterns(site, guarded)).cost)
    return min(match_cost.max_length(cost), limits.PATH_BYTES)


def regex_map_lines(sites: Iterable[Site], guarded: set[str]) -> dict[str, list[str]]:
    """Return the lines of each map. ``guarded`` has the names of the backends that restrict access."""
    lines_by_map: dict[str, list[str]] = {}
    for site in sites:
        map_index, host = _map_index(site), f"{re.escape(site.host)}(?=/)"
        length = max_path_length(site, guarded)
        lines_by_map.setdefault("regex-hosts.map", []).append(f"{site.host} {map_index}")
        lines_by_map.setdefault("regex-lengths.map", []).append(f"{site.host} {length}")
        lines = lines_by_map.setdefault(f"regex-{map_index}.map", [])
        # ingress-nginx ignores case in all paths of a host that has a regular expression.
        flags = "(?i)" if any(route.pattern for route in site.routes) else ""
        for route in site.routes:
            pattern = f"{host}{flags if route.backend in guarded else ''}{route_pattern(route)}"
            steps = match_cost.estimate(route.pattern).step_limit(length)
            lines.append(f"{match_cost.limited(pattern, steps)} {route.backend}")
        # A restricted path that reaches the step limit must not fall through to an open one. This pattern
        # ends in an empty alternative, so it fails only by reaching its lower limit.
        risky_patterns = _risky_patterns(site, guarded)
        steps = match_cost.estimate(risky_patterns).step_limit(length)
        check = f"(*LIMIT_MATCH={steps})^{host}(?i:{risky_patterns}|) 1"
        lines_by_map.setdefault(f"regex-steps-{map_index}.map", []).append(check)
    return lines_by_map


def map_lookup_rules(sites: Iterable[Site]) -> Iterator[str]:
    """Yield the frontend's rules that set ``txn.backend`` from the decoded path in ``txn.plain``."""
    yield "http-request set-var(txn.regex) var(txn.site),map_str_int(regex-hosts.map)"
    yield "http-request set-var(txn.longest) var(txn.site),map_str_int(regex-lengths.map)"
    yield f"http-request return status 414 if {{ var(txn.regex) -m found }} {_IS_TOO_LONG}"
    for map_index in sorted(set(map(_map_index, sites))):
        yield from _lookup_rules(map_index, "txn.route", f"{{ var(txn.regex) -m int {map_index} }}")
    yield "http-request set-var(txn.backend) var(txn.route)"


def bare_lookup_rules(sites: Iterable[Site]) -> Iterator[str]:
    """Yield the frontend's rules that set ``txn.bare_to`` from the path without its parameters."""
    for map_index in sorted(set(map(_map_index, sites))):
        acl = f"{normalization.HAS_PARAMETERS} {{ var(txn.regex) -m int {map_index} }}"
        yield from _lookup_rules(map_index, "txn.bare_to", acl, "txn.bare")


def same_route_rules(host: str, acl: str) -> Iterator[str]:
    """Yield a backend's rules that refuse a rewritten path unless it leads to this backend too."""
    yield f"http-request return status 414 if {acl} {_IS_TOO_LONG}"
    yield from _lookup_rules(_host_map_index(host), "txn.new_route", acl)
    yield f"http-request return status 403 if {acl} !{{ var(txn.new_route),strcmp(txn.route) eq 0 }}"


def _lookup_rules(map_index: int, variable: str, acl: str, path: str = "txn.plain") -> Iterator[str]:
    subject = f"var(txn.site),concat(,{path})"
    within_limit = f"{{ {subject},map_reg(regex-steps-{map_index}.map) -m found }}"
    yield f"http-request return status 400 if {acl} !{within_limit}"
    yield f"http-request set-var({variable}) {subject},map_reg(regex-{map_index}.map) if {acl}"
