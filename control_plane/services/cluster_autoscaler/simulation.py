"""Simulates adding and removing nodes, with the scheduler's own node table and filters."""

import copy
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from control_plane.api import quantity, v1
from control_plane.api.meta import Object, name_of
from control_plane.api.node_storage import NODE_LABEL
from control_plane.scheduler import filters
from control_plane.scheduler.filters import FilterResult, View, run_filters
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.plugins import FILTERS
from control_plane.scheduler.pod_info import PodInfo, parse
from control_plane.scheduler.volumes import Volumes


def _no_labels(namespace: str) -> Mapping[str, str]:
    return {}


class Cluster(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of the API objects that the autoscaler needs."""

    nodes: Sequence[v1.Node]
    pods: Sequence[v1.Pod]
    daemon_sets: Sequence[v1.DaemonSet] = ()
    budgets: Sequence[Object] = ()
    volumes: Volumes = msgspec.field(default_factory=Volumes)
    namespace_labels: Callable[[str], Mapping[str, str]] = _no_labels


class Simulation:
    """A private copy of the scheduler's state. Changing it does not affect the cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self.table = NodeTable()
        self._scheduler_view = View(
            self.table, cluster.namespace_labels, _volumes_with_new_node_capacity(cluster)
        )
        for node in cluster.nodes:
            self.table.set_node(node)
        for pod in cluster.pods:
            node_name = pod["spec"].get("nodeName") or (pod.get("status") or {}).get("nominatedNodeName")
            if node_name and not is_pod_terminated(pod):
                self.table.add_pod(parse(pod), node_name)

    def run_filters(self, info: PodInfo) -> FilterResult:
        """Runs the scheduler's filters for a pod."""
        return run_filters(self._scheduler_view, info, FILTERS)

    def place_pod(self, info: PodInfo) -> str:
        """Put a pod where it fits and return the node's name; empty when it fits nowhere."""
        if info.claims and self._scheduler_view.volumes.pvc_unschedulable_reason(info):
            return ""
        feasible_mask = self.run_filters(info).fits
        if not feasible_mask.any():
            return ""
        name = self.table.node_names[int(feasible_mask.argmax())]
        self.table.add_pod(info, name)
        return name

    def reasons_for_new_node(self, info: PodInfo, node: v1.Node) -> tuple[str, ...]:
        """Returns why a pod would not fit on a prospective node."""
        if info.claims and (problem := self._scheduler_view.volumes.pvc_unschedulable_reason(info)):
            return (problem,)
        self.table.set_node(node)
        try:
            mask = self.table.live_rows_mask.copy()
            mask[:] = False
            mask[self.table.row_by_node_name[name_of(node)]] = True
            return tuple(run_filters(self._scheduler_view, info, FILTERS, mask).reasons)
        finally:
            self.table.remove_node(name_of(node))

    def unschedulable_reason(self, info: PodInfo) -> str:
        """Why a pod fits nowhere, whatever nodes there are."""
        return self._scheduler_view.volumes.pvc_unschedulable_reason(info) if info.claims else ""

    def filter_failures_by_node(self, info: PodInfo) -> dict[str, tuple[str, ...]]:
        """Returns all filter failures for each existing node. DRA devices are not considered."""
        failures: dict[str, list[str]] = {name: [] for name in self.table.row_by_node_name}
        for plugin in FILTERS:
            if plugin == "DynamicResources":
                continue
            for reason, failed_mask in filters.FILTERS[plugin](self._scheduler_view, info).items():
                for name, row in self.table.row_by_node_name.items():
                    if failed_mask[row]:
                        failures[name].append(reason)
        return {name: tuple(reasons) for name, reasons in failures.items()}

    def remove_pods(self, pods: Iterable[PodInfo]) -> None:
        for info in pods:
            self.table.remove_pod(info.uid)


def _volumes_with_new_node_capacity(cluster: Cluster) -> Volumes:
    """Returns the volumes, assuming that new nodes get the largest current local storage capacity."""
    largest_by_class: dict[str, Object] = {}
    for capacity in cluster.volumes.list_storage_capacities():
        if NODE_LABEL in ((capacity.get("nodeTopology") or {}).get("matchLabels") or {}):
            largest_capacity = largest_by_class.setdefault(capacity["storageClassName"], capacity)
            if quantity.compare(capacity["capacity"], largest_capacity["capacity"]) > 0:
                largest_by_class[capacity["storageClassName"]] = capacity
    if not largest_by_class:
        return cluster.volumes
    present_nodes = [name_of(node) for node in cluster.nodes]
    new_nodes_only = {"key": "kubernetes.io/hostname", "operator": "NotIn", "values": present_nodes}
    assumed_capacities = [
        {**capacity, "nodeTopology": {"matchExpressions": [new_nodes_only]}}
        for capacity in largest_by_class.values()
    ]
    volumes = copy.copy(cluster.volumes)
    volumes.list_storage_capacities = lambda: (
        *cluster.volumes.list_storage_capacities(),
        *assumed_capacities,
    )
    return volumes


def is_pod_terminated(pod: v1.Pod) -> bool:
    return (pod.get("status") or {}).get("phase") in ("Succeeded", "Failed")
