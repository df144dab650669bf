"""Which regular expressions of routes HAProxy is given."""

import pytest

from control_plane.lib.gateway import regex_validation
from control_plane.lib.gateway.references import Problem

BAD = {
    "(?=a)": "not supported",
    r"(a)\1": "not supported",
    "(?P<a>b)": "not supported",
    "[[:alpha:]]": "not supported",
    "(*LIMIT_MATCH=1)": "not supported",
    "a{,3}": "not supported",
    "a*+": "not supported",
    "a(?i)": "not supported",
    "a\n": "ASCII",
    "ü": "ASCII",
    "(a": "cannot be read",
    "a)": "cannot be read",
    "[z-a]": "cannot be read",
    "*a": "cannot be read",
    "((ab){30}){30}": "too large",
    "a{9999}": "too large",
}


@pytest.mark.parametrize(("pattern", "why"), BAD.items())
def test_nonportable_or_invalid_route_regex_is_rejected(pattern: str, why: str) -> None:
    with pytest.raises(Problem, match=why):
        regex_validation.pattern_file_line(pattern)
