"""Pod helpers for controllers: readiness, deletion order, creation from templates and adoption.

Source: k8s.io/kubernetes/pkg/controller/controller_utils.go, controller_ref_manager.go,
pkg/api/v1/pod/util.go.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import datetime
from typing import Any

from control_plane.api import go_numbers, v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    GroupVersionKind,
    Object,
    ObjectT,
    annotations_of,
    controller_of,
    get_condition,
    is_condition_true,
    is_deleting,
    labels_of,
    metadata,
    name_of,
    namespace_of,
    new_controller_reference,
    parse_time,
    uid_of,
)
from control_plane.api.resources import PODS, GroupVersionResource
from control_plane.api.selectors import LabelSelector
from control_plane.client.events import EventRecorder
from control_plane.client.rest import STRATEGIC, Client

DELETION_COST = "controller.kubernetes.io/pod-deletion-cost"
OWNER_INDEX = "controllerUID"


def index_by_controller(pod: Mapping[str, Any]) -> Iterable[str]:
    """Indexes an object by its controller's UID, or an orphan by ``orphan/<namespace>``."""
    reference = controller_of(pod)
    return (str(reference["uid"]),) if reference else (f"orphan/{namespace_of(pod)}",)


def index_by_node(pod: v1.Pod) -> Iterable[str]:
    name = (pod.get("spec") or {}).get("nodeName")
    return (str(name),) if name else ()


def is_pod_ready(pod: v1.Pod) -> bool:
    return is_condition_true(pod, "Ready")


def is_pod_available(pod: v1.Pod, min_ready_seconds: int, now: datetime) -> bool:
    """Returns whether the pod has been ready for at least ``min_ready_seconds``."""
    condition = get_condition(pod, "Ready")
    if condition is None or condition.get("status") != "True":
        return False
    if not min_ready_seconds:
        return True
    since = condition.get("lastTransitionTime")
    return bool(since) and (now - parse_time(str(since))).total_seconds() >= min_ready_seconds


def next_availability(pods: Iterable[v1.Pod], min_ready_seconds: int, now: datetime) -> float | None:
    """Returns the seconds until the next ready pod becomes available, which triggers no event.

    Source: FindMinNextPodAvailabilityCheck.
    """
    waits = (
        min_ready_seconds - (now - parse_time(str(condition["lastTransitionTime"]))).total_seconds()
        for pod in pods
        if (condition := get_condition(pod, "Ready"))
        and condition.get("status") == "True"
        and condition.get("lastTransitionTime")
    )
    return min((wait for wait in waits if wait > 0), default=None)


def phase_of(pod: v1.Pod) -> str:
    return str((pod.get("status") or {}).get("phase") or "")


def is_pod_terminated(pod: v1.Pod) -> bool:
    return phase_of(pod) in ("Succeeded", "Failed")


def is_pod_active(pod: v1.Pod) -> bool:
    return not is_pod_terminated(pod) and not is_deleting(pod)


def restart_count(pod: v1.Pod) -> int:
    statuses = (pod.get("status") or {}).get("containerStatuses") or ()
    return max((int(status.get("restartCount") or 0) for status in statuses), default=0)


def deletion_rank(pod: v1.Pod, now: datetime, related: Mapping[str, int]) -> tuple[object, ...]:
    """Returns the sort key for scaling down. The lowest key is deleted first.

    In order, it prefers pods that are unscheduled, pending, not ready, low in deletion cost, on a crowded
    node, recently ready, often restarted and new. ``related`` counts the active pods of the owner and its
    sibling ReplicaSets by node name.

    Source: ActivePodsWithRanks.
    """
    node = str((pod.get("spec") or {}).get("nodeName") or "")
    phase = {"Pending": 0, "Unknown": 1, "Running": 2}.get(phase_of(pod), 0)
    ready = get_condition(pod, "Ready")
    is_ready = ready is not None and ready.get("status") == "True"
    try:
        cost = go_numbers.parse(annotations_of(pod).get(DELETION_COST) or "0", 32)
    except ValueError:
        cost = 0
    ready_since = str(ready.get("lastTransitionTime") or "") if is_ready and ready else ""
    created = str(metadata(pod).get("creationTimestamp") or "")
    return (
        bool(node),
        phase,
        is_ready,
        cost,
        -related.get(node, 0),
        _newest_first(ready_since, now),
        -restart_count(pod),
        _newest_first(created, now),
    )


def _newest_first(text: str, now: datetime) -> float:
    """Ranks newer timestamps lower, on a logarithmic scale so that similar ages tie as in upstream."""
    if not text:
        return -1.0
    age = max(0.0, (now - parse_time(text)).total_seconds())
    return float(int(age).bit_length())


def pod_from_template(
    template: v1.PodTemplateSpec,
    owner: Object,
    kind: GroupVersionKind,
    *,
    generate_name: str = "",
    name: str = "",
) -> v1.Pod:
    """A new pod made from a pod template, controlled by ``owner``."""
    meta = template.get("metadata") or {}
    made: v1.ObjectMeta = {"ownerReferences": [new_controller_reference(owner, kind)]}
    for field in ("labels", "annotations"):
        if meta.get(field):
            made[field] = dict(meta[field])
    if meta.get("finalizers"):
        made["finalizers"] = list(meta["finalizers"])
    made["namespace"] = namespace_of(owner)
    if name:
        made["name"] = name
    else:
        made["generateName"] = generate_name or f"{name_of(owner)}-"
    return {"apiVersion": "v1", "kind": "Pod", "metadata": made, "spec": (template.get("spec") or {}).copy()}


class PodControl:
    """Creates and deletes pods on behalf of an owner, with upstream's events."""

    def __init__(self, client: Client, recorder: EventRecorder) -> None:
        self._client = client
        self._recorder = recorder

    async def create(self, pod: v1.Pod, owner: Object) -> v1.Pod:
        try:
            made: v1.Pod = await self._client.create(PODS, pod)
        except StatusError as error:
            if not is_namespace_terminating(error):
                self._recorder.event(owner, "Warning", "FailedCreate", f"Error creating: {error.message}")
            raise
        self._recorder.event(owner, "Normal", "SuccessfulCreate", f"Created pod: {name_of(made)}")
        return made

    async def delete(self, pod: v1.Pod, owner: Object) -> None:
        """Deletes the pod and records an Event.

        Raises: StatusError, with code 404 if the pod no longer exists.
        """
        try:
            await self._client.delete(PODS, name_of(pod), namespace_of(pod), uid=uid_of(pod))
        except StatusError as error:
            if not is_not_found(error):
                self._recorder.event(owner, "Warning", "FailedDelete", f"Error deleting: {error.message}")
            raise
        self._recorder.event(owner, "Normal", "SuccessfulDelete", f"Deleted pod: {name_of(pod)}")


def is_namespace_terminating(error: StatusError) -> bool:
    """Returns whether a creation was rejected only because the namespace is terminating."""
    causes = error.details.get("causes") or ()
    return any(cause.get("reason") == "NamespaceTerminating" for cause in causes)


async def slow_start(count: int, action: Callable[[int], Awaitable[object]], first_batch: int = 1) -> None:
    """Runs ``action(0..count-1)`` in batches that double while all succeed.

    A batch with a failure is completed and is the last one; its first error is raised.
    Source: slowStartBatch.
    """
    done, size = 0, min(count, first_batch)
    while size > 0:
        results = await asyncio.gather(
            *(action(index) for index in range(done, done + size)), return_exceptions=True
        )
        for result in results:
            if isinstance(result, BaseException):
                raise result
        done += size
        size = min(2 * size, count - done)


def without_owner(uid: str) -> Object:
    """Returns the strategic merge patch entry that removes an owner reference."""
    return {"$patch": "delete", "uid": uid}


class RefManager:
    """Adopts matching orphans and releases controlled objects that no longer match.

    ``resource`` is that of the claimed objects. ``fresh_owner`` rereads the owner before an adoption, so that
    a deleted owner adopts nothing. For ``finalizer``, see ``Ownership``.
    """

    def __init__(
        self,
        client: Client,
        resource: GroupVersionResource,
        owner: Object,
        kind: GroupVersionKind,
        selector: LabelSelector,
        fresh_owner: Callable[[], Awaitable[Object]],
        finalizer: str = "",
    ) -> None:
        self._client = client
        self._resource = resource
        self._owner = owner
        self._kind = kind
        self._selector = selector
        self._fresh_owner = fresh_owner
        self._finalizer = finalizer
        self._may_adopt: bool | None = None

    async def claim(
        self, objects: Iterable[ObjectT], also: Callable[[ObjectT], bool] | None = None
    ) -> list[ObjectT]:
        """The objects that belong to the owner after adoption and release."""
        claimed: list[ObjectT] = []
        for obj in objects:
            reference = controller_of(obj)
            matches = self._selector.matches(labels_of(obj)) and (also is None or also(obj))
            if reference is not None:
                if reference.get("uid") != uid_of(self._owner):
                    continue
                if matches:
                    claimed.append(obj)
                elif not is_deleting(self._owner):
                    await self._release(obj)
                continue
            if is_deleting(self._owner) or not matches or is_deleting(obj):
                continue
            adopted = await self._adopt(obj)
            if adopted is not None:
                claimed.append(adopted)
        return claimed

    async def _adopt(self, obj: ObjectT) -> ObjectT | None:
        """Adopts the object and returns it, or None if it or the owner has been deleted."""
        if self._may_adopt is None:
            fresh = await self._fresh_owner()
            self._may_adopt = uid_of(fresh) == uid_of(self._owner) and not is_deleting(fresh)
        if not self._may_adopt:
            return None
        meta: v1.ObjectMeta = {
            "uid": uid_of(obj),
            "ownerReferences": [new_controller_reference(self._owner, self._kind)],
        }
        if self._finalizer:
            meta["finalizers"] = [self._finalizer]
        try:
            return await self._patch(obj, meta)
        except StatusError as error:
            if is_not_found(error):
                return None
            raise

    async def _release(self, obj: ObjectT) -> None:
        meta = {"uid": uid_of(obj), "ownerReferences": [without_owner(uid_of(self._owner))]}
        if self._finalizer:
            meta["$deleteFromPrimitiveList/finalizers"] = [self._finalizer]
        try:
            await self._patch(obj, meta)
        except StatusError as error:
            if error.code not in (404, 422):
                raise

    async def _patch(self, obj: ObjectT, meta: Mapping[str, Any]) -> ObjectT:
        """Patches metadata with a strategic merge, which preserves changes that the cache lacks."""
        return await self._client.patch(
            self._resource, name_of(obj), {"metadata": meta}, namespace_of(obj), patch_type=STRATEGIC
        )
