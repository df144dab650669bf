"""Selects exclusive CPUs, preferring whole sockets, NUMA nodes and cores.

Source: kubernetes pkg/kubelet/cm/cpumanager/cpu_assignment.go, KEP-2902 (spread over nodes).
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Collection, Iterable, Sequence
from itertools import combinations

from control_plane.node.kubelet.cpuset import CpuSet
from control_plane.node.kubelet.managers.topology import Level, Topology


class NotEnoughCpus(Exception):
    """Fewer CPUs are free than requested."""


class _CpuAccumulator:
    """Moves CPUs from ``free`` to ``taken`` until none are ``needed``."""

    def __init__(self, machine: Topology, free: Iterable[int], needed: int) -> None:
        self.machine, self.free, self.needed = machine, set(free), needed
        self.taken: set[int] = set()
        sockets, nodes = (len(machine.groups(level, machine.cpus)) for level in ("socket", "node"))
        self.levels: tuple[Level, Level] = ("node", "socket") if sockets >= nodes else ("socket", "node")

    def take(self, cpus: Iterable[int]) -> None:
        taken = set(cpus)
        self.taken |= taken
        self.free -= taken
        self.needed -= len(taken)

    def _sorted(self, level: Level, inside: Iterable[int]) -> list[int]:
        """Sorts the groups that have a CPU in ``inside``, fewest free CPUs first."""
        sizes = self.machine.groups(level, self.free)
        return sorted(self.machine.groups(level, inside), key=lambda part: (len(sizes[part]), part))

    def order(self, level: Level) -> list[int]:
        """Orders a topology level's groups, keeping those with the same parent together."""
        outer, inner = self.levels
        if level == outer:
            return self._sorted(outer, self.free)
        wider = {inner: outer, "core": inner, "cache": "node"}[level]
        groups = self.machine.groups(wider, self.free)
        found = (part for one in self.order(wider) for part in self._sorted(level, groups[one]))
        return list(dict.fromkeys(found))

    def take_whole(self, level: Level) -> None:
        """Takes entirely free groups while a whole group is still needed."""
        parts, free = self.machine.groups(level, self.machine.cpus), frozenset(self.free)
        for part in self.order(level):
            if parts[part] <= free and self.needed >= len(parts[part]):
                self.take(parts[part])

    def take_part_of_cache(self) -> None:
        """Takes the remaining CPUs from a single uncore cache, if possible."""
        threads = self.machine.cpus_per_core
        for cache in self.order("cache"):
            inside = self.machine.groups("cache", self.free).get(cache, set())
            cores = self.machine.groups("core", inside)
            wanted = sorted(cores)[: -(-self.needed // threads)]
            cpus = sorted(cpu for core in wanted for cpu in cores[core])
            if self.needed % 2 and threads > 1 and len(cpus) > self.needed:
                cpus.pop()
            if len(cpus) == self.needed:
                self.take(cpus)
                return

    def take_rest(self) -> None:
        cores = self.machine.groups("core", self.free)
        for cpu in [cpu for core in self.order("core") for cpu in sorted(cores[core])][: self.needed]:
            self.take((cpu,))


def packed(machine: Topology, free: Collection[int], count: int, *, by_cache: bool = False) -> CpuSet:
    """Packs CPUs as tightly as possible. ``by_cache`` minimizes the number of uncore caches.

    Raises: NotEnoughCpus.
    """
    if count > len(free):
        text = f"not enough cpus available to satisfy request: requested={count}, available={len(free)}"
        raise NotEnoughCpus(text)
    taking = _CpuAccumulator(machine, free, count)
    if count > 0:
        for level in taking.levels:
            taking.take_whole(level)
        if by_cache and taking.needed:
            taking.take_whole("cache")
            if taking.needed:
                taking.take_part_of_cache()
        if taking.needed:
            taking.take_whole("core")
        if taking.needed:
            taking.take_rest()
    return frozenset(taking.taken)


def spread(machine: Topology, free: Collection[int], count: int, group: int = 1) -> CpuSet:
    """Distributes CPUs evenly over the fewest NUMA nodes, in multiples of ``group``.

    Raises: NotEnoughCpus.
    """
    if count <= 0 or count > len(free) or count % group:
        return packed(machine, free, count)
    taking = _CpuAccumulator(machine, free, count)
    nodes = taking.order("node")
    all_nodes = len(machine.groups("node", machine.cpus))
    per_node = math.ceil(math.ceil(len(machine.cpus) / group) / all_nodes)
    groups = count // group
    for size in range(math.ceil(groups / per_node), min(groups, len(nodes)) + 1):
        best = _best(machine, free, nodes, size, count, group)
        if best is None:
            continue
        chosen, rest = best
        each = count // size // group * group
        for node in chosen:
            taking.take(packed(machine, machine.groups("node", taking.free)[node], each))
        while taking.needed:
            for node in rest:
                inside = machine.groups("node", taking.free).get(node, set())
                if taking.needed and len(inside) >= group:
                    taking.take(packed(machine, inside, group))
        return frozenset(taking.taken)
    return packed(machine, free, count)


def _best(
    machine: Topology, free: Collection[int], nodes: Sequence[int], size: int, count: int, group: int
) -> tuple[tuple[int, ...], tuple[int, ...]] | None:
    """Picks the NUMA nodes, and those that supply the remainder, that leave free CPUs best balanced."""
    there = {node: len(cpus) for node, cpus in machine.groups("node", free).items()}
    each = count // size // group * group
    best, found = math.inf, None
    for chosen in combinations(nodes, size):
        if sum(there[node] // group for node in chosen) * group < count:
            continue
        if any(there[node] < each for node in chosen):
            continue
        left = {node: amount - (each if node in chosen else 0) for node, amount in there.items()}
        balance, rest = _left_over(
            left, [one for one in chosen if left[one] >= group], count - each * size, group
        )
        if balance < best:
            best, found = balance, (chosen, rest)
        if best == 0:
            break
    return found


def _left_over(
    left: dict[int, int], nodes: Sequence[int], count: int, group: int
) -> tuple[float, tuple[int, ...]]:
    if not count:
        return _imbalance(left), ()
    best = math.inf
    found: tuple[int, ...] = ()
    for size in range(len(nodes), 0, -1):
        for chosen in combinations(nodes, size):
            if sum(left[node] // group for node in chosen) * group < count:
                continue
            after, rest = dict(left), count
            while rest:
                for node in chosen:
                    if rest and after[node] >= group:
                        after[node] -= group
                        rest -= group
            if (balance := _imbalance(after)) < best:
                best, found = balance, chosen
    return best, found


def _imbalance(left: dict[int, int]) -> float:
    return round(statistics.pstdev(left.values()), 3)
