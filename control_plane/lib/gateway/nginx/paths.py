"""Routes requests on hosts that have regular expression paths; pure.

As in ingress-nginx, all paths of such a host are tried in order against the decoded path. The hosts are
spread over several maps, because HAProxy searches a map of regular expressions from the top.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterable, Iterator
from urllib.parse import unquote

from control_plane.api import memo
from control_plane.lib.gateway import limits, regex_validation
from control_plane.lib.gateway.model import Route, Site
from control_plane.lib.gateway.references import Problem

#: Stops a pattern that backtracks from stalling HAProxy. The pattern then does not match.
STEP_LIMIT = f"(*LIMIT_MATCH={limits.PATTERN_STEPS})"
_MAP_COUNT = 32
_SUBJECT = "var(txn.site),concat(,txn.plain)"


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
    is_alternative = "|" in re.sub(r"\([^()]*\)", "", pattern)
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
    repeat_count, choices = (sum(map(pattern.count, chars)) for chars in ("*+{", "|?"))
    return repeat_count > 1 or choices > 3 or re.search(r"\)[*+{]", pattern) is not None


def _map_index(site: Site) -> int:
    return zlib.crc32(site.host.encode()) % _MAP_COUNT


def regex_map_lines(sites: Iterable[Site], guarded: set[str]) -> dict[str, list[str]]:
    """Return the lines of each map. ``guarded`` has the names of the backends that restrict access."""
    lines_by_map: dict[str, list[str]] = {}
    for site in sites:
        map_index, host = _map_index(site), f"^{re.escape(site.host)}(?=/)"
        lines_by_map.setdefault("regex-hosts.map", []).append(f"{site.host} {map_index}")
        lines_by_map.setdefault(f"regex-{map_index}.map", []).extend(
            f"{STEP_LIMIT}{host}{'(?i)' if route.backend in guarded else ''}{route_pattern(route)} "
            f"{route.backend}"
            for route in site.routes
        )
        # A restricted path that reaches the step limit must not fall through to an open one. This pattern
        # ends in an empty alternative, so it fails only by reaching its lower limit.
        risky_patterns = "".join(
            f"{route.pattern}|"
            for route in site.routes
            if route.backend in guarded and can_exceed_step_limit(route.pattern)
        )
        check = f"(*LIMIT_MATCH={limits.PATTERN_STEPS // 2}){host}(?i:{risky_patterns}) 1"
        lines_by_map.setdefault(f"regex-steps-{map_index}.map", []).append(check)
    return lines_by_map


def map_lookup_rules(sites: Iterable[Site]) -> Iterator[str]:
    """Yield the frontend's rules that set ``txn.backend`` from the decoded path in ``txn.plain``."""
    yield "acl has_regex var(txn.regex) -m found"
    yield "http-request set-var(txn.regex) var(txn.site),map_str_int(regex-hosts.map)"
    yield f"http-request return status 414 if has_regex {{ path_len gt {limits.PATH_BYTES} }}"
    for map_index in sorted(set(map(_map_index, sites))):
        condition = f"if {{ var(txn.regex) -m int {map_index} }}"
        within_limit = f"{{ {_SUBJECT},map_reg(regex-steps-{map_index}.map) -m found }}"
        yield f"http-request return status 400 {condition} !{within_limit}"
        yield f"http-request set-var(txn.backend) {_SUBJECT},map_reg(regex-{map_index}.map) {condition}"
