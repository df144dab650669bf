"""Evicts pods from nodes with a ``NoExecute`` taint, once their tolerations expire.

Toleration periods count from when this process first sees a taint, and never from ``timeAdded``. A taint may
be as old as an outage of the whole cluster, during which its node had no chance to recover.

Source: kubernetes pkg/controller/tainteviction.
"""

from collections.abc import Iterable
from datetime import datetime

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    ObjectKey,
    format_time,
    is_condition_true,
    is_deleting,
    key_of,
    metadata,
    name_of,
)
from control_plane.api.resources import NODES, PODS
from control_plane.api.tolerations import tolerates_taint
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.client.rest import STRATEGIC
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.node.lifecycle import taints_of
from control_plane.controller_manager.pods import index_by_node

_NOT_READY, _UNREACHABLE = "node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"


def min_toleration_seconds(pod: v1.Pod, taints: Iterable[v1.Taint]) -> float | None:
    """Returns how many seconds the pod tolerates the NoExecute taints, or None for forever."""
    tolerations = (pod.get("spec") or {}).get("tolerations") or ()
    periods = []
    for taint in taints:
        if taint["effect"] != "NoExecute":
            continue
        # As in upstream, only the first matching toleration counts for each taint.
        toleration = next((item for item in tolerations if tolerates_taint(item, taint)), None)
        if toleration is None:
            return 0.0
        if (seconds := toleration.get("tolerationSeconds")) is not None:
            periods.append(float(max(seconds, 0)))
    return min(periods, default=None)


def seconds_until_eviction(
    pod: v1.Pod,
    taints: Iterable[v1.Taint],
    first_seen: dict[str, datetime],
    now: datetime,
    limits: dict[str, float] | None = None,
) -> float | None:
    """Returns the time until the pod's first toleration expires, or None if none does.

    Each taint has its own period. ``first_seen`` keeps when they were first observed, and is updated unless
    the result is None. A node that changes between not ready and unreachable does not get a new period.
    ``limits`` keeps the length of each running period by taint key, so that editing the pod cannot extend it.
    """
    limits = {} if limits is None else limits
    start_times, lengths, remaining_seconds = {}, {}, []
    for taint in taints:
        if (seconds := min_toleration_seconds(pod, [taint])) is None:
            continue
        name = _toleration_period_key(taint)
        start_times[name] = first_seen.get(name, now)
        lengths[taint["key"]] = min(seconds, limits.get(taint["key"], seconds))
        remaining_seconds.append(lengths[taint["key"]] - (now - start_times[name]).total_seconds())
    limits.clear()
    limits.update(lengths)
    if remaining_seconds:
        first_seen.clear()
        first_seen.update(start_times)
    return min(remaining_seconds, default=None)


def _toleration_period_key(taint: v1.Taint) -> str:
    return _NOT_READY if taint["key"] == _UNREACHABLE else taint["key"]


def _is_outage_taint(taint: v1.Taint) -> bool:
    return taint["effect"] == "NoExecute" and taint["key"] in (_NOT_READY, _UNREACHABLE)


def _is_evicted(pod: v1.Pod) -> bool:
    """Returns whether the pod is terminating and already marked as disrupted."""
    return is_deleting(pod) and is_condition_true(pod, "DisruptionTarget")


class TaintEvictionController:
    """Deletes pods when their toleration of a node's NoExecute taints is missing or expires."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._recorder = context.recorder("taint-eviction-controller")
        self._controller: Controller[ObjectKey] = Controller(
            "taint-eviction-controller", self.reconcile, workers=8, clock=context.clock
        )
        self._grace_period = context.options.node_monitor_grace_period
        #: The nodes that were ready but still tainted at startup, and until when their pods are spared.
        self._recovered_nodes: dict[str, float] = {}
        # When each pod's taints were first observed.
        self._taint_first_seen_by_pod: dict[ObjectKey, dict[str, datetime]] = {}
        self._toleration_seconds_by_pod: dict[ObjectKey, dict[str, float]] = {}
        self._node_informer: Informer[v1.Node] = context.informers.informer(NODES)
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._pod_informer.add_index("nodeName", index_by_node)
        self._node_informer.add_handler(on_add=self._on_node, on_update=self._on_node_updated)
        self._pod_informer.add_handler(
            on_add=lambda pod: self._controller.enqueue(key_of(pod)),
            on_update=self._on_pod_updated,
            on_delete=self._on_pod_deleted,
        )

    async def run(self) -> None:
        await self._node_informer.wait_for_sync()
        await self._pod_informer.wait_for_sync()
        deadline = self._clock.monotonic() + self._grace_period
        self._recovered_nodes = {
            name_of(node): deadline
            for node in self._node_informer.lister.list()
            if is_condition_true(node, "Ready") and any(map(_is_outage_taint, taints_of(node)))
        }
        await self._controller.run()

    def _on_node(self, node: v1.Node) -> None:
        for pod in self._pod_informer.lister.by_index("nodeName", name_of(node)):
            self._controller.enqueue(key_of(pod))

    def _on_node_updated(self, old: v1.Node, new: v1.Node) -> None:
        if taints_of(old) != taints_of(new):
            self._on_node(new)

    def _on_pod_deleted(self, pod: v1.Pod) -> None:
        self._forget_toleration_periods(key_of(pod))

    def _forget_toleration_periods(self, key: ObjectKey) -> bool:
        """Drops a pod's toleration periods, and returns whether any was running."""
        self._toleration_seconds_by_pod.pop(key, None)
        return bool(self._taint_first_seen_by_pod.pop(key, None))

    def _on_pod_updated(self, old: v1.Pod, new: v1.Pod) -> None:
        if old["spec"].get("nodeName") != new["spec"].get("nodeName") or old["spec"].get(
            "tolerations"
        ) != new["spec"].get("tolerations"):
            self._controller.enqueue(key_of(new))

    async def reconcile(self, key: ObjectKey) -> float | None:
        pod = self._pod_informer.lister.get_by_key(key)
        if pod is None or _is_evicted(pod):
            self._forget_toleration_periods(key)
            return None
        node = self._node_informer.lister.get(str((pod.get("spec") or {}).get("nodeName") or ""))
        taints = [taint for taint in taints_of(node or {}) if taint["effect"] == "NoExecute"]
        first_seen, limits = (
            self._taint_first_seen_by_pod.setdefault(key, {}),
            self._toleration_seconds_by_pod.setdefault(key, {}),
        )
        remaining_seconds = seconds_until_eviction(pod, taints, first_seen, self._clock.now(), limits)
        if remaining_seconds is None:
            if self._forget_toleration_periods(key):
                self._recorder.event(
                    pod, "Normal", "TaintManagerEviction", f"Cancelling deletion of Pod {key}"
                )
            return None
        if node is not None and all(map(_is_outage_taint, taints)):
            # The node lifecycle controller is about to remove the taint of a node that has recovered.
            spared_until = self._recovered_nodes.get(name_of(node), float("-inf"))
            remaining_seconds = max(remaining_seconds, spared_until - self._clock.monotonic())
        if remaining_seconds > 0:
            return remaining_seconds
        self._recorder.event(pod, "Normal", "TaintManagerEviction", f"Marking for deletion Pod {key}")
        await self._evict_pod(pod, key)
        self._forget_toleration_periods(key)
        return None

    async def _evict_pod(self, pod: v1.Pod, key: ObjectKey) -> None:
        condition: v1.PodCondition = {
            "type": "DisruptionTarget",
            "status": "True",
            "observedGeneration": metadata(pod).get("generation", 0),
            "reason": "DeletionByTaintManager",
            "message": "Taint manager: deleting due to NoExecute taint",
            "lastTransitionTime": format_time(self._clock.now()),
        }
        try:
            await self._client.patch(
                PODS,
                key.name,
                {"metadata": {"uid": metadata(pod)["uid"]}, "status": {"conditions": [condition]}},
                key.namespace,
                patch_type=STRATEGIC,
                subresource="status",
            )
            await self._client.delete(PODS, key.name, key.namespace, uid=str(metadata(pod)["uid"]))
        except StatusError as error:
            if not is_not_found(error) and error.code != 409:
                raise
