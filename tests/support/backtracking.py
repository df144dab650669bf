"""Finds regular expressions whose matching time can grow faster than the input, without running them.

A pattern becomes a position automaton that keeps every distinct way from one position to the next. A
backtracking matcher is exponential if two different loops through one position read the same text, and
polynomial if one text can be read by a loop, by the way to a second loop and by that second loop. A search
is modelled as a leading loop over any character. Positions from which the match cannot fail are left out.

The analysis errs towards reporting: it ignores what lookarounds and word boundaries rule out.

Source: Weber and Seidl, "On the degree of ambiguity of finite automata" (the EDA and IDA criteria).
"""

import itertools
import re
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass
from re import _constants as ops
from re import _parser
from typing import Any

#: ASCII, and one character for each class beyond it: a letter, a digit, a space and a symbol.
_ALPHABET = [*map(chr, range(128)), "\xe9", "\u0663", "\u2003", "\u20ac"]
_ANY = (1 << len(_ALPHABET)) - 1
#: A repetition with a larger bound counts as unbounded. Exponential growth is harmful much sooner.
_BOUNDS = {"exponential": 16, "polynomial": 64}
_CATEGORIES = {
    ops.CATEGORY_DIGIT: r"\d",
    ops.CATEGORY_NOT_DIGIT: r"\D",
    ops.CATEGORY_SPACE: r"\s",
    ops.CATEGORY_NOT_SPACE: r"\S",
    ops.CATEGORY_WORD: r"\w",
    ops.CATEGORY_NOT_WORD: r"\W",
}


@dataclass(frozen=True)
class _Transition:
    """A way to a position, or to the end of the pattern if `position` is None."""

    position: int | None
    #: The characters that may be read next.
    mask: int = _ANY
    #: Whether it passes no assertion.
    certain: bool = True
    #: Whether it only exists at the start of the text.
    anchored: bool = False


class _Automaton:
    """Built from right to left: each part gets the ways that follow it and returns the ways into it."""

    def __init__(self, pattern: re.Pattern[Any], method: str, bound: int) -> None:
        self._bound = bound
        self.masks: list[int] = []
        self.follow: list[list[_Transition]] = []
        self._flags = pattern.flags
        tree = _parser.parse(pattern.pattern, pattern.flags)
        self._groups = dict(_capturing_groups(tree))
        self.start = self._build_sequence(tree, [_Transition(None, certain=method != "fullmatch")])
        if method not in ("match", "fullmatch"):
            unanchored = [edge for edge in self.start if not edge.anchored]
            skip = self._add_position(_ANY, [])
            self.follow[skip] = [_Transition(skip), *unanchored]
            self.start = [*self.start, _Transition(skip)]

    def _add_position(self, mask: int, after: list[_Transition]) -> int:
        self.masks.append(mask)
        self.follow.append(after)
        return len(self.masks) - 1

    def _build_sequence(self, items: Iterable[Any], after: list[_Transition]) -> list[_Transition]:
        for op, argument in reversed(list(items)):
            after = self._build_item(op, argument, after)
        return after

    def _build_item(self, op: Any, argument: Any, after: list[_Transition]) -> list[_Transition]:
        if op in (ops.LITERAL, ops.NOT_LITERAL, ops.ANY, ops.IN):
            return [_Transition(self._add_position(self._character_mask(op, argument), after))]
        if op is ops.SUBPATTERN:
            return self._build_sequence(argument[3], after)
        if op is ops.ATOMIC_GROUP:
            return self._build_sequence(argument, after)
        if op is ops.BRANCH:
            return [edge for branch in argument[1] for edge in self._build_sequence(branch, after)]
        if op in (ops.MAX_REPEAT, ops.MIN_REPEAT, ops.POSSESSIVE_REPEAT):
            return self._build_repeat(op, *argument, after)
        if op is ops.FAILURE:  # Newer Pythons parse `(?!)` as this.
            return []
        if op is ops.GROUPREF:
            return self._build_sequence(self._groups[argument], after)
        multiline = self._flags & re.MULTILINE
        at_start = argument is ops.AT_BEGINNING_STRING or (argument is ops.AT_BEGINNING and not multiline)
        mask = 0 if argument is ops.AT_END_STRING else _ANY
        if op is ops.ASSERT_NOT and argument[0] > 0 and len(argument[1]) == 1:
            mask = _ANY & ~self._single_class_mask(argument[1])
        if argument is ops.AT_BEGINNING and multiline:
            # Modelled as the line break before it, which ends a loop that cannot read one.
            line_break = [_Transition(self._add_position(1 << ord("\n"), after))]
            return line_break + [_Transition(edge.position, edge.mask, False, True) for edge in after]
        transitions = [
            _Transition(edge.position, edge.mask & mask, False, edge.anchored or at_start) for edge in after
        ]
        if op in (ops.ASSERT, ops.ASSERT_NOT) and argument[0] > 0:
            return transitions + self._build_sequence(argument[1], [])
        assert op in (ops.AT, ops.ASSERT, ops.ASSERT_NOT), f"{op} is not modelled"
        return transitions

    def _build_repeat(
        self, op: Any, min_count: int, max_count: int, body: Any, after: list[_Transition]
    ) -> list[_Transition]:
        if op is ops.POSSESSIVE_REPEAT and max_count == ops.MAXREPEAT:
            # It never gives a character back, so what follows cannot start with one of its class.
            other_mask = _ANY & ~self._single_class_mask(body)
            after = [
                _Transition(edge.position, edge.mask & other_mask, edge.certain, edge.anchored)
                for edge in after
            ]
        if max_count <= self._bound:
            transitions = after
            for _ in range(min(max_count - min_count, 3)):
                transitions = self._build_sequence(body, transitions) + after
            for _ in range(min(min_count, 8)):
                transitions = self._build_sequence(body, transitions)
            return transitions
        first, loop_back = len(self.masks), _Transition(-1)
        entries = [edge for edge in self._build_sequence(body, [loop_back]) if edge.position != -1]
        for position in range(first, len(self.masks)):
            self.follow[position] = [
                _Transition(
                    successor.position,
                    edge.mask & successor.mask,
                    edge.certain and successor.certain,
                    successor.anchored,
                )
                for edge in self.follow[position]
                for successor in (entries + after if edge.position == -1 else [edge])
            ]
        return entries if min_count and body.getwidth()[0] else entries + after

    def _single_class_mask(self, body: Any) -> int:
        """The characters of a part that is one character class. 0 for any other part."""
        op, argument = body[0]
        simple = len(body) == 1 and op in (ops.LITERAL, ops.NOT_LITERAL, ops.ANY, ops.IN)
        return self._character_mask(op, argument) if simple else 0

    def _character_mask(self, op: Any, argument: Any) -> int:
        if op is ops.ANY:
            return _ANY if self._flags & re.DOTALL else _ANY & ~(1 << ord("\n"))
        if op is ops.NOT_LITERAL:
            return _ANY & ~self._character_mask(ops.LITERAL, argument)
        if op is ops.IN:
            mask = 0
            for member in argument:
                mask |= 0 if member[0] is ops.NEGATE else self._character_mask(*member)
            return _ANY & ~mask if argument[0][0] is ops.NEGATE else mask
        if op is ops.CATEGORY:
            matches = re.compile(_CATEGORIES[argument], self._flags & re.ASCII).match
            return sum(1 << index for index, character in enumerate(_ALPHABET) if matches(character))
        low, high = argument if op is ops.RANGE else (argument, argument)
        characters = {chr(code) for code in range(low, min(high, 127) + 1)}
        if self._flags & re.IGNORECASE:
            characters |= {character.swapcase() for character in characters}
        return sum(1 << ord(character) for character in characters) | (
            _ANY >> 128 << 128 if high > 127 else 0
        )


def _capturing_groups(node: Any) -> Iterator[tuple[int, Any]]:
    """The capturing groups of a parsed pattern by number."""
    if isinstance(node, tuple) and node and node[0] is ops.SUBPATTERN:
        yield node[1][0], node[1][3]
    if isinstance(node, (tuple, list, _parser.SubPattern)):
        for child in node:
            yield from _capturing_groups(child)


def _reachable_states(starts: Iterable[Any], successors: Callable[[Any], Iterable[Hashable]]) -> set[Any]:
    """What can be reached in at least one step."""
    visited: set[Any] = set()
    pending = list(starts)
    while pending:
        new = set(successors(pending.pop())) - visited
        visited |= new
        pending += new
    return visited


def matching_time_growth(pattern: re.Pattern[Any], method: str) -> str:
    """Returns "linear", "polynomial" or "exponential". `method` is "match", "search", "sub" and so on."""
    kinds = (
        kind for kind, bound in _BOUNDS.items() if _is_ambiguous(_Automaton(pattern, method, bound), kind)
    )
    return next(kinds, "linear")


def _is_ambiguous(automaton: _Automaton, kind: str) -> bool:
    safe = {
        position
        for position, transitions in enumerate(automaton.follow)
        if any(edge.position is None and edge.certain for edge in transitions)
    }
    edges = [
        [
            (edge.position, mask)
            for edge in transitions
            if edge.position is not None and edge.position not in safe and not edge.anchored
            if (mask := edge.mask & automaton.masks[edge.position])
        ]
        for transitions in automaton.follow
    ]

    def joint_successors(positions: tuple[int, ...]) -> Iterable[tuple[int, ...]]:
        """Where the positions can go on the same character."""
        candidates = [((), _ANY)]
        for position in positions:
            candidates = [
                ((*targets, target), mask & edge_mask)
                for targets, mask in candidates
                for target, edge_mask in edges[position]
                if mask & edge_mask
            ]
        return [targets for targets, _ in candidates]

    after = [
        {target for (target,) in _reachable_states([(position,)], joint_successors)}
        for position in range(len(edges))
    ]
    loops = [position for position in range(len(edges)) if position in after[position]]
    for position in loops if kind == "exponential" else ():
        duplicates = [
            target for target, count in Counter(target for target, _ in edges[position]).items() if count > 1
        ]
        split = {
            pair for pair in _reachable_states([(position, position)], joint_successors) if pair[0] != pair[1]
        }
        if any(position in after[target] for target in duplicates) or (
            position,
            position,
        ) in _reachable_states(split, joint_successors):
            return True
    for first_loop, second_loop in itertools.permutations(loops, 2) if kind == "polynomial" else ():
        in_order = second_loop in after[first_loop] and first_loop not in after[second_loop]
        if in_order and (first_loop, second_loop, second_loop) in _reachable_states(
            [(first_loop, first_loop, second_loop)], joint_successors
        ):
            return True
    return False
