"""Deletes pods on deleted nodes, unscheduled terminating pods and excess terminated pods.

Source: k8s.io/kubernetes/pkg/controller/podgc.
"""

import logging

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    format_time,
    get_condition,
    is_deleting,
    key_of,
    metadata,
    name_of,
)
from control_plane.api.resources import NODES, PODS
from control_plane.client.informer import Informer
from control_plane.client.rest import STRATEGIC, Unavailable
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.node.lifecycle import taints_of
from control_plane.controller_manager.pods import is_pod_terminated, phase_of

log = logging.getLogger(__name__)

_PERIOD = 20.0
_QUARANTINE = 40.0
_OUT_OF_SERVICE = "node.kubernetes.io/out-of-service"


class PodGcController:
    """Periodically force-deletes the pods that no kubelet will clean up."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._terminated_pod_threshold = context.options.terminated_pod_gc_threshold
        self._node_informer: Informer[v1.Node] = context.informers.informer(NODES)
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._node_missing_since: dict[str, float] = {}

    async def run(self) -> None:
        await self._node_informer.wait_for_sync()
        await self._pod_informer.wait_for_sync()
        while True:
            await self.garbage_collect_pods()
            await self._clock.sleep(_PERIOD)

    async def garbage_collect_pods(self) -> None:
        """Runs one garbage collection pass."""
        pods = self._pod_informer.lister.list()
        missing_nodes = self._missing_nodes(pods)
        deleted_nodes = {name for name in missing_nodes if await self._is_node_deleted(name)}
        for pod in pods:
            node_name = str((pod.get("spec") or {}).get("nodeName") or "")
            if node_name in deleted_nodes:
                await self._fail_and_delete_pod(pod, "PodGC: node no longer exists")
            elif is_deleting(pod) and (not node_name or self._is_node_out_of_service(node_name)):
                await self._fail_and_delete_pod(pod)
        if self._terminated_pod_threshold > 0:
            finished_pods = sorted(
                (pod for pod in pods if is_pod_terminated(pod)), key=_evicted_then_oldest_sort_key
            )
            for pod in finished_pods[: max(0, len(finished_pods) - self._terminated_pod_threshold)]:
                await self._fail_and_delete_pod(pod)

    def _missing_nodes(self, pods: list[v1.Pod]) -> set[str]:
        """Returns the nodes that have pods but have been missing for longer than the quarantine."""
        now = self._clock.monotonic()
        bound_nodes = {str(name) for pod in pods if (name := (pod.get("spec") or {}).get("nodeName"))}
        missing_nodes = {name for name in bound_nodes if self._node_informer.lister.get(name) is None}
        self._node_missing_since = {name: self._node_missing_since.get(name, now) for name in missing_nodes}
        return {
            name
            for name, missing_since in self._node_missing_since.items()
            if now - missing_since >= _QUARANTINE
        }

    async def _is_node_deleted(self, node_name: str) -> bool:
        """Confirms with the API server that a node is gone, because the cache may be stale."""
        try:
            await self._client.get(NODES, node_name)
        except StatusError as error:
            return is_not_found(error)
        except Unavailable:
            pass
        return False

    def _is_node_out_of_service(self, name: str) -> bool:
        """Returns whether the node has the out-of-service taint and is not Ready."""
        node = self._node_informer.lister.get(name)
        if node is None or (get_condition(node, "Ready") or {}).get("status") == "True":
            return False
        return any(taint["key"] == _OUT_OF_SERVICE for taint in taints_of(node))

    async def _fail_and_delete_pod(self, pod: v1.Pod, disruption_message: str = "") -> None:
        """Marks the pod as Failed and force-deletes it.

        No kubelet will set a terminal phase, so controllers that wait for one would otherwise wait forever.
        """
        key = key_of(pod)
        uid = str(metadata(pod).get("uid"))
        log.info("deleting pod %s: %s", key, disruption_message or phase_of(pod) or "unscheduled")
        try:
            if not is_pod_terminated(pod):
                status: v1.PodStatus = {"phase": "Failed"}
                if generation := metadata(pod).get("generation"):
                    status["observedGeneration"] = generation
                if disruption_message:
                    condition: v1.PodCondition = {
                        "type": "DisruptionTarget",
                        "status": "True",
                        "observedGeneration": metadata(pod).get("generation", 0),
                        "reason": "DeletionByPodGC",
                        "message": disruption_message,
                        "lastTransitionTime": format_time(self._clock.now()),
                    }
                    status["conditions"] = [condition]
                patch = {"metadata": {"uid": uid}, "status": status}
                await self._client.patch(
                    PODS, key.name, patch, key.namespace, patch_type=STRATEGIC, subresource="status"
                )
            await self._client.delete(PODS, name_of(pod), key.namespace, uid=uid, grace_period_seconds=0)
        except (StatusError, Unavailable) as error:
            if not is_not_found(error):
                log.warning("pod %s could not be deleted: %s", key, error)


def _evicted_then_oldest_sort_key(pod: v1.Pod) -> tuple[bool, str, str]:
    is_evicted = phase_of(pod) == "Failed" and pod["status"].get("reason") == "Evicted"
    return not is_evicted, str(metadata(pod).get("creationTimestamp")), name_of(pod)
