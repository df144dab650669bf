"""Tracks nominated pods, which are expected to run on a node but are not bound yet.

A nomination comes from preemption or from another component. It reserves capacity against pods of lower or
equal priority, during both filtering and preemption.

Source: k8s.io/kubernetes/pkg/scheduler/backend/queue/nominator.go, framework/runtime/framework.go
(RunFilterPluginsWithNominatedPods).
"""

from collections.abc import Sequence

import msgspec

from control_plane.scheduler.filters import FilterResult, View, run_filters
from control_plane.scheduler.node_table import Mask, NodeTable
from control_plane.scheduler.pod_info import PodInfo


class Nominations:
    """The pending pods that have a nominated node."""

    def __init__(self, table: NodeTable) -> None:
        self._node_table = table
        self._nominated_pods: dict[str, PodInfo] = {}

    def put(self, info: PodInfo, node: str) -> bool:
        """Nominates a node for the pod. An empty name clears the nomination.

        Returns whether an earlier nomination ended, moved or now has another version of the pod. Any of these
        can make other pods schedulable.
        """
        previous = self._nominated_pods.get(info.uid)
        has_changed = previous is not None and (previous is not info or previous.nominated_node != node)
        info.nominated_node = node
        if node:
            self._nominated_pods[info.uid] = info
        else:
            self.remove_nomination(info.uid)
        return has_changed

    def remove_nomination(self, uid: str) -> bool:
        """Forgets a bound or deleted pod, and returns whether it had a nomination."""
        return self._nominated_pods.pop(uid, None) is not None

    def pod_uids_for_node(self, node: str) -> list[str]:
        """Returns the UIDs of the pods that are nominated for a node."""
        return [uid for uid, info in self._nominated_pods.items() if info.nominated_node == node]

    def equal_or_higher_priority_pods(self, info: PodInfo) -> list[PodInfo]:
        """Returns the nominated pods of equal or higher priority, whose capacity this pod must not use."""
        return [
            nominee
            for uid, nominee in self._nominated_pods.items()
            if uid != info.uid
            and nominee.priority >= info.priority
            and nominee.nominated_node in self._node_table.row_by_node_name
            and not self._node_table.node_of_pod(uid)
        ]

    def lower_priority_pods(self, info: PodInfo, node: str) -> list[PodInfo]:
        """Returns the lower-priority pods that are nominated for a node."""
        return [
            nominee
            for nominee in self._nominated_pods.values()
            if nominee.nominated_node == node and nominee.priority < info.priority
        ]


def filter_with_nominated_pods(
    view: View,
    info: PodInfo,
    enabled: Sequence[str],
    rivals: Sequence[PodInfo],
    candidates: Mask | None = None,
) -> FilterResult:
    """Runs the filters as if the nominated pods were already on their nodes.

    A pod with affinity or spread constraints must also fit without them, because they may never be bound.
    """
    if not rivals:
        return run_filters(view, info, enabled, candidates)
    for nominee in rivals:
        view.table.add_pod(nominee, nominee.nominated_node)
    try:
        result = run_filters(view, info, enabled, candidates)
    finally:
        for nominee in rivals:
            view.table.remove_pod(nominee.uid)
    if not result.fits.any() or not (info.affinity or any(item.hard for item in info.spread)):
        return result
    base_result = run_filters(view, info, enabled, result.fits)
    reasons = dict(result.reasons)
    for reason, count in base_result.reasons.items():
        reasons[reason] = reasons.get(reason, 0) + count
    return msgspec.structs.replace(
        result,
        fits=base_result.fits,
        reasons=reasons,
        unresolvable=result.unresolvable | base_result.unresolvable,
        plugins=result.plugins | base_result.plugins,
    )
