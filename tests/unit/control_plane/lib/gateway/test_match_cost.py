"""The estimate of a pattern's worst case."""

import re

import pytest

from control_plane.lib.gateway import match_cost
from control_plane.lib.gateway.nginx import paths

GROWTH = {
    "/api/v[0-9]{1,3}/(a|b)": "constant",
    "/v1(/|$)(.*)": "linear",
    "/([^/]+)/([^/]+)/([0-9]+)$": "linear",
    "(?s:.*?)(?:^/old/(.*)$)": "linear",
    "/(.*)/x/(.*)": "quadratic",
    "/[a-z]+A[a-z]+$": "quadratic",
    "/[a-z]+/?[a-z]+$": "quadratic",
    ".*(?=[ab]*c)": "quadratic",
    ".*a.*a.*b": "limited",
    "(a|aa)+$": "limited",
    "(a?){30}b": "limited",
    "a?" * 40 + "b": "limited",
    "(a|a)" * 40 + "b": "limited",
}


@pytest.mark.parametrize(("pattern", "growth"), GROWTH.items())
def test_estimate_has_the_growth_of_the_pattern(pattern: str, growth: str) -> None:
    cost, needs_step_limit = match_cost.estimate(pattern)
    degree = "quadratic" if cost.quadratic else "linear" if cost.linear else "constant"
    assert ("limited" if needs_step_limit else degree) == growth


def test_only_patterns_whose_prefixes_can_both_match_add_up() -> None:
    one = match_cost.Cost(quadratic=1)
    assert match_cost.total_by_prefix((prefix, one) for prefix in ("a", "ab", "ac", "b", "")).quadratic == 3


@pytest.mark.parametrize("pattern", ["/a|/b", r"/a\(|/b\)", "/a[(]|/b[)]"])
def test_alternatives_have_no_common_prefix(pattern: str) -> None:
    assert paths.literal_prefix_pattern(pattern) == "/"


@pytest.mark.parametrize(
    "item", [".", "a", r"\.", r"\d", r"\W", "[^/]", "[a-f0-9-]", r"[^\s\]]", r"[\x20-\-]"]
)
def test_repetition_is_linear_only_before_a_character_that_it_cannot_match(item: str) -> None:
    for character in "aG0/.-] _":
        literal = r"\x20" if character == " " else re.escape(character)
        can_match = bool(re.fullmatch(item, character, re.IGNORECASE))
        assert bool(match_cost.estimate(f"{item}+{literal}.*$").cost.quadratic) is can_match, character
