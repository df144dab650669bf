"""Pod helpers for controllers: indexes, readiness and creation from templates.

Source: kubernetes pkg/controller/controller_utils.go, pkg/api/v1/pod/util.go.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import datetime
from typing import Any

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    GroupVersionKind,
    controller_of,
    get_condition,
    is_condition_true,
    is_deleting,
    name_of,
    namespace_of,
    new_controller_reference,
    parse_time,
    uid_of,
)
from control_plane.api.resources import PODS
from control_plane.client.events import EventRecorder
from control_plane.client.request_slots import release_if_slow
from control_plane.client.rest import Client
from control_plane.lib.clock import Clock, RealClock

OWNER_INDEX = "controllerUID"
#: Pod creations or deletions in flight for one owner. Our clients have no rate limit, and more would only
#: wait in the API server, each on its own connection and ahead of other clients' requests.
MAX_CONCURRENT_REQUESTS = 8


def index_by_controller(pod: Mapping[str, Any]) -> Iterable[str]:
    """Indexes an object by its controller's ``owner_index_key``, or an orphan by ``orphan/<namespace>``."""
    reference, namespace = controller_of(pod), namespace_of(pod)
    if not reference:
        return (f"orphan/{namespace}",)
    return (f"{namespace}/{reference.get('kind')}/{reference.get('name')}/{reference['uid']}",)


def owner_index_key(owner: Mapping[str, Any], kind: str) -> str:
    """Returns the key of the objects that ``owner`` controls. A UID alone could be in any reference."""
    return f"{namespace_of(owner)}/{kind}/{name_of(owner)}/{uid_of(owner)}"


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
    ready_since = condition.get("lastTransitionTime")
    return bool(ready_since) and (now - parse_time(str(ready_since))).total_seconds() >= min_ready_seconds


def seconds_until_next_available(
    pods: Iterable[v1.Pod], min_ready_seconds: int, now: datetime
) -> float | None:
    """Returns the seconds until the next ready pod becomes available, which triggers no event.

    Call it before counting the available pods, or one that becomes available in between is missed by both.

    Source: FindMinNextPodAvailabilityCheck.
    """
    if not min_ready_seconds:
        return None
    wait_times = (
        min_ready_seconds - (now - parse_time(str(condition["lastTransitionTime"]))).total_seconds()
        for pod in pods
        if (condition := get_condition(pod, "Ready"))
        and condition.get("status") == "True"
        and condition.get("lastTransitionTime")
    )
    return min((wait_seconds for wait_seconds in wait_times if wait_seconds > 0), default=None)


def sidecar_statuses(pod: v1.Pod) -> list[v1.ContainerStatus]:
    """Returns the statuses of the init containers that keep running beside the regular ones."""
    containers = (pod.get("spec") or {}).get("initContainers") or ()
    names = {container["name"] for container in containers if container.get("restartPolicy") == "Always"}
    statuses = (pod.get("status") or {}).get("initContainerStatuses") or ()
    return [status for status in statuses if status.get("name") in names]


def phase_of(pod: v1.Pod) -> str:
    return str((pod.get("status") or {}).get("phase") or "")


def is_pod_terminated(pod: v1.Pod) -> bool:
    return phase_of(pod) in ("Succeeded", "Failed")


def is_pod_active(pod: v1.Pod) -> bool:
    return not is_pod_terminated(pod) and not is_deleting(pod)


def pod_from_template(
    template: v1.PodTemplateSpec,
    owner: v1.PartialObjectMetadata,
    kind: GroupVersionKind,
    *,
    generate_name: str = "",
    name: str = "",
) -> v1.Pod:
    """A new pod made from a pod template, controlled by ``owner``."""
    meta = template.get("metadata") or {}
    pod_metadata: v1.ObjectMeta = {"ownerReferences": [new_controller_reference(owner, kind)]}
    for field in ("labels", "annotations"):
        if meta.get(field):
            pod_metadata[field] = dict(meta[field])
    if meta.get("finalizers"):
        pod_metadata["finalizers"] = list(meta["finalizers"])
    pod_metadata["namespace"] = namespace_of(owner)
    if name:
        pod_metadata["name"] = name
    else:
        pod_metadata["generateName"] = generate_name or f"{name_of(owner)}-"
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": pod_metadata,
        "spec": (template.get("spec") or {}).copy(),
    }


class PodControl:
    """Creates and deletes pods on behalf of an owner, with upstream's events."""

    def __init__(self, client: Client, recorder: EventRecorder) -> None:
        self._client = client
        self._recorder = recorder

    async def create(self, pod: v1.Pod, owner: v1.PartialObjectMetadata) -> v1.Pod:
        try:
            created_pod: v1.Pod = await self._client.create(PODS, pod)
        except StatusError as error:
            if not is_namespace_terminating(error):
                self._recorder.event(owner, "Warning", "FailedCreate", f"Error creating: {error.message}")
            raise
        self._recorder.event(owner, "Normal", "SuccessfulCreate", f"Created pod: {name_of(created_pod)}")
        return created_pod

    async def delete(self, pod: v1.Pod, owner: v1.PartialObjectMetadata) -> None:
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


async def run_batch(
    indexes: range, action: Callable[[int], Awaitable[object]], clock: Clock, concurrency: int
) -> None:
    """Runs ``action`` for every index, ``concurrency`` at a time, and raises the first error."""
    slots = asyncio.Semaphore(concurrency)

    async def run_action(index: int) -> None:
        async with slots, release_if_slow(slots, clock):
            await action(index)

    for result in await asyncio.gather(*map(run_action, indexes), return_exceptions=True):
        if isinstance(result, BaseException):
            raise result


async def slow_start_batch(
    count: int,
    action: Callable[[int], Awaitable[object]],
    first_batch: int = 1,
    *,
    clock: Clock | None = None,
    concurrency: Callable[[], int] = lambda: MAX_CONCURRENT_REQUESTS,
) -> None:
    """Runs ``action(0..count-1)`` in batches that double while all succeed.

    A batch with a failure is completed and is the last one; its first error is raised.
    Source: slowStartBatch.
    """
    completed_count, size = 0, min(count, first_batch)
    while size > 0:
        indexes = range(completed_count, completed_count + size)
        await run_batch(indexes, action, clock or RealClock(), concurrency())
        completed_count += size
        size = min(2 * size, count - completed_count)
