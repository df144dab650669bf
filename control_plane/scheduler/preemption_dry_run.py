"""Simulates removing pods from a node to see whether a preemptor would fit.

Most victims matter only through their resources and ports, which are tracked without changing the node table.
The other filters run once for all nodes, and again only for a victim that affects them. Such a victim is
removed from the table and restored at the end.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from control_plane.scheduler import filters
from control_plane.scheduler.devices.claims import lacks
from control_plane.scheduler.filters import View
from control_plane.scheduler.node_table import Reasons
from control_plane.scheduler.pod_info import PodInfo

_SIMULATED_FILTERS = ("NodePorts", "NodeResourcesFit")


class DryRun:
    """The state that one preemptor's dry runs share across nodes.

    ``rivals`` are the nominated pods whose capacity it must not use.
    """

    def __init__(
        self, view: View, info: PodInfo, enabled: Sequence[str], rivals: Sequence[PodInfo] = ()
    ) -> None:
        self.view, self.info, self.rivals = view, info, rivals
        self.has_fit, self.has_ports = ("NodeResourcesFit" in enabled), ("NodePorts" in enabled)
        self._beyond = [name for name in enabled if name not in _SIMULATED_FILTERS]
        self.at_first = list(self.look())

    def look(self) -> Iterator[Reasons]:
        """Runs all filters except those for resources and ports, with the nominated pods in place.

        If the pod could depend on them, the filters also run without them, because they may never be bound.
        """
        table = self.view.table
        for other in self.rivals:
            table.add_pod(other, other.nominated_node)
        try:
            found = [self.view.filters[name](self.view, self.info) for name in self._beyond]
        finally:
            for other in self.rivals:
                table.remove_pod(other.uid)
        yield from found
        if self.rivals and (self.info.affinity or any(item.hard for item in self.info.spread)):
            yield from (self.view.filters[name](self.view, self.info) for name in self._beyond)

    def matters(self, other: PodInfo) -> bool:
        """Returns whether another pod affects the preemptor beyond resources and ports."""
        info, labels_of = self.info, self.view.namespace_labels
        if (info.claims and other.claims) or (info.disks and other.disks):
            return True
        if any(
            item.hard and other.namespace == info.namespace and item.selector.matches(other.labels)
            for item in info.spread
        ):
            return True
        wishes = (*info.affinity, *info.anti_affinity)
        if wishes and any(
            term.matches(other.namespace, other.labels, labels_of(other.namespace)) for term in wishes
        ):
            return True
        return any(
            term.matches(info.namespace, info.labels, labels_of(info.namespace))
            for term in other.anti_affinity
        )


def _first_reasons(found: Iterable[Reasons], row: int) -> Sequence[str]:
    """Returns the reasons of the first filter that rejects a node."""
    for reasons in found:
        here = [reason for reason, failed in reasons.items() if failed[row]]
        if here:
            return here
    return ()


class NodeDryRun:
    """Simulates removing and re-adding pods on one node. Call ``restore`` when done."""

    def __init__(self, trials: DryRun, row: int) -> None:
        self._trials, self._row = trials, row
        table, info = trials.view.table, trials.info
        self._node = table.names[row]
        wanted = {"pods": 1, **filters.counted_requests(trials.view, info)} if trials.has_fit else {}
        for name in trials.view.devices.claimed(info):
            if lacks(table, name, row):
                wanted.pop(name, None)
        self._wanted = wanted
        self._free = {name: int(table.allocatable[name][row] - table.requested[name][row]) for name in wanted}
        self._ports = info.ports if trials.has_ports else ()
        self._used = dict(table.ports[row]) if self._ports else {}
        #: The cached reasons of the other filters, or None if they must run again.
        self._said: Sequence[str] | None = _first_reasons(trials.at_first, row)
        #: The pods that were removed from the table, with their nodes.
        self._taken: dict[str, tuple[PodInfo, str]] = {}
        for other in trials.rivals:
            if other.nominated_node == self._node:
                self._count(other, -1)

    def take(self, pods: Iterable[PodInfo]) -> None:
        """Simulates evicting pods, which may be on other nodes."""
        table = self._trials.view.table
        for other in pods:
            node = table.where(other.uid)
            if node == self._node:
                self._count(other, 1)
            if self._trials.matters(other):
                table.remove_pod(other.uid)
                self._taken[other.uid] = other, node
                self._said = None

    def put_back(self, pods: Iterable[PodInfo]) -> None:
        table = self._trials.view.table
        for other in pods:
            if other.uid in self._taken:
                table.add_pod(*self._taken.pop(other.uid))
                self._said = None
            if table.where(other.uid) == self._node:
                self._count(other, -1)

    def _count(self, other: PodInfo, sign: int) -> None:
        for name in self._free:
            self._free[name] += sign * (1 if name == "pods" else other.requests.get(name, 0))
        if self._ports:
            for port in other.ports:
                self._used[port] = self._used.get(port, 0) - sign

    def problems(self) -> Sequence[str]:
        """Returns the reasons of the first filter that the preemptor currently fails."""
        if self._ports:
            used = [port for port, count in self._used.items() if count > 0]
            if any(mine.clashes(port) for port in used for mine in self._ports):
                return (filters.NO_PORTS,)
        short = [name for name, wanted in self._wanted.items() if self._free[name] < wanted]
        if short:
            return [filters.TOO_MANY_PODS if name == "pods" else f"Insufficient {name}" for name in short]
        if self._said is None:
            self._said = _first_reasons(self._trials.look(), self._row)
        return self._said

    def restore(self) -> None:
        self.put_back([other for other, _ in self._taken.values()])
