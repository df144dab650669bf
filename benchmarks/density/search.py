"""Chooses the cluster sizes in the search for the largest one that meets the SLOs."""

from collections.abc import Mapping

#: The search ends when the smallest size that missed is at most this multiple of the largest that held.
_PRECISION = 1.25


def next_size(holds: Mapping[int, bool], unit: int, maximum: int) -> int | None:
    """Doubles the size until a run misses, and then bisects. Returns a multiple of ``unit``, or None."""
    held = max((nodes for nodes in holds if holds[nodes]), default=0)
    missed = min((nodes for nodes in holds if not holds[nodes]), default=0)
    if 0 < missed <= held * _PRECISION:
        return None
    size = (held + missed) // (2 * unit) * unit if missed else min(2 * held, maximum)
    return size if size > held else None
