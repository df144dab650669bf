"""Patches changed pod statuses immediately, with one request in flight per pod.

Only the latest status is sent or retried. A terminated pod that is marked for deletion is then deleted, with
its UID as a precondition.

Source: kubernetes pkg/kubelet/status/status_manager.go.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Final, Literal, Protocol

from control_plane.api import errors, meta, resources, v1
from control_plane.client import rest
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import metrics, pod_util
from control_plane.node.kubelet.status import conditions
from control_plane.node.kubelet.status.phase import TERMINAL, with_outcome_of

log = logging.getLogger(__name__)

_RETRY_SECONDS: Final = 1.0
_CONTAINERS: Final[
    dict[str, Literal["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"]]
] = {
    "container": "containerStatuses",
    "init_container": "initContainerStatuses",
    "ephemeral_container": "ephemeralContainerStatuses",
}
_REPLACED_LISTS: Final = ("podIPs", "hostIPs")
_OWN_FIELDS: Final = (
    "phase",
    "conditions",
    "message",
    "reason",
    "hostIP",
    "hostIPs",
    "podIP",
    "podIPs",
    "startTime",
    "initContainerStatuses",
    "containerStatuses",
    "ephemeralContainerStatuses",
    "qosClass",
    "observedGeneration",
    "allocatedResources",
    "resources",
)


def build_status_patch(old: v1.PodStatus, new: v1.PodStatus) -> dict[str, Any]:
    """Builds a strategic merge patch of the status, with null for removed fields.

    Conditions that other components own are not updated, because the kubelet's copy may be stale. The
    kubelet's DisruptionTarget is sent together with the terminal phase.
    """
    patch: dict[str, Any] = {}
    is_finishing = new.get("phase") in TERMINAL and old.get("phase") not in TERMINAL
    for field in _OWN_FIELDS:
        old_value: Any = old.get(field)
        new_value: Any = new.get(field)
        if field == "conditions" and is_finishing:
            # ``old`` may be an earlier status of ours, from which this condition was held back.
            old_value = [
                condition for condition in old_value or () if not _is_kubelet_disruption_condition(condition)
            ]
        if meta.is_equivalent(old_value, new_value) or (not old_value and not new_value):
            continue
        if new_value is None:
            patch[field] = None
        elif field == "conditions":
            by_type = {condition["type"]: condition for condition in old_value or ()}
            # Conditions are merged key by key, so removed keys must be set to null.
            changed_conditions = [
                {**dict.fromkeys(by_type.get(condition["type"], ())), **condition}
                for condition in new_value
                if not meta.is_equivalent(by_type.get(condition["type"]), condition)
                and (
                    condition["type"] in conditions.KUBELET_CONDITIONS
                    or (is_finishing and _is_kubelet_disruption_condition(condition))
                )
            ]
            current_types = {condition["type"] for condition in new_value}
            changed_conditions += [
                {"type": condition_type, "$patch": "delete"}
                for condition_type in by_type
                if condition_type in conditions.KUBELET_CONDITIONS and condition_type not in current_types
            ]
            if changed_conditions:
                patch[field] = changed_conditions
        elif field in _REPLACED_LISTS and old_value:
            patch[field] = [*new_value, {"$patch": "replace"}]
        else:
            patch[field] = _patch_with_nulls(old_value, new_value)
    return patch


def _is_kubelet_disruption_condition(condition: v1.PodCondition) -> bool:
    return (condition["type"], condition.get("reason")) == (
        "DisruptionTarget",
        conditions.TERMINATION_BY_KUBELET,
    )


def _patch_with_nulls(old_value: Any, new_value: Any) -> Any:
    """Maps are merged key by key, so keys that are gone must be set to null."""
    if not isinstance(old_value, dict) or not isinstance(new_value, dict):
        return new_value
    return dict.fromkeys(old_value) | {
        key: _patch_with_nulls(old_value.get(key), value) for key, value in new_value.items()
    }


def _count_terminations(old: v1.PodStatus, new: v1.PodStatus) -> None:
    """Counts newly terminated containers in the metrics."""
    for container_type, field in _CONTAINERS.items():
        old_states = {item["name"]: item.get("state") or {} for item in old.get(field) or ()}
        for item in new.get(field) or ():
            terminated_state = item["state"].get("terminated")
            if terminated_state and "terminated" not in old_states.get(item["name"], {}):
                code, reason = str(terminated_state["exitCode"]), terminated_state.get("reason") or ""
                metrics.TERMINATED_CONTAINERS.labels(container_type, code, reason).inc()


class _Entry:
    """The sync state of one pod's status. ``api_status`` is the status currently in the API."""

    def __init__(self, pod: v1.Pod, api_status: v1.PodStatus) -> None:
        self.pod = pod
        self.status = api_status
        self.api_status = api_status
        self.needs_sync = False
        self.can_delete_pod = False
        self.task: asyncio.Task[None] | None = None
        self.has_written_status = False
        self.resource_version = _resource_version_number(pod)
        """The latest resourceVersion seen from the API server."""
        self.unchecked_api_status: v1.PodStatus | None = None
        """That object's status, until it has been compared with ours."""

    def observe_api_pod(self, api_pod: v1.Pod) -> None:
        if _resource_version_number(api_pod) > self.resource_version:
            self.resource_version, self.unchecked_api_status = (
                _resource_version_number(api_pod),
                api_pod.get("status") or {},
            )


def _resource_version_number(api_pod: v1.Pod) -> int:
    version = meta.resource_version_of(api_pod)
    return int(version) if version.isdigit() else 0


class Watcher(Protocol):
    """Receives local pod updates, independently of the API server."""

    def on_pod_updated(self, pod: v1.Pod) -> None:
        """Called with a pod and its new status."""

    def on_pod_terminated(self, pod: v1.Pod) -> None:
        """Called when a pod has stopped and its volumes are unmounted."""


class StatusManager:
    """Caches pod statuses and syncs them. ``target`` returns a pod's API object (see ``MirrorClient``)."""

    watcher: Watcher | None = None

    def __init__(
        self,
        client: rest.Client | None,
        group: asyncio.TaskGroup,
        clock: Clock,
        target: Callable[[v1.Pod], v1.Pod | None],
    ) -> None:
        self._client = client
        self._task_group = group
        self._clock = clock
        self._get_api_pod = target
        self._entries_by_uid: dict[str, _Entry] = {}

    def get(self, pod: v1.Pod) -> v1.PodStatus:
        """The newest status of the pod: ours, or the one the API has."""
        entry = self._entries_by_uid.get(meta.uid_of(pod))
        return entry.status if entry is not None else self._status_in_api(pod)

    def local_status(self, pod: v1.Pod) -> v1.PodStatus | None:
        """Returns the locally computed status, or None before the pod's first sync."""
        entry = self._entries_by_uid.get(meta.uid_of(pod))
        return entry.status if entry is not None else None

    def pod_with_latest_status(self, pod: v1.Pod) -> v1.Pod:
        return {**pod, "status": self.get(pod)}

    def _status_in_api(self, pod: v1.Pod) -> v1.PodStatus:
        """Returns the API's status. A static pod's omits the phase, because the pod may run again."""
        api_pod = self._get_api_pod(pod) or pod
        status: v1.PodStatus = api_pod.get("status") or {}
        if api_pod is pod:
            return status
        status = status.copy()
        status.pop("phase", None)
        status.pop("reason", None)
        status.pop("message", None)
        return status

    def set_pod_status(self, pod: v1.Pod, status: v1.PodStatus) -> None:
        uid = meta.uid_of(pod)
        entry = self._entries_by_uid.get(uid)
        if self.watcher is not None and (entry is None or entry.status != status):
            self.watcher.on_pod_updated({**pod, "status": status})
        if entry is None:
            entry = self._entries_by_uid[uid] = _Entry(pod, self._status_in_api(pod))
        entry.pod = pod
        if entry.status == status and not entry.needs_sync and entry.api_status is entry.status:
            return
        _count_terminations(entry.status, status)
        entry.status = status
        self._schedule_sync(entry)

    def notify_pod_terminated(self, pod: v1.Pod) -> None:
        """Notifies the watcher that a pod has stopped and its volumes are unmounted."""
        if self.watcher is not None:
            self.watcher.on_pod_terminated(pod)

    def delete_pod_after_final_status(self, pod: v1.Pod) -> None:
        """Deletes a fully terminated pod from the API once its final status is sent."""
        entry = self._entries_by_uid.setdefault(meta.uid_of(pod), _Entry(pod, self._status_in_api(pod)))
        entry.pod = pod
        entry.can_delete_pod = True
        self._schedule_sync(entry)

    def observe_pod_update(self, pod: v1.Pod) -> None:
        """Handles an update of a pod or its mirror, and reverts external changes to the kubelet's fields."""
        entry = self._entries_by_uid.get(meta.uid_of(pod))
        if entry is None:
            return
        entry.pod = pod
        if pod_util.is_terminal(pod) and entry.status.get("phase") not in TERMINAL:
            # Another component has finished the pod, as PodGC does on an out-of-service node. That is final.
            entry.status = with_outcome_of(entry.status, pod["status"])
        entry.observe_api_pod(self._get_api_pod(pod) or pod)
        if entry.task is None:
            self._resend_if_different(entry)

    def _resend_if_different(self, entry: _Entry) -> None:
        """Resends the status if the API's differs, as after an external write or a lost response."""
        api_status, entry.unchecked_api_status = entry.unchecked_api_status, None
        if api_status is not None and build_status_patch(api_status, entry.status):
            entry.api_status = api_status
            self._schedule_sync(entry)

    def on_mirror_pod_created(self, pod: v1.Pod) -> None:
        """Sends a static pod's status to a mirror pod that does not have it yet."""
        entry = self._entries_by_uid.get(meta.uid_of(pod))
        if entry is not None and not (
            entry.has_written_status and self._status_in_api(pod).get("containerStatuses")
        ):
            entry.api_status = {}
            self._schedule_sync(entry)

    def forget(self, uid: str) -> None:
        entry = self._entries_by_uid.pop(uid, None)
        if entry is not None and entry.task is not None:
            entry.task.cancel()

    def _schedule_sync(self, entry: _Entry) -> None:
        entry.needs_sync = True
        if self._client is not None and entry.task is None:
            entry.task = self._task_group.create_task(
                self._sync_until_clean(entry), name=f"status-{meta.name_of(entry.pod)}"
            )

    async def _sync_until_clean(self, entry: _Entry) -> None:
        async def sync() -> None:
            entry.needs_sync = True  # An attempt that failed has not sent it.
            while entry.needs_sync:
                entry.needs_sync = False
                if not await self._sync_once(entry):
                    entry.needs_sync = True
                    await self._clock.sleep(_RETRY_SECONDS)
                elif not entry.needs_sync:
                    self._resend_if_different(entry)

        try:
            while entry.needs_sync:  # A change can arrive just after `sync` has returned.
                await tasks.run_with_restarts(f"status-{meta.name_of(entry.pod)}", sync, self._clock)
        finally:
            entry.task = None

    async def _sync_once(self, entry: _Entry) -> bool:
        """Sends the status once. Returns False if it must be retried."""
        assert self._client is not None
        api_pod = self._get_api_pod(entry.pod)
        if api_pod is None:
            return True
        status, name, namespace = entry.status, meta.name_of(api_pod), meta.namespace_of(api_pod)
        patch = build_status_patch(entry.api_status, status)
        if pod_util.is_static(entry.pod):
            # It is immutable, and an older mirror pod can have got another class from older defaults.
            patch.pop("qosClass", None)
        try:
            if patch:
                response: v1.Pod = await self._client.patch(
                    resources.PODS,
                    name,
                    {"metadata": {"uid": meta.uid_of(api_pod)}, "status": patch},
                    namespace,
                    patch_type=rest.STRATEGIC,
                    subresource="status",
                )
                entry.has_written_status = True
                entry.observe_api_pod(response)
            entry.api_status = status
            if entry.can_delete_pod and not pod_util.is_static(entry.pod) and status is entry.status:
                await self._client.delete(
                    resources.PODS, name, namespace, grace_period_seconds=0, uid=meta.uid_of(api_pod)
                )
        except rest.Unavailable as error:
            log.info("status of %s cannot be sent now: %s", pod_util.format_pod(entry.pod), error)
            return False
        except errors.StatusError as error:
            if errors.is_not_found(error) or errors.is_conflict(error):
                # The pod was deleted or replaced, so this status is obsolete.
                return True
            log.warning("the status update of %s was rejected: %s", pod_util.format_pod(entry.pod), error)
            return False
        return True
