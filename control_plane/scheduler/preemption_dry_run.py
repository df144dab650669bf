"""Simulates removing pods from a node to see whether a preemptor would fit.

Most victims matter only through their resources and ports, which are tracked without changing the node table.
The other filters run once for all nodes, and again only for a victim that affects them. Such a victim is
removed from the table and restored at the end.
"""

import itertools
from collections.abc import Iterable, Iterator, Sequence

from control_plane.scheduler import filters
from control_plane.scheduler.devices.claims import has_no_device_plugin
from control_plane.scheduler.filters import View
from control_plane.scheduler.node_table import Reasons
from control_plane.scheduler.pod_info import PodInfo
from control_plane.scheduler.queue import EXTENDER

_SIMULATED_FILTERS = ("NodePorts", "NodeResourcesFit")
#: A filter's name for the queue, and its reasons. Both are empty if no filter fails.
type _Failure = tuple[str, Sequence[str]]


class DryRun:
    """The state that one preemptor's dry runs share across nodes.

    ``rivals`` are the nominated pods whose capacity it must not use.
    """

    def __init__(
        self, view: View, info: PodInfo, enabled: Sequence[str], rivals: Sequence[PodInfo] = ()
    ) -> None:
        self.cluster_view, self.preemptor, self.nominated_pods = view, info, rivals
        self.is_fit_filter_enabled, self.is_ports_filter_enabled = (
            ("NodeResourcesFit" in enabled),
            ("NodePorts" in enabled),
        )
        self._other_filters = [name for name in enabled if name not in _SIMULATED_FILTERS]
        self.initial_filter_results = list(self.run_other_filters())
        #: The filters, other than those for resources and ports, that have rejected a node.
        self.rejecting_filters: set[str] = set()

    def run_other_filters(self) -> Iterator[Reasons]:
        """Runs all filters except those for resources and ports, with the nominated pods in place.

        If the pod could depend on them, the filters also run without them, because they may never be bound.
        """
        table = self.cluster_view.table
        for nominee in self.nominated_pods:
            table.add_pod(nominee, nominee.nominated_node)
        try:
            results = [
                self.cluster_view.filters[name](self.cluster_view, self.preemptor)
                for name in self._other_filters
            ]
        finally:
            for nominee in self.nominated_pods:
                table.remove_pod(nominee.uid)
        yield from results
        if self.nominated_pods and (
            self.preemptor.affinity or any(item.hard for item in self.preemptor.spread)
        ):
            yield from (
                self.cluster_view.filters[name](self.cluster_view, self.preemptor)
                for name in self._other_filters
            )

    def matters(self, other: PodInfo) -> bool:
        """Returns whether another pod affects the preemptor beyond resources and ports."""
        info, namespace_labels = self.preemptor, self.cluster_view.namespace_labels
        if (info.claims and other.claims) or (info.disks and other.disks):
            return True
        if any(
            item.hard and other.namespace == info.namespace and item.selector.matches(other.labels)
            for item in info.spread
        ):
            return True
        terms = (*info.affinity, *info.anti_affinity)
        if terms and any(
            term.matches(other.namespace, other.labels, namespace_labels(other.namespace)) for term in terms
        ):
            return True
        return any(
            term.matches(info.namespace, info.labels, namespace_labels(info.namespace))
            for term in other.anti_affinity
        )

    def first_failure(self, results: Iterable[Reasons], row: int) -> _Failure:
        """Returns the first filter in the results of ``run_other_filters`` that rejects a node."""
        for name, reasons in zip(itertools.cycle(self._other_filters), results):
            row_reasons = [reason for reason, failed_mask in reasons.items() if failed_mask[row]]
            if row_reasons:
                return EXTENDER if name in self.cluster_view.custom_filter_names else name, row_reasons
        return "", ()


class NodeDryRun:
    """Simulates removing and re-adding pods on one node. Call ``restore_removed_pods`` when done."""

    def __init__(self, trials: DryRun, row: int) -> None:
        self._dry_run, self._row = trials, row
        table, info = trials.cluster_view.table, trials.preemptor
        self._node_name = table.node_names[row]
        pod_request = (
            {"pods": 1, **filters.counted_requests(trials.cluster_view, info)}
            if trials.is_fit_filter_enabled
            else {}
        )
        for name in trials.cluster_view.devices.dra_extended_resources(info):
            if has_no_device_plugin(table, name, row):
                pod_request.pop(name, None)
        self._pod_request = pod_request
        self._free_resources = {
            name: int(table.allocatable[name][row] - table.requested_resources[name][row])
            for name in pod_request
        }
        self._preemptor_host_ports = info.ports if trials.is_ports_filter_enabled else ()
        self._used_host_ports = dict(table.used_host_ports[row]) if self._preemptor_host_ports else {}
        #: The cached failure of the other filters, or None if they must run again.
        self._cached_failure: _Failure | None = trials.first_failure(trials.initial_filter_results, row)
        #: The pods that were removed from the table, with their nodes.
        self._removed_pods: dict[str, tuple[PodInfo, str]] = {}
        for nominee in trials.nominated_pods:
            if nominee.nominated_node == self._node_name:
                self._account_pod(nominee, -1)

    def remove_pods(self, pods: Iterable[PodInfo]) -> None:
        """Simulates evicting pods, which may be on other nodes."""
        table = self._dry_run.cluster_view.table
        for pod_info in pods:
            node = table.node_of_pod(pod_info.uid)
            if node == self._node_name:
                self._account_pod(pod_info, 1)
            if self._dry_run.matters(pod_info):
                table.remove_pod(pod_info.uid)
                self._removed_pods[pod_info.uid] = pod_info, node
                self._cached_failure = None

    def add_pods_back(self, pods: Iterable[PodInfo]) -> None:
        table = self._dry_run.cluster_view.table
        for pod_info in pods:
            if pod_info.uid in self._removed_pods:
                table.add_pod(*self._removed_pods.pop(pod_info.uid))
                self._cached_failure = None
            if table.node_of_pod(pod_info.uid) == self._node_name:
                self._account_pod(pod_info, -1)

    def _account_pod(self, pod_info: PodInfo, sign: int) -> None:
        for name in self._free_resources:
            self._free_resources[name] += sign * (1 if name == "pods" else pod_info.requests.get(name, 0))
        if self._preemptor_host_ports:
            for port in pod_info.ports:
                self._used_host_ports[port] = self._used_host_ports.get(port, 0) - sign

    def failure_reasons(self) -> Sequence[str]:
        """Returns the reasons of the first filter that the preemptor currently fails."""
        if self._preemptor_host_ports:
            used_ports = [port for port, count in self._used_host_ports.items() if count > 0]
            if any(
                own_port.conflicts_with(port)
                for port in used_ports
                for own_port in self._preemptor_host_ports
            ):
                return (filters.NO_PORTS,)
        insufficient_resources = [
            name for name, request in self._pod_request.items() if self._free_resources[name] < request
        ]
        if insufficient_resources:
            return [
                filters.TOO_MANY_PODS if name == "pods" else f"Insufficient {name}"
                for name in insufficient_resources
            ]
        if self._cached_failure is None:
            self._cached_failure = self._dry_run.first_failure(self._dry_run.run_other_filters(), self._row)
        name, reasons = self._cached_failure
        if reasons:
            self._dry_run.rejecting_filters.add(name)
        return reasons

    def restore_removed_pods(self) -> None:
        self.add_pods_back([pod_info for pod_info, _ in self._removed_pods.values()])
