"""Selects exclusive CPUs, preferring whole sockets, NUMA nodes and cores.

Source: kubernetes pkg/kubelet/cm/cpumanager/cpu_assignment.go, KEP-2902 (spread over nodes).
"""

import math
import statistics
from collections.abc import Collection, Iterable, Sequence
from itertools import combinations

from control_plane.node.kubelet.cpuset import CpuSet
from control_plane.node.kubelet.managers.topology import Level, Topology


class NotEnoughCpus(Exception):
    """Fewer CPUs are free than requested."""


class _CpuAccumulator:
    """Moves CPUs from ``free`` to ``taken_cpus`` until none are ``needed``."""

    def __init__(self, machine: Topology, free: Iterable[int], needed: int) -> None:
        self.topology, self.free_cpus, self.needed_count = machine, set(free), needed
        self.taken_cpus: set[int] = set()
        sockets, nodes = (len(machine.group_cpus(level, machine.cpus)) for level in ("socket", "node"))
        self.topology_levels: tuple[Level, Level] = (
            ("node", "socket") if sockets >= nodes else ("socket", "node")
        )

    def take_cpus(self, cpus: Iterable[int]) -> None:
        selected_cpus = set(cpus)
        self.taken_cpus |= selected_cpus
        self.free_cpus -= selected_cpus
        self.needed_count -= len(selected_cpus)

    def _sort_groups_by_free_cpus(self, level: Level, within_cpus: Iterable[int]) -> list[int]:
        """Sorts the groups that have a CPU in ``within_cpus``, fewest free CPUs first."""
        sizes = self.topology.group_cpus(level, self.free_cpus)
        return sorted(self.topology.group_cpus(level, within_cpus), key=lambda part: (len(sizes[part]), part))

    def ordered_topology_groups(self, level: Level) -> list[int]:
        """Orders a topology level's groups, keeping those with the same parent together."""
        outer_level, inner_level = self.topology_levels
        if level == outer_level:
            return self._sort_groups_by_free_cpus(outer_level, self.free_cpus)
        wider_level = {inner_level: outer_level, "core": inner_level, "cache": "node"}[level]
        groups = self.topology.group_cpus(wider_level, self.free_cpus)
        parts = (
            group_id
            for parent in self.ordered_topology_groups(wider_level)
            for group_id in self._sort_groups_by_free_cpus(level, groups[parent])
        )
        return list(dict.fromkeys(parts))

    def take_full_groups(self, level: Level) -> None:
        """Takes entirely free groups while a whole group is still needed."""
        parts, free_cpus = self.topology.group_cpus(level, self.topology.cpus), frozenset(self.free_cpus)
        for group_id in self.ordered_topology_groups(level):
            if parts[group_id] <= free_cpus and self.needed_count >= len(parts[group_id]):
                self.take_cpus(parts[group_id])

    def take_partial_uncore_cache(self) -> None:
        """Takes the remaining CPUs from a single uncore cache, if possible."""
        threads_per_core = self.topology.cpus_per_core
        for cache in self.ordered_topology_groups("cache"):
            free_cpus = self.topology.group_cpus("cache", self.free_cpus).get(cache, set())
            cores = self.topology.group_cpus("core", free_cpus)
            needed_cores = sorted(cores)[: -(-self.needed_count // threads_per_core)]
            cpus = sorted(cpu for core in needed_cores for cpu in cores[core])
            if self.needed_count % 2 and threads_per_core > 1 and len(cpus) > self.needed_count:
                cpus.pop()
            if len(cpus) == self.needed_count:
                self.take_cpus(cpus)
                return

    def take_remaining_cpus(self) -> None:
        cores = self.topology.group_cpus("core", self.free_cpus)
        for cpu in [cpu for core in self.ordered_topology_groups("core") for cpu in sorted(cores[core])][
            : self.needed_count
        ]:
            self.take_cpus((cpu,))


def take_cpus_packed(
    machine: Topology, free: Collection[int], count: int, *, by_cache: bool = False
) -> CpuSet:
    """Packs CPUs as tightly as possible. ``by_cache`` minimizes the number of uncore caches.

    Raises: NotEnoughCpus.
    """
    if count > len(free):
        text = f"not enough cpus available to satisfy request: requested={count}, available={len(free)}"
        raise NotEnoughCpus(text)
    accumulator = _CpuAccumulator(machine, free, count)
    if count > 0:
        for level in accumulator.topology_levels:
            accumulator.take_full_groups(level)
        if by_cache and accumulator.needed_count:
            accumulator.take_full_groups("cache")
            if accumulator.needed_count:
                accumulator.take_partial_uncore_cache()
        if accumulator.needed_count:
            accumulator.take_full_groups("core")
        if accumulator.needed_count:
            accumulator.take_remaining_cpus()
    return frozenset(accumulator.taken_cpus)


def take_cpus_distributed(machine: Topology, free: Collection[int], count: int, group: int = 1) -> CpuSet:
    """Distributes CPUs evenly over the fewest NUMA nodes, in multiples of ``group``.

    Raises: NotEnoughCpus.
    """
    if count <= 0 or count > len(free) or count % group:
        return take_cpus_packed(machine, free, count)
    accumulator = _CpuAccumulator(machine, free, count)
    nodes = accumulator.ordered_topology_groups("node")
    all_nodes = len(machine.group_cpus("node", machine.cpus))
    cpus_per_node = math.ceil(math.ceil(len(machine.cpus) / group) / all_nodes)
    groups = count // group
    for size in range(math.ceil(groups / cpus_per_node), min(groups, len(nodes)) + 1):
        best_choice = _best_balanced_nodes(machine, free, nodes, size, count, group)
        if best_choice is None:
            continue
        node_set, extra_nodes = best_choice
        node_share = count // size // group * group
        for node in node_set:
            accumulator.take_cpus(
                take_cpus_packed(machine, machine.group_cpus("node", accumulator.free_cpus)[node], node_share)
            )
        while accumulator.needed_count:
            for node in extra_nodes:
                free_cpus = machine.group_cpus("node", accumulator.free_cpus).get(node, set())
                if accumulator.needed_count and len(free_cpus) >= group:
                    accumulator.take_cpus(take_cpus_packed(machine, free_cpus, group))
        return frozenset(accumulator.taken_cpus)
    return take_cpus_packed(machine, free, count)


def _best_balanced_nodes(
    machine: Topology, free_cpus: Collection[int], nodes: Sequence[int], size: int, count: int, group: int
) -> tuple[tuple[int, ...], tuple[int, ...]] | None:
    """Picks the NUMA nodes, and those that supply the remainder, that leave free CPUs best balanced."""
    free_by_node = {node: len(cpus) for node, cpus in machine.group_cpus("node", free_cpus).items()}
    cpus_per_node = count // size // group * group
    best_balance, best_choice = math.inf, None
    for node_set in combinations(nodes, size):
        if sum(free_by_node[node] // group for node in node_set) * group < count:
            continue
        if any(free_by_node[node] < cpus_per_node for node in node_set):
            continue
        remaining_by_node = {
            node: amount - (cpus_per_node if node in node_set else 0) for node, amount in free_by_node.items()
        }
        imbalance, extra_nodes = _distribute_remainder(
            remaining_by_node,
            [candidate for candidate in node_set if remaining_by_node[candidate] >= group],
            count - cpus_per_node * size,
            group,
        )
        if imbalance < best_balance:
            best_balance, best_choice = imbalance, (node_set, extra_nodes)
        if best_balance == 0:
            break
    return best_choice


def _distribute_remainder(
    remaining_by_node: dict[int, int], nodes: Sequence[int], count: int, group: int
) -> tuple[float, tuple[int, ...]]:
    if not count:
        return _free_cpu_imbalance(remaining_by_node), ()
    best_balance = math.inf
    best_choice: tuple[int, ...] = ()
    for size in range(len(nodes), 0, -1):
        for node_set in combinations(nodes, size):
            if sum(remaining_by_node[node] // group for node in node_set) * group < count:
                continue
            free_after, unassigned_count = dict(remaining_by_node), count
            while unassigned_count:
                for node in node_set:
                    if unassigned_count and free_after[node] >= group:
                        free_after[node] -= group
                        unassigned_count -= group
            if (imbalance := _free_cpu_imbalance(free_after)) < best_balance:
                best_balance, best_choice = imbalance, node_set
    return best_balance, best_choice


def _free_cpu_imbalance(remaining_by_node: dict[int, int]) -> float:
    return round(statistics.pstdev(remaining_by_node.values()), 3)
