"""The installer's only way to evict pods.

An eviction respects PodDisruptionBudgets, hits only the pod that was examined, and never takes the last ready
pod of a workload that wants several. Callers choose the pace: a drain evicts all that may go at once, and
a migration one pod of each workload at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from http import HTTPStatus

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import meta, resources, selectors
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import api_session

Selector = Callable[[Object], bool]
SCHEDULING_SECONDS = 15.0
"""How long pending pods get to be scheduled after a node was uncordoned."""
CONTROLLERS = {
    ("apps/v1", "ReplicaSet"): resources.REPLICA_SETS,
    ("apps/v1", "StatefulSet"): resources.STATEFUL_SETS,
    ("apps/v1", "DaemonSet"): resources.DAEMON_SETS,
    ("batch/v1", "Job"): resources.JOBS,
    ("v1", "ReplicationController"): resources.REPLICATION_CONTROLLERS,
}


class Workload(msgspec.Struct, frozen=True, order=True):
    """The controller of some pods, or a pod that has none."""

    kind: str
    name: str
    namespace: str
    uid: str
    api_version: str = ""

    def __str__(self) -> str:
        return f"{self.kind} {self.name} in {self.namespace}"


def workload_of(pod: Object) -> Workload:
    namespace = meta.namespace_of(pod)
    if owner := meta.controller_of(pod):
        return Workload(owner["kind"], owner["name"], namespace, owner["uid"], owner["apiVersion"])
    return Workload("Pod", meta.name_of(pod), namespace, meta.uid_of(pod))


async def desired_pods(api: rest.Client, workload: Workload) -> int | None:
    """Return how many pods should be running, or None for a kind of controller that we do not know.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    if not workload.api_version:
        return 0
    if (resource := CONTROLLERS.get((workload.api_version, workload.kind))) is None:
        return None
    controller = await _get_controller(api, resource, workload)
    return pods_wanted_by(controller, workload) if controller else 0


async def _get_controller(
    api: rest.Client, resource: resources.GroupVersionResource, workload: Workload
) -> Object | None:
    try:
        controller: Object = await api.get(resource, workload.name, workload.namespace)
    except api_errors.StatusError as error:
        # An owner reference can have a name that no object could have.
        if api_errors.is_not_found(error) or error.reason == "BadRequest":
            return None
        raise
    return controller


async def pods_of_deployment(api: rest.Client, workload: Workload) -> list[Object]:
    """Return the unfinished pods of a ReplicaSet's Deployment, if that wants several."""
    if CONTROLLERS.get((workload.api_version, workload.kind)) is not resources.REPLICA_SETS:
        return []
    replica_set = await _get_controller(api, resources.REPLICA_SETS, workload)
    if not replica_set or (parent := workload_of(replica_set)).kind != "Deployment":
        return []
    deployment = await _get_controller(api, resources.DEPLOYMENTS, parent)
    if not deployment or pods_wanted_by(deployment, parent) < 2:
        return []
    selector = selectors.from_label_selector(deployment["spec"]["selector"])
    pods = (await api.list(resources.PODS, workload.namespace)).items
    return [pod for pod in pods if selector.matches(meta.labels_of(pod)) and not is_finished(pod)]


def pods_wanted_by(controller: Object, workload: Workload) -> int:
    """Return how many pods should be running, given the object that has the workload's name."""
    if meta.uid_of(controller) != workload.uid or meta.is_deleting(controller):
        return 0
    spec, status = controller["spec"], controller.get("status") or {}
    if workload.kind == "DaemonSet":
        return int(status.get("desiredNumberScheduled", 0))
    return _desired_job_pods(controller) if workload.kind == "Job" else int(spec.get("replicas", 1))


def _desired_job_pods(job: Object) -> int:
    """Source: `manageJob` in upstream's Job controller."""
    spec, status = job["spec"], job.get("status") or {}
    endings = ("Complete", "Failed", "FailureTarget", "SuccessCriteriaMet")
    if spec.get("suspend") or any(meta.is_condition_true(job, condition) for condition in endings):
        return 0
    parallelism, succeeded = int(spec.get("parallelism", 1)), int(status.get("succeeded", 0))
    if spec.get("completions") is None:
        return 0 if succeeded else parallelism
    return max(0, min(parallelism, int(spec["completions"]) - succeeded))


def is_ready(pod: Object) -> bool:
    return meta.is_condition_true(pod, "Ready") and not meta.is_deleting(pod)


def is_finished(pod: Object) -> bool:
    return pod.get("status", {}).get("phase") in ("Succeeded", "Failed")


def is_unschedulable(pod: Object) -> bool:
    return (meta.get_condition(pod, "PodScheduled") or {}).get("status") == "False"


class Evictor:
    """Evicts pods. `is_stranded` selects replacements that cannot start until their node is back."""

    def __init__(self, api: rest.Client, is_stranded: Selector, *, allows_downtime: bool = False) -> None:
        self._api, self._is_stranded, self.allows_downtime = api, is_stranded, allows_downtime
        self.evicted_uids: set[str] = set()

    def count_available(self, pods: Sequence[Object]) -> int:
        """Count the ready pods, and those that will be once their node is back."""
        return sum(
            is_ready(pod) or self._is_stranded(pod)
            for pod in pods
            if not meta.is_deleting(pod) and meta.uid_of(pod) not in self.evicted_uids
        )

    async def must_keep(self, pod: Object, replicas: Sequence[Object]) -> bool:
        """Return whether this is the last ready pod of a workload that wants several `replicas`."""
        if self.allows_downtime or not is_ready(pod) or self.count_available(replicas) > 1:
            return False
        desired = await desired_pods(self._api, workload_of(pod))
        # During a rollout, several ReplicaSets share a Deployment's replicas.
        if desired == 1 and (pods := await pods_of_deployment(self._api, workload_of(pod))):
            return self.count_available(pods) <= 1
        return (sum(not meta.is_deleting(other) for other in replicas) if desired is None else desired) > 1

    async def evict(self, pod: Object, replicas: Sequence[Object]) -> str:
        """Evict one of a workload's unfinished `replicas`. Return what blocks that, or an empty string.

        Raises: rest.Unavailable, api_errors.StatusError.
        """
        if await self.must_keep(pod, replicas):
            return f"it is the last ready pod of {workload_of(pod)}"
        if not (refusal := await request_eviction(self._api, pod)):
            self.evicted_uids.add(meta.uid_of(pod))
        return refusal


async def request_eviction(api: rest.Client, pod: Object) -> str:
    """Send the request of `Evictor.evict`. Return why the API refuses it, or an empty string."""
    name, namespace = meta.name_of(pod), meta.namespace_of(pod)
    eviction: Object = {
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": name, "namespace": namespace},
        # A StatefulSet's next pod has the same name.
        "deleteOptions": {"preconditions": {"uid": meta.uid_of(pod)}},
    }
    try:
        await api.create(resources.PODS, eviction, namespace, name=name, subresource="eviction")
    except api_errors.StatusError as error:
        if error.code == HTTPStatus.NOT_FOUND:
            return ""
        # After a conflict, the caller's next look at the pods shows whether this one is still there.
        if error.code != HTTPStatus.CONFLICT and not api_session.is_refused_eviction(error):
            raise
        causes = (error.details or {}).get("causes") or ()
        return " ".join(cause["message"] for cause in causes if cause.get("message")) or error.message
    return ""
