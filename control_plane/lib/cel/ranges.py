"""Interval arithmetic for size and cost estimates.

Source: cel-go checker/cost.go (SizeEstimate, CostEstimate).
"""

from __future__ import annotations

from typing import Final, NamedTuple

from control_plane.lib.cel import limits

MOST: Final = limits.MAX_UINT64


class Range(NamedTuple):
    """A minimum and maximum with saturating arithmetic."""

    min: int
    max: int

    def plus(self, other: Range) -> Range:
        return Range(min(self.min + other.min, MOST), min(self.max + other.max, MOST))

    def times(self, other: Range) -> Range:
        return Range(min(self.min * other.min, MOST), min(self.max * other.max, MOST))

    def scaled(self, factor: float) -> Range:
        return Range(_scaled(self.min, factor), _scaled(self.max, factor))

    def union(self, other: Range) -> Range:
        return Range(min(self.min, other.min), max(self.max, other.max))


def _scaled(value: int, factor: float) -> int:
    product = float(value) * factor
    if product >= 2.0**64:
        return MOST
    whole = int(product)
    return min(whole if whole == product else whole + 1, MOST)


ZERO: Final = Range(0, 0)
ONE: Final = Range(1, 1)
UNBOUNDED: Final = Range(0, MOST)


class Estimate(NamedTuple):
    """The cost of a call and, if known, the size of its result."""

    cost: Range
    size: Range | None = None
