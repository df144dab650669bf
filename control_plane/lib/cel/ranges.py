"""From least to most: sizes of values, and costs.

Source: cel-go checker/cost.go (SizeEstimate, CostEstimate).
"""

from __future__ import annotations

from typing import Final, NamedTuple

from control_plane.lib.cel import limits

MOST: Final = limits.MAX_UINT64


class Range(NamedTuple):
    """From least to most, of sizes and of costs; neither ever overflows."""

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
    """Of a call: its own cost, and the size of what it makes if that is known."""

    cost: Range
    size: Range | None = None
