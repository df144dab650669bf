"""Restricts the regular expressions of routes to a portable subset that PCRE2 can compile.

An invalid pattern would make HAProxy reject every new configuration, so anything doubtful is rejected. The
subset has literals, classes, groups, alternation, repetition and a leading ``(?i)``.
"""

import functools
import re

from control_plane.lib.gateway import limits
from control_plane.lib.gateway.references import Problem

_ESCAPE = r"\\(?:[dDwWsSbB]|[^A-Za-z0-9])"
_TOKEN = re.compile(
    rf"""(?P<open>\((?:\?:)?(?![?*])) | (?P<close>\)) | (?P<sign>[|^$])
    | (?P<repeat>(?:[*+?]|\{{(?P<least>\d{{1,4}})(?:,(?P<most>\d{{0,4}}))?\}})\??(?![*+?{{]))
    | (?P<one>{_ESCAPE} | \[\^?(?:{_ESCAPE}|[^\\\[\]])+\] | [^\\()\[{{*+?|^$])""",
    re.VERBOSE,
)


@functools.lru_cache(maxsize=1024)
def pattern_file_line(pattern: str) -> str:
    """Returns the anchored pattern as a line of a pattern file.

    Raises: Problem.
    """
    if len(pattern) > limits.PATTERN_BYTES:
        raise Problem("UnsupportedValue", f"a pattern is longer than {limits.PATTERN_BYTES} characters")
    flags, body = ("(?i)", pattern[4:]) if pattern.startswith("(?i)") else ("", pattern)
    if not body.isascii() or not body.isprintable():
        raise Problem("UnsupportedValue", f"the pattern {pattern!r} contains non-ASCII characters")
    _validate_pattern(pattern, body)
    return rf"^{flags}(?:{body})\z"


def _validate_pattern(pattern: str, body: str) -> None:
    """Checks the pattern's syntax, depth and expanded size.

    Raises: Problem.
    """
    sizes, last_atom_size, pos = [0], 0, 0
    while pos < len(body):
        token = _TOKEN.match(body, pos)
        if token is None:
            raise Problem("UnsupportedValue", f"the pattern {pattern!r} is not supported from {body[pos:]!r}")
        pos = token.end()
        match token.lastgroup:
            case "open":
                sizes.append(0)
                last_atom_size = 0
                if len(sizes) - 1 > limits.PATTERN_DEPTH:
                    message = f"a pattern has more than {limits.PATTERN_DEPTH} nested groups"
                    raise Problem("UnsupportedValue", message)
            case "close" if len(sizes) > 1:
                last_atom_size = sizes.pop()
                sizes[-1] += last_atom_size
            case "repeat":
                repeat_count = max(int(token["most"] or 0), int(token["least"] or 0), 1)
                sizes[-1] += last_atom_size * (repeat_count - 1)
            case "one":
                last_atom_size = 1
                sizes[-1] += 1
        if sizes[-1] > limits.PATTERN_ITEMS:
            raise Problem("UnsupportedValue", f"the pattern {pattern!r} is too large")
    try:
        re.compile(body)
    except (re.error, RecursionError) as error:
        raise Problem("UnsupportedValue", f"the pattern {pattern!r} cannot be read: {error}") from error
