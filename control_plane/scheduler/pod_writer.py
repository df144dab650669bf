"""The scheduler's API writes: bindings, conditions, nominations, evictions and Events.

Source: k8s.io/kubernetes/pkg/scheduler/schedule_one.go (handleSchedulingFailure), framework/preemption
(executor.go), util/utils.go.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_conflict, is_not_found
from control_plane.api.meta import Object, format_time, get_condition, name_of, namespace_of, uid_of
from control_plane.api.resources import POD_GROUPS, PODS, GroupVersionResource
from control_plane.client.events import EventRecorder
from control_plane.client.rest import STRATEGIC, Client, Unavailable
from control_plane.lib.clock import Clock
from control_plane.scheduler.pod_info import PodInfo, nominated_node_of

UNSCHEDULABLE = "Unschedulable"
SCHEDULER_ERROR = "SchedulerError"
#: The seconds to wait before each retry of a write that failed with a transient error.
_RETRY_DELAYS = (0.01, 0.05, 0.25)


class PodWriter:
    """Writes scheduling outcomes to pods and PodGroups."""

    def __init__(
        self,
        client: Client,
        recorder: EventRecorder,
        clock: Clock,
        recorders: Mapping[str, EventRecorder] | None = None,
    ) -> None:
        """Creates the writer. ``recorders`` lets each profile be the source of its own Events."""
        self._client = client
        self._recorder = recorder
        self._recorders_by_profile = recorders or {}
        self._clock = clock

    def record_event(self, info: PodInfo, kind: str, reason: str, message: str) -> None:
        recorder = self._recorders_by_profile.get(info.scheduler_name, self._recorder)
        recorder.event({"apiVersion": "v1", "kind": "Pod", **info.pod}, kind, reason, message)

    async def bind_pod(self, info: PodInfo, node: str) -> None:
        """Binds the pod to the node through the ``binding`` subresource.

        Raises: StatusError, Unavailable.
        """
        binding = {
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": info.name, "namespace": info.namespace, "uid": info.uid},
            "target": {"apiVersion": "v1", "kind": "Node", "name": node},
        }
        await self._send_with_retries(
            lambda: self._client.create(PODS, binding, info.namespace, name=info.name, subresource="binding")
        )

    async def _send_with_retries(self, send: Callable[[], Awaitable[object]]) -> None:
        """Retries a write briefly, so that a hiccup of the API server does not fail the attempt."""
        for delay in _RETRY_DELAYS:
            try:
                await send()
                return
            except (StatusError, Unavailable) as error:
                if not _is_transient(error):
                    raise
            await self._clock.sleep(delay)
        await send()

    async def _send_status_patch(
        self, resource: GroupVersionResource, obj: Mapping[str, Any], status: Object
    ) -> None:
        # The UID prevents patching an object that was recreated with the same name.
        patch = {"metadata": {"uid": uid_of(obj)}, "status": status}
        await self._send_with_retries(
            lambda: self._client.patch(
                resource, name_of(obj), patch, namespace_of(obj), patch_type=STRATEGIC, subresource="status"
            )
        )

    async def evict_victim(self, victim: PodInfo, preemptor: PodInfo, node: str, group_uid: str = "") -> None:
        """Marks a victim as preempted and deletes it. A pod that no longer exists is ignored.

        ``group_uid`` identifies the preemptor's PodGroup if the victim makes way for a whole gang.

        Raises: StatusError, Unavailable.
        """
        subject, uid = ("podgroup", group_uid) if group_uid else ("pod", preemptor.uid)
        condition: v1.PodCondition = {
            "type": "DisruptionTarget",
            "status": "True",
            "observedGeneration": (victim.pod.get("metadata") or {}).get("generation", 0),
            "reason": "PreemptionByScheduler",
            "message": f"{preemptor.scheduler_name}: preempting to accommodate a higher priority {subject}",
            "lastTransitionTime": format_time(self._clock.now()),
        }
        try:
            await self._send_status_patch(PODS, victim.pod, {"conditions": [condition]})
            await self._client.delete(PODS, victim.name, victim.namespace, uid=victim.uid)
        except StatusError as error:
            if not _is_deleted_or_replaced(error):
                raise
            return
        self.record_event(victim, "Normal", "Preempted", f"Preempted by {subject} {uid} on node {node}")

    async def report_unschedulable(self, info: PodInfo, reason: str, message: str) -> None:
        """Writes the PodScheduled condition and the nominated node if they have changed.

        Raises: StatusError, Unavailable.
        """
        current_condition = get_condition(info.pod, "PodScheduled") or {}
        status: Object = {}
        if (
            current_condition.get("status"),
            current_condition.get("reason"),
            current_condition.get("message"),
        ) != (
            "False",
            reason,
            message,
        ):
            transition_time = (
                current_condition.get("lastTransitionTime")
                if current_condition.get("status") == "False"
                else None
            )
            status["conditions"] = [
                {
                    "type": "PodScheduled",
                    "status": "False",
                    "reason": reason,
                    "message": message,
                    "lastTransitionTime": transition_time or format_time(self._clock.now()),
                    "observedGeneration": (info.pod.get("metadata") or {}).get("generation"),
                }
            ]
        await self._patch_status(PODS, info.pod, {**status, **_nomination_patch(info)})

    async def write_group_condition(self, group: Object, condition: Object) -> None:
        """Writes the outcome of a scheduling attempt to the PodGroup's status.

        Raises: StatusError, Unavailable.
        """
        await self._patch_status(POD_GROUPS, group, {"conditions": [condition]})

    async def write_nominated_node(self, info: PodInfo) -> None:
        """Writes only the pod's nominated node.

        Raises: StatusError, Unavailable.
        """
        await self._patch_status(PODS, info.pod, _nomination_patch(info))

    async def _patch_status(
        self, resource: GroupVersionResource, obj: Mapping[str, Any], status: Object
    ) -> None:
        if not status:
            return
        try:
            await self._send_status_patch(resource, obj, status)
        except StatusError as error:
            if not _is_deleted_or_replaced(error):
                raise


def _is_transient(error: StatusError | Unavailable) -> bool:
    if isinstance(error, StatusError):
        return error.code in (500, 503)
    return isinstance(error.__cause__, ConnectionRefusedError)


def _is_deleted_or_replaced(error: StatusError) -> bool:
    """Returns whether the object was deleted or replaced by another with the same name."""
    return is_not_found(error) or is_conflict(error)


def _nomination_patch(info: PodInfo) -> Object:
    if nominated_node_of(info.pod) == info.nominated_node:
        return {}
    return {"nominatedNodeName": info.nominated_node or None}
