"""Says how many pods a workload wants, and records which workloads have yet to recover from an eviction."""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Callable, Iterable, Mapping

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest

RECORD_NAMESPACE, RECORD_NAME = "kube-system", "kubeforge-evictions"
DOWNTIME_FLAG = "--allow-downtime"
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


class Wait(enum.Enum):
    """What a migration waits for before it replaces a workload's next pod."""

    RECOVERY = "has not recovered"
    EVICTION = "does not allow evictions"
    TERMINATION = "has a pod that does not terminate"


class Downtime:
    """The administrator's consent that workloads may go down, and the waits that a run has given up.

    `doomed` has the UIDs of the workloads that are known not to recover.
    """

    def __init__(self, warn: Callable[[str], None], doomed: Iterable[str] = ()) -> None:
        self._given_up = {(uid, Wait.RECOVERY) for uid in doomed}
        self._warn = warn

    def has_given_up(self, workload: Workload, wait: Wait) -> bool:
        return (workload.uid, wait) in self._given_up

    def give_up(self, workload: Workload, wait: Wait) -> None:
        if not self.has_given_up(workload, wait):
            self._warn(f"warning: {workload} {wait.value}; continuing because of {DOWNTIME_FLAG}")
        self._given_up.add((workload.uid, wait))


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
    try:
        controller: Object = await api.get(resource, workload.name, workload.namespace)
    except api_errors.StatusError as error:
        # A pod's owner reference can have a name that no object could have.
        if api_errors.is_not_found(error) or error.reason == "BadRequest":
            return 0
        raise
    return pods_wanted_by(controller, workload)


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


async def read_losses(api: rest.Client) -> dict[Workload, int]:
    """Return the workloads that have lost a pod, with their number of ready pods before that.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    try:
        record: Object = await api.get(resources.CONFIG_MAPS, RECORD_NAME, RECORD_NAMESPACE)
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return {}
        raise
    with contextlib.suppress(msgspec.DecodeError):
        text = (record.get("data") or {}).get("workloads", "")
        return dict(msgspec.json.decode(text, type=list[tuple[Workload, int]]))
    return {}


async def write_losses(api: rest.Client, losses: Mapping[Workload, int]) -> None:
    """Replace the record, or delete it if there are no losses.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    record = {
        "metadata": {"name": RECORD_NAME, "namespace": RECORD_NAMESPACE},
        "data": {"workloads": msgspec.json.encode(sorted(losses.items())).decode()},
    }
    try:
        if losses:
            await api.update(resources.CONFIG_MAPS, record)
        else:
            await api.delete(resources.CONFIG_MAPS, RECORD_NAME, RECORD_NAMESPACE)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
        if losses:
            await api.create(resources.CONFIG_MAPS, record)
