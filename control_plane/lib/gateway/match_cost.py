"""Bounds the work that regular expressions can cause for one request; pure.

PCRE2's step limit is not enough, because it applies to each pattern, and one step can scan the whole subject.
So the worst case of each pattern is estimated as a polynomial in the subject's length, and the patterns of a
lookup together decide how long a subject may be. Ordinary patterns are linear, and allow any length.
"""

import bisect
import re
import string
from collections.abc import Iterable
from typing import NamedTuple

from control_plane.api import memo
from control_plane.lib.gateway import limits

#: Longer than any request that HAProxy accepts.
UNLIMITED = 1 << 19
#: Users are warned if their patterns allow only shorter subjects.
USUAL_LENGTH = 1024
_TOKEN = re.compile(
    r"""(?P<flags>\(\?[is]\)) | (?P<open>\((?:\?[is]?:|\?[=!])?) | (?P<close>\)) | (?P<bar>\|)
    | (?P<repeat>(?:[*+?]|\{(?P<least>\d{1,4}+)(?P<comma>,?)(?P<most>\d{0,4}+)\})\??)
    | (?P<anchor>[$^]|\\[zbB]) | (?P<set>\.|\\[dDwWsS]|\[(?:\\.|[^\\\[\]])*+\]?)
    | (?P<literal>\\x[0-9a-f]{2}|\\.|.)""",
    re.VERBOSE | re.DOTALL,
)
_MEMBER = re.compile(r"(\\[dDwWsS])|(\\x[0-9a-f]{2}|\\?.)(?:-(\\x[0-9a-f]{2}|\\?.))?", re.DOTALL)
_SHORTHANDS = {"d": string.digits, "w": f"{string.ascii_letters}{string.digits}_", "s": string.whitespace}
#: JIT-compiled code compares several literal characters at once.
_LITERAL_COST = 0.25


class Cost(NamedTuple):
    """A polynomial in the length of the subject, in comparisons of one character."""

    constant: float = 0
    linear: float = 0
    quadratic: float = 0

    def at(self, length: int) -> float:
        return self.constant + (self.linear + self.quadratic * length) * length

    def plus(self, other: Cost) -> Cost:
        return Cost(self[0] + other[0], self[1] + other[1], self[2] + other[2])

    def times(self, factor: float) -> Cost:
        return Cost(self[0] * factor, self[1] * factor, self[2] * factor)


#: What it costs HAProxy to try a pattern or to look for a header.
CALL = Cost(300)


class Estimate(NamedTuple):
    """A pattern's worst case. If ``needs_step_limit``, it holds only with one step for each character."""

    cost: Cost
    needs_step_limit: bool

    def step_limit(self, max_length: int) -> int:
        """Returns the limit under which a subject must be decided. A match itself gets twice as many."""
        if not self.needs_step_limit:
            return limits.PATTERN_STEPS // 2
        return 1 << max(max_length, 1).bit_length() - 1  # Few different values need few files.

    def can_reach_step_limit(self, max_length: int) -> bool:
        return self.needs_step_limit or self.cost.at(max_length) > limits.PATTERN_STEPS // 2


class _Unbounded(Exception):
    """A pattern may need more than quadratic time."""


class _Arrivals(NamedTuple):
    """How often matching can arrive at a place in a pattern.

    Directly after a repeated character or class, ``loop`` has its text and how often it was entered.
    """

    ways: Cost
    loop: tuple[str, Cost] | None = None


@memo.bounded_cache(32768)
def estimate(pattern: str) -> Estimate:
    """Estimates a valid pattern that is matched at the start of the subject."""
    tokens = list(_TOKEN.finditer(pattern))
    try:
        cost = _backtracking_cost(tokens)
        if cost.quadratic <= 16 and cost.constant + cost.linear <= 4 * limits.PATTERN_BYTES:
            return Estimate(cost.plus(CALL), False)
    except _Unbounded:
        pass  # The step limit bounds it instead.
    # Each of twice as many steps as characters can scan the subject, and try the whole pattern.
    size = len(tokens) + sum(int(token["least"] or 0) for token in tokens)
    return Estimate(Cost(0, 2 * size, 2).plus(CALL), True)


def _backtracking_cost(tokens: list[re.Match[str]]) -> Cost:
    """Adds up how often each token can be tried. Raises: _Unbounded."""
    work, here = Cost(), _Arrivals(Cost(1))
    # Each open group: whether it is a lookahead, its arrivals, and those at the ends of its alternatives.
    groups: list[tuple[bool, _Arrivals, list[_Arrivals]]] = [(False, here, [])]
    for token, following in zip(tokens, (*tokens[1:], None), strict=False):
        kind, text = token.lastgroup, token[0]
        least, most = _repetitions(following)
        if kind in ("flags", "repeat"):
            continue
        work = work.plus(here.ways.times(_LITERAL_COST if kind == "literal" else 1))
        if kind == "open":
            groups.append((text in ("(?=", "(?!"), here, []))
        elif kind == "bar":
            groups[-1][2].append(here)
            here = groups[-1][1]
        elif kind == "close":
            if most != 1:
                raise _Unbounded
            is_lookahead, start, ends = groups.pop()
            ends += [] if least else [start]
            if is_lookahead:
                here = _Arrivals(start.ways.times(2 - least))
            elif ends:
                here = _Arrivals(total(end.ways for end in (here, *ends)))
        elif kind == "anchor":
            if text == "^":
                here = _Arrivals(Cost(here.ways.constant))
            elif here.loop and text in ("$", r"\z"):
                here = _Arrivals(here.loop[1].times(2))  # `$` also matches before a final line break.
        else:
            entries = here.ways
            if here.loop and least and kind == "literal" and not _can_match(here.loop[0], text):
                entries = here.loop[1]  # Only the longest repetition can be followed by this character.
            if most is None and entries.quadratic:
                raise _Unbounded
            if most is None:
                ways = entries.plus(Cost(0, entries.constant, entries.linear))
                work = work.plus(ways)
            else:
                ways = entries.times(most - least + 1)
                work = work.plus(entries.times(max(most - 1, 0)))
            here = _Arrivals(ways, None if most == least else (text, entries))
        if max(here.ways) > limits.MATCH_COST:
            raise _Unbounded
    return work


def _repetitions(token: re.Match[str] | None) -> tuple[int, int | None]:
    """Returns the least and the most repetitions that the token after an item allows."""
    if token is None or token.lastgroup != "repeat":
        return 1, 1
    if token["least"] is None:
        return int(token[0][0] == "+"), 1 if token[0][0] == "?" else None
    most = token["most"] if token["comma"] else token["least"]
    return int(token["least"]), int(most) if most else None


def _can_match(item: str, literal: str) -> bool:
    """Whether a character or class matches a literal character in either case."""
    if item == ".":
        return True
    is_negated = item.startswith("[^")
    members = _MEMBER.findall(item[1 + is_negated : -1] if item.startswith("[") else item)

    def is_member(character: str) -> bool:
        return any(
            (character in _SHORTHANDS[shorthand[1].lower()]) == shorthand.islower()
            if shorthand
            else _character(first) <= character <= _character(last or first)
            for shorthand, first, last in members
        )

    character = _character(literal)
    return any(is_member(variant) != is_negated for variant in (character.lower(), character.upper()))


def _character(literal: str) -> str:
    return chr(int(literal[2:], 16)) if len(literal) == 4 else literal[-1]


def total(costs: Iterable[Cost]) -> Cost:
    return Cost(*map(sum, zip(*costs, strict=True)))


def total_by_prefix(costs: Iterable[tuple[str, Cost]]) -> Cost:
    """Adds up patterns with literal prefixes. Those that a subject does not start with fail at once."""
    worst, count = Cost(), 0
    chain = [("", Cost())]
    for prefix, cost in sorted(costs):
        while not prefix.startswith(chain[-1][0]):
            chain.pop()
        chain.append((prefix, chain[-1][1].plus(cost)))
        worst, count = Cost(*map(max, worst, chain[-1][1])), count + 1
    return worst.plus(CALL.times(count))


def max_length(cost: Cost, shares: int = 1) -> int:
    """Returns the longest subject that stays within an equal share of the budget, or -1 if none does."""
    return bisect.bisect_right(range(UNLIMITED + 1), limits.MATCH_COST / shares, key=cost.at) - 1


def limited(pattern: str, steps: int) -> str:
    """Returns the line of a pattern that does not match if it needs more than twice ``steps``."""
    return f"(*LIMIT_MATCH={2 * steps})^{pattern}"


def step_check(pattern: str, steps: int) -> str:
    """Returns a line with an empty alternative, which fails only if the pattern needs more than ``steps``."""
    return f"(*LIMIT_MATCH={steps})^(?:{pattern}|)"
