"""The Topology Manager's policies, which merge all providers' hints into one NUMA affinity.

Source: kubernetes pkg/kubelet/cm/topologymanager (policy*.go, numa_info.go, bitmask).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from fractions import Fraction
from typing import Final, Literal

import msgspec

from control_plane.node.kubelet.managers.topology import Topology, mask_of, nodes_of

Policy = Literal["none", "best-effort", "restricted", "single-numa-node"]


class Hint(msgspec.Struct, frozen=True):
    """A NUMA node mask, or None for any. It is ``preferred`` if it would be minimal on an idle machine."""

    nodes: int | None
    preferred: bool


ANYWHERE: Final = Hint(None, True)
UNASKED: Final = Hint(None, False)
"""The hint that is used without a Topology Manager policy."""

Hints = Mapping[str, Sequence[Hint] | None]
"""Hints by resource. None means no preference, and an empty list means that no placement works."""


class Merger:
    """Merges hints under a policy. ``closest`` breaks ties between equal sizes by NUMA distance."""

    def __init__(self, machine: Topology, policy: Policy, *, closest: bool = False) -> None:
        self._machine, self._policy = machine, policy
        self._all = mask_of(machine.nodes)
        self._closest = closest and policy != "single-numa-node"

    def merge(self, givers: Iterable[Hints]) -> tuple[Hint, bool]:
        """Returns the best hint and whether the policy admits the pod."""
        dimensions = [one for hints in givers for one in _dimensions(hints)]
        if self._policy == "single-numa-node":
            dimensions = [[hint for hint in one if _is_single(hint)] for one in dimensions]
        best = self._best(dimensions) or Hint(self._all, False)
        if self._policy == "single-numa-node" and best.nodes == self._all:
            best = Hint(None, best.preferred)
        return best, best.preferred or self._policy == "best-effort"

    def _best(self, dimensions: Sequence[Sequence[Hint]]) -> Hint | None:
        """Combines hints one resource at a time, deduplicating intermediate results."""
        reached: dict[tuple[int, int | None, bool], None] = {(self._all, None, True): None}
        for hints in dimensions:
            further: dict[tuple[int, int | None, bool], None] = {}
            for nodes, first, preferred in reached:
                for hint in hints:
                    good = preferred and hint.preferred
                    if hint.nodes is None:
                        further[nodes, first if good else None, good] = None
                    elif nodes & hint.nodes:
                        # A merged hint is preferred only if all masks are identical.
                        good = good and first in (None, hint.nodes)
                        further[nodes & hint.nodes, hint.nodes if good else None, good] = None
            reached = further
        least = max((min(found) for one in dimensions if (found := _sizes(one))), default=0)
        best: Hint | None = None
        for nodes, _, preferred in reached:
            candidate = Hint(nodes, preferred)
            best = candidate if best is None else self._better(best, candidate, least)
        return best

    def _better(self, current: Hint, candidate: Hint, least: int) -> Hint:
        """Picks the better hint. ``least`` is the minimum node count of the most demanding resource."""
        if current.preferred != candidate.preferred:
            return current if current.preferred else candidate
        have, other = _size(current), _size(candidate)
        if current.preferred or have > least or have == other:
            return self._narrower(current, candidate)
        if have == least or other > least:
            return current
        return candidate if other > have else current

    def _narrower(self, current: Hint, candidate: Hint) -> Hint:
        def key(hint: Hint) -> tuple[int, Fraction, int]:
            assert hint.nodes is not None
            way = self._average_distance(hint.nodes) if self._closest else Fraction(0)
            return _size(hint), way, hint.nodes

        return min(current, candidate, key=key)

    def _average_distance(self, mask: int) -> Fraction:
        """Returns the average distance between the NUMA nodes of a mask."""
        nodes = nodes_of(mask)
        ways = [self._machine.nodes[one].distances[other] for one in nodes for other in nodes]
        return Fraction(sum(ways), len(ways))


def _dimensions(hints: Hints) -> list[Sequence[Hint]]:
    if not hints:
        return [[ANYWHERE]]
    return [[ANYWHERE] if one is None else one or [Hint(None, False)] for one in hints.values()]


def _is_single(hint: Hint) -> bool:
    return hint.preferred and (hint.nodes is None or hint.nodes.bit_count() == 1)


def _size(hint: Hint) -> int:
    return (hint.nodes or 0).bit_count()


def _sizes(hints: Iterable[Hint]) -> list[int]:
    return [hint.nodes.bit_count() for hint in hints if hint.nodes is not None]
