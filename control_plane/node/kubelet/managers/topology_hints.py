"""The Topology Manager's policies, which merge all providers' hints into one NUMA affinity.

Source: kubernetes pkg/kubelet/cm/topologymanager (policy*.go, numa_info.go, bitmask).
"""

from collections.abc import Iterable, Mapping, Sequence
from fractions import Fraction
from typing import Final, Literal

import msgspec

from control_plane.node.kubelet.managers.topology import Topology, numa_mask_of, numa_nodes_of

type Policy = Literal["none", "best-effort", "restricted", "single-numa-node"]


class Hint(msgspec.Struct, frozen=True):
    """A NUMA node mask, or None for any. It is ``preferred`` if it would be minimal on an idle machine."""

    nodes: int | None
    preferred: bool


ANY_NUMA_NODE: Final = Hint(None, True)
NO_AFFINITY: Final = Hint(None, False)
"""The hint that is used without a Topology Manager policy."""

type Hints = Mapping[str, Sequence[Hint] | None]
"""Hints by resource. None means no preference, and an empty list means that no placement works."""


class HintMerger:
    """Merges hints under a policy. ``closest`` breaks ties between equal sizes by NUMA distance."""

    def __init__(self, machine: Topology, policy: Policy, *, closest: bool = False) -> None:
        self._topology, self._policy = machine, policy
        self._all_numa_nodes_mask = numa_mask_of(machine.nodes)
        self._prefer_closest_numa_nodes = closest and policy != "single-numa-node"

    def merge_hints(self, provider_hints: Iterable[Hints]) -> tuple[Hint, bool]:
        """Returns the best hint and whether the policy admits the pod."""
        hints_by_resource = [
            candidates for hints in provider_hints for candidates in _hints_per_resource(hints)
        ]
        if self._policy == "single-numa-node":
            hints_by_resource = [
                [numa_hint for numa_hint in resource_hints if _is_preferred_single_node(numa_hint)]
                for resource_hints in hints_by_resource
            ]
        best_hint = self._best_merged_hint(hints_by_resource) or Hint(self._all_numa_nodes_mask, False)
        if self._policy == "single-numa-node" and best_hint.nodes == self._all_numa_nodes_mask:
            best_hint = Hint(None, best_hint.preferred)
        return best_hint, best_hint.preferred or self._policy == "best-effort"

    def _best_merged_hint(self, hints_by_resource: Sequence[Sequence[Hint]]) -> Hint | None:
        """Combines hints one resource at a time, deduplicating intermediate results."""
        merged_hints: dict[tuple[int, int | None, bool], None] = {
            (self._all_numa_nodes_mask, None, True): None
        }
        for hints in hints_by_resource:
            next_merged: dict[tuple[int, int | None, bool], None] = {}
            for nodes, first_mask, is_preferred in merged_hints:
                for numa_hint in hints:
                    all_preferred = is_preferred and numa_hint.preferred
                    if numa_hint.nodes is None:
                        next_merged[nodes, first_mask if all_preferred else None, all_preferred] = None
                    elif nodes & numa_hint.nodes:
                        # A merged hint is preferred only if all masks are identical.
                        all_preferred = all_preferred and first_mask in (None, numa_hint.nodes)
                        next_merged[
                            nodes & numa_hint.nodes, numa_hint.nodes if all_preferred else None, all_preferred
                        ] = None
            merged_hints = next_merged
        min_nodes = max(
            (
                min(counts)
                for resource_hints in hints_by_resource
                if (counts := _numa_node_counts(resource_hints))
            ),
            default=0,
        )
        best_hint: Hint | None = None
        for nodes, _, is_preferred in merged_hints:
            candidate = Hint(nodes, is_preferred)
            best_hint = (
                candidate if best_hint is None else self._pick_better_hint(best_hint, candidate, min_nodes)
            )
        return best_hint

    def _pick_better_hint(self, current_hint: Hint, candidate: Hint, min_nodes: int) -> Hint:
        """Picks the better hint. ``min_nodes`` is the minimum node count of the most demanding resource."""
        if current_hint.preferred != candidate.preferred:
            return current_hint if current_hint.preferred else candidate
        current_count, candidate_count = _numa_node_count(current_hint), _numa_node_count(candidate)
        if current_hint.preferred or current_count > min_nodes or current_count == candidate_count:
            return self._pick_narrower_hint(current_hint, candidate)
        if current_count == min_nodes or candidate_count > min_nodes:
            return current_hint
        return candidate if candidate_count > current_count else current_hint

    def _pick_narrower_hint(self, current_hint: Hint, candidate: Hint) -> Hint:
        def hint_sort_key(numa_hint: Hint) -> tuple[int, Fraction, int]:
            assert numa_hint.nodes is not None
            distance = (
                self._average_distance(numa_hint.nodes) if self._prefer_closest_numa_nodes else Fraction(0)
            )
            return _numa_node_count(numa_hint), distance, numa_hint.nodes

        return min(current_hint, candidate, key=hint_sort_key)

    def _average_distance(self, mask: int) -> Fraction:
        """Returns the average distance between the NUMA nodes of a mask."""
        nodes = numa_nodes_of(mask)
        distances = [self._topology.nodes[node].distances[peer] for node in nodes for peer in nodes]
        return Fraction(sum(distances), len(distances))


def _hints_per_resource(hints: Hints) -> list[Sequence[Hint]]:
    if not hints:
        return [[ANY_NUMA_NODE]]
    return [
        [ANY_NUMA_NODE] if numa_hint is None else numa_hint or [Hint(None, False)]
        for numa_hint in hints.values()
    ]


def _is_preferred_single_node(numa_hint: Hint) -> bool:
    return numa_hint.preferred and (numa_hint.nodes is None or numa_hint.nodes.bit_count() == 1)


def _numa_node_count(numa_hint: Hint) -> int:
    return (numa_hint.nodes or 0).bit_count()


def _numa_node_counts(hints: Iterable[Hint]) -> list[int]:
    return [numa_hint.nodes.bit_count() for numa_hint in hints if numa_hint.nodes is not None]
