"""Interval arithmetic for size and cost estimates.

Source: cel-go checker/cost.go (SizeEstimate, CostEstimate).
"""

from typing import Final, NamedTuple

from control_plane.lib.cel import limits

MAX_VALUE: Final = limits.MAX_UINT64


class Range(NamedTuple):
    """A minimum and maximum with saturating arithmetic."""

    min: int
    max: int

    def plus(self, other: Range) -> Range:
        return Range(min(self.min + other.min, MAX_VALUE), min(self.max + other.max, MAX_VALUE))

    def times(self, other: Range) -> Range:
        return Range(min(self.min * other.min, MAX_VALUE), min(self.max * other.max, MAX_VALUE))

    def scaled(self, factor: float) -> Range:
        return Range(_scale_rounding_up(self.min, factor), _scale_rounding_up(self.max, factor))

    def union(self, other: Range) -> Range:
        return Range(min(self.min, other.min), max(self.max, other.max))


def _scale_rounding_up(value: int, factor: float) -> int:
    product = float(value) * factor
    if product >= 2.0**64:
        return MAX_VALUE
    truncated_product = int(product)
    return min(truncated_product if truncated_product == product else truncated_product + 1, MAX_VALUE)


ZERO: Final = Range(0, 0)
ONE: Final = Range(1, 1)
UNBOUNDED: Final = Range(0, MAX_VALUE)


class Estimate(NamedTuple):
    """The cost of a call and, if known, the size of its result."""

    cost: Range
    size: Range | None = None
