"""Chooses a few combinations of values in which every two values of different factors meet."""

import itertools
import random
from collections.abc import Callable, Iterable, Mapping, Sequence

#: Two factors, each with one of its levels.
type Pair = frozenset[tuple[str, str]]
#: How many rows are built for each one that is kept. More candidates give fewer rows.
_CANDIDATES = 30


def pairs_in(rows: Iterable[Mapping[str, str]]) -> set[Pair]:
    """Return the pairs that the rows cover."""
    return {frozenset(pair) for row in rows for pair in itertools.combinations(row.items(), 2)}


def covering_rows(
    levels: Mapping[str, Sequence[str]], is_allowed: Callable[[Mapping[str, str]], bool], seed: int
) -> list[dict[str, str]]:
    """Return rows, each with one level of every factor, that cover every pair that an allowed row can have.

    `is_allowed` also gets partial rows. It must reject one only if no further level can make it valid.
    The same arguments give the same rows.
    """
    generator = random.Random(seed)
    single_levels = [(factor, level) for factor in levels for level in levels[factor]]
    queue = [
        (first, second)
        for first, second in itertools.combinations(single_levels, 2)
        if first[0] != second[0] and is_allowed(dict((first, second)))
    ]
    generator.shuffle(queue)
    uncovered = {frozenset(pair) for pair in queue}

    def complete(row: dict[str, str]) -> dict[str, str] | None:
        """Add the missing factors with the levels that cover the most new pairs, backing out of dead ends."""
        choices = {
            factor: [level for level in levels[factor] if is_allowed({**row, factor: level})]
            for factor in levels
            if factor not in row
        }
        if not choices:
            return row
        # Factors that have no choice left go first, so that a dead end shows at once.
        factor = min(choices, key=lambda name: (min(len(choices[name]), 2), generator.random()))

        def rank(level: str) -> tuple[int, float]:
            return -sum(
                frozenset((item, (factor, level))) in uncovered for item in row.items()
            ), generator.random()

        attempts = (complete({**row, factor: level}) for level in sorted(choices[factor], key=rank))
        return next(filter(None, attempts), None)

    rows: list[dict[str, str]] = []
    for pair in queue:
        if frozenset(pair) not in uncovered:
            continue
        candidates = list(itertools.takewhile(bool, (complete(dict(pair)) for _ in range(_CANDIDATES))))
        best = max(filter(None, candidates), key=lambda row: len(pairs_in([row]) & uncovered), default=None)
        if best is not None:
            rows.append({factor: best[factor] for factor in levels})
            uncovered -= pairs_in([best])
    return rows
