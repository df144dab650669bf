"""The generator of the convergence tests' inventories covers every possible pair with few rows."""

import itertools
from collections.abc import Mapping

import pytest

from tests.convergence import pairwise

SWITCHES = {f"switch{number}": ("off", "on") for number in range(10)}


def _is_allowed(row: Mapping[str, str]) -> bool:
    """`a=1` needs `b=1`, which needs `c=1`. So `a=1` never meets `c=2`, although no rule says so."""
    return not (row.get("a") == "1" and row.get("b", "1") != "1") and not (
        row.get("b") == "1" and row.get("c", "1") != "1"
    )


@pytest.mark.parametrize("seed", range(3))
def test_rows_cover_exactly_the_pairs_of_all_allowed_rows(seed: int) -> None:
    levels = dict.fromkeys("abcde", ("1", "2", "3"))
    every_row = (dict(zip(levels, values, strict=True)) for values in itertools.product(*levels.values()))
    rows = pairwise.covering_rows(levels, _is_allowed, seed)
    assert all(_is_allowed(row) and list(row) == list(levels) for row in rows)
    assert pairwise.pairs_in(rows) == pairwise.pairs_in(filter(_is_allowed, every_row))


def test_ten_switches_need_few_rows() -> None:
    rows = pairwise.covering_rows(SWITCHES, lambda _: True, 1)
    assert len(pairwise.pairs_in(rows)) == 45 * 4
    assert len(rows) <= 9


def test_seed_decides_the_rows() -> None:
    first, again, other = (pairwise.covering_rows(SWITCHES, lambda _: True, seed) for seed in (1, 1, 2))
    assert first == again != other
