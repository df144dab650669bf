"""Divides the server's seats between priority levels, including borrowing.

Source: k8s.io/apiserver/pkg/util/flowcontrol/{apf_controller.go, conc_alloc.go}, KEP-1040 (dispatching).
"""

import math
from collections.abc import Sequence

import msgspec

#: The decay of smoothed demand per period, for a half-life of about 5 minutes.
SMOOTHING = 0.977
#: Seconds between adjustments.
PERIOD = 10.0
_ROUNDS = 100


class SeatDemand:
    """Time-weighted statistics of the seats that executing and waiting requests need."""

    __slots__ = (
        "_changed_at",
        "_integral",
        "_integral_of_squares",
        "_started_at",
        "current_seats",
        "peak_seats",
    )

    def __init__(self, now: float) -> None:
        self.current_seats = self.peak_seats = 0
        self._integral = self._integral_of_squares = 0.0
        self._started_at = self._changed_at = now

    def add(self, difference: int, now: float) -> None:
        elapsed = now - self._changed_at
        value = self.current_seats
        if elapsed > 0:
            seat_seconds = value * elapsed
            self._integral += seat_seconds
            self._integral_of_squares += value * seat_seconds
            self._changed_at = now
        value += difference
        self.current_seats = value
        if value > self.peak_seats:
            self.peak_seats = value

    def end_period(self, now: float) -> Demand:
        """Returns the statistics of the past period and starts a new one."""
        self.add(0, now)
        elapsed = now - self._started_at
        average = self._integral / elapsed if elapsed > 0 else float(self.current_seats)
        variance = self._integral_of_squares / elapsed - average * average if elapsed > 0 else 0.0
        result = Demand(high=self.peak_seats, average=average, deviation=math.sqrt(max(variance, 0.0)))
        self.peak_seats = self.current_seats
        self._integral = self._integral_of_squares = 0.0
        self._started_at = self._changed_at = now
        return result


class Demand(msgspec.Struct, frozen=True):
    """A period's peak, mean and standard deviation of seat demand."""

    high: int
    average: float
    deviation: float


def smoothed_demand(previous: float, demand: Demand) -> float:
    """Returns the smoothed seat demand, which rises immediately and decays slowly."""
    envelope = demand.average + demand.deviation
    return max(envelope, SMOOTHING * previous + (1 - SMOOTHING) * envelope)


class SeatClaim(msgspec.Struct, frozen=True):
    """A level's bounds and target. All levels get the same fraction of their target, within bounds."""

    lowest: float
    highest: float
    target: float


def allocate_seats(total: int, claims: Sequence[SeatClaim]) -> tuple[list[float], float]:
    """Each claim's share of ``total``, and the common fraction."""
    if not claims:
        return [], 0.0
    min_seats = sum(claim.lowest for claim in claims)
    max_seats = sum(claim.highest for claim in claims)
    if min_seats >= total:
        return [claim.lowest for claim in claims], 0.0

    def shares_at_fraction(fraction: float) -> list[float]:
        return [min(claim.highest, max(claim.lowest, fraction * claim.target)) for claim in claims]

    if max_seats <= total:
        return [claim.highest for claim in claims], math.inf
    low_fraction, high_fraction = 0.0, max(claim.highest / max(claim.target, 0.001) for claim in claims)
    for _ in range(_ROUNDS):
        midpoint = (low_fraction + high_fraction) / 2
        if sum(shares_at_fraction(midpoint)) < total:
            low_fraction = midpoint
        else:
            high_fraction = midpoint
    return shares_at_fraction(high_fraction), high_fraction


class Limits(msgspec.Struct, frozen=True):
    """A level's seats: its nominal share, the least it keeps and the most it may borrow up to."""

    nominal: int
    lowest: int
    highest: int


def round_half_up(seats: float) -> int:
    return math.floor(seats + 0.5)


def seat_limits(
    total: int, shares: int, all_shares: int, lendable_percent: int, borrowing_percent: int | None
) -> Limits:
    nominal_seats = math.ceil(total * shares / all_shares) if all_shares else 0
    lendable_seats = round_half_up(nominal_seats * lendable_percent / 100)
    max_seats = nominal_seats + total
    if borrowing_percent is not None:
        max_seats = nominal_seats + round_half_up(nominal_seats * borrowing_percent / 100)
    return Limits(nominal_seats, nominal_seats - lendable_seats, max_seats)
