"""Reduces a sequence that differs to the actions that matter, and prints it."""

from collections.abc import Callable, Mapping

import msgspec

from tests.parity.controllers.accepted import Comparison
from tests.parity.controllers.steps import LAST_STEP, RESTART_STEP, Sequence

#: Runs sequences on both implementations.
type Compare = Callable[[Mapping[str, Sequence]], dict[str, Comparison]]
_ROUNDS = 4


def shrink_sequence(
    sequence: Sequence, difference: Comparison, compare: Compare
) -> tuple[Sequence, Comparison]:
    """A round takes as long for many candidates as for one, so each tries every removal at once."""
    for _ in range(_ROUNDS):
        sequence = [actions if step <= difference.steps else [] for step, actions in enumerate(sequence)]
        positions = [(step, index) for step, actions in enumerate(sequence) for index in range(len(actions))]
        singles = _candidates_that_still_differ(
            sequence, [[position] for position in positions], difference, compare
        )
        removable = [removed[0] for removed, _ in singles]
        if not removable:
            break
        # Actions that can each be left out may not be dispensable together.
        groups = [removable[:count] for count in range(2, len(removable) + 1)]
        removed, difference = [
            singles[0],
            *_candidates_that_still_differ(sequence, groups, difference, compare),
        ][-1]
        sequence = _without_actions(sequence, removed)
    return sequence, difference


def _candidates_that_still_differ(
    sequence: Sequence, removals: list[list[tuple[int, int]]], difference: Comparison, compare: Compare
) -> list[tuple[list[tuple[int, int]], Comparison]]:
    if not removals:
        return []
    results = compare(
        {str(number): _without_actions(sequence, removed) for number, removed in enumerate(removals)}
    )
    return [
        (removed, results[str(number)])
        for number, removed in enumerate(removals)
        if results[str(number)].unexplained.keys() & difference.unexplained.keys()
    ]


def _without_actions(sequence: Sequence, removed: list[tuple[int, int]]) -> Sequence:
    return [
        [action for index, action in enumerate(actions) if (step, index) not in removed]
        for step, actions in enumerate(sequence)
    ]


def format_difference(name: str, sequence: Sequence, difference: Comparison) -> str:
    lines = [f"{name} differs after step {difference.steps}:"]
    for step, actions in enumerate(sequence[: difference.steps + 1]):
        note = " (controllers down)" if step in (RESTART_STEP, LAST_STEP) else ""
        lines += [f"  {step}{note}: {msgspec.json.encode(action).decode()}" for action in actions]
    for key, (upstream, ours) in list(difference.unexplained.items())[:12]:
        lines.append(f"  {key}: upstream {upstream!r:.400}, ours {ours!r:.400}")
    return "\n".join(lines)
