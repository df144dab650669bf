"""Helpers for Jobs and their pods: indexes, pod templates and conditions.

``job_progress`` decides how far a Job has progressed and when it has finished.

Source: k8s.io/kubernetes/pkg/controller/job (job_controller.go, indexed_job_utils.go, backoff_utils.go).
"""

import hashlib
from collections.abc import Callable, Iterable
from datetime import datetime, timedelta

from control_plane.api import v1
from control_plane.api.meta import (
    annotations_of,
    format_time,
    get_condition,
    is_deleting,
    metadata,
    name_of,
    parse_time,
    uid_of,
)
from control_plane.controller_manager.counts import parse_count
from control_plane.controller_manager.pods import is_pod_ready, is_pod_terminated, phase_of, sidecar_statuses

#: The characters of generated names.
_ALPHABET = "bcdfghjklmnpqrstvwxz2456789"
FINALIZER = "batch.kubernetes.io/job-tracking"
INDEX_ANNOTATION = "batch.kubernetes.io/job-completion-index"
FAILURE_COUNT_ANNOTATION = "batch.kubernetes.io/job-index-failure-count"
IGNORED_ANNOTATION = "batch.kubernetes.io/job-index-ignored-failure-count"
CONTROLLER = "kubernetes.io/job-controller"
#: The API server truncates a longer ``generateName``.
_MAX_NAME_PREFIX = 58

type Indexes = frozenset[int]


def parse_indexes(text: str) -> Indexes:
    """Parses an index list such as ``"1,3-5"`` into {1, 3, 4, 5}."""
    indexes: set[int] = set()
    for index_range in filter(None, (text or "").split(",")):
        first_index, _, last_index = index_range.partition("-")
        indexes.update(range(int(first_index), int(last_index or first_index) + 1))
    return frozenset(indexes)


def format_indexes(indexes: Iterable[int]) -> str:
    """Formats indexes in ascending order, using a range for three or more consecutive ones."""
    parts: list[str] = []
    row: list[int] = []

    def flush_range() -> None:
        if len(row) > 2:
            parts.append(f"{row[0]}-{row[-1]}")
        else:
            parts.extend(str(item) for item in row)
        row.clear()

    for item in sorted(indexes):
        if row and item != row[-1] + 1:
            flush_range()
        row.append(item)
    flush_range()
    return ",".join(parts)


def is_indexed(job: v1.Job) -> bool:
    return bool(job["spec"].get("completionMode") == "Indexed")


def completions_of(job: v1.Job) -> int | None:
    value = job["spec"].get("completions")
    return None if value is None else int(value)


def parallelism_of(job: v1.Job) -> int:
    value = job["spec"].get("parallelism")
    return 1 if value is None else int(value)


def completion_index(pod: v1.Pod) -> int:
    """The completion index; -1 for none."""
    return parse_count(annotations_of(pod).get(INDEX_ANNOTATION), -1)


def has_tracking_finalizer(pod: v1.Pod) -> bool:
    return FINALIZER in (metadata(pod).get("finalizers") or ())


def is_job_finished(job: v1.Job) -> bool:
    return any(
        item.get("type") in ("Complete", "Failed") and item.get("status") == "True"
        for item in (job.get("status") or {}).get("conditions") or ()
    )


def only_replaces_failed_pods(job: v1.Job) -> bool:
    """Returns whether terminating pods must finish before they are replaced."""
    policy = job["spec"].get("podReplacementPolicy")
    return policy == "Failed" or (policy is None and bool(job["spec"].get("podFailurePolicy")))


def counts_as_failed(job: v1.Job, pod: v1.Pod) -> bool:
    """Returns whether the pod has failed, or is terminating and may already be replaced.

    Source: isPodFailed.
    """
    if phase_of(pod) == "Failed":
        return True
    if only_replaces_failed_pods(job):
        return False
    return is_deleting(pod) and phase_of(pod) != "Succeeded"


def is_pod_active(pod: v1.Pod) -> bool:
    return not is_pod_terminated(pod) and not is_deleting(pod)


# --- back-off


def finish_time(pod: v1.Pod) -> datetime | None:
    """Returns when the last container exited, or else when the pod became unready or was deleted.

    Source: getFinishedTime.
    """
    status, meta = pod.get("status") or {}, metadata(pod)
    containers = (*(status.get("containerStatuses") or ()), *sidecar_statuses(pod))
    terminated_states = [(item.get("state") or {}).get("terminated") for item in containers]
    finish_times = [str(item["finishedAt"]) for item in terminated_states if item and item.get("finishedAt")]
    if finish_times and len(finish_times) == len(terminated_states):
        return parse_time(max(finish_times))
    ready_condition = get_condition(pod, "Ready") or {}
    if ready_condition.get("status") == "False" and ready_condition.get("lastTransitionTime"):
        return parse_time(str(ready_condition["lastTransitionTime"]))
    if meta.get("deletionTimestamp"):
        grace = timedelta(seconds=int(meta.get("deletionGracePeriodSeconds") or 0))
        return parse_time(str(meta["deletionTimestamp"])) - grace
    text = str(meta.get("creationTimestamp") or "")
    return parse_time(text) if text else None


def index_failure_counts(pod: v1.Pod) -> tuple[int, int]:
    """Returns the counted and ignored failures of the earlier pods with this index."""
    values = (annotations_of(pod).get(name, "") for name in (FAILURE_COUNT_ANNOTATION, IGNORED_ANNOTATION))
    failure_count, ignored_count = (parse_count(text, 0) for text in values)
    return failure_count, ignored_count


# --- pods and status


def pod_template(job: v1.Job) -> v1.PodTemplateSpec:
    """The template with the tracking finalizer."""
    template = job["spec"]["template"]
    meta: v1.ObjectMeta = template.get("metadata") or {}
    finalizers = [*(meta.get("finalizers") or ())]
    if FINALIZER not in finalizers:
        finalizers.append(FINALIZER)
    return {**template, "metadata": {**meta, "finalizers": finalizers}}


def indexed_name_prefix(job_name: str, index: int) -> str:
    """Returns a pod's ``generateName``, shortening the Job's name so that the index is never cut off."""
    suffix = f"-{index}-"
    return job_name[: _MAX_NAME_PREFIX - len(suffix)] + suffix


def indexed_pod_name(job: v1.Job, index: int, failed: int, is_taken: Callable[[str], bool]) -> str:
    """Returns the name of an index's next pod, after ``failed`` pods of the Job have failed.

    It looks like a generated name, but every leader derives the same one. A creation whose response was lost,
    or that arrives late, then conflicts with its retry instead of running the index twice.
    """
    attempt = 0
    while True:
        seed = f"{uid_of(job)}/{metadata(job).get('generation')}/{index}/{failed}/{attempt}"
        suffix = "".join(
            _ALPHABET[byte % len(_ALPHABET)] for byte in hashlib.sha256(seed.encode()).digest()[:5]
        )
        if not is_taken(name := indexed_name_prefix(name_of(job), index) + suffix):
            return name
        attempt += 1


def with_completion_index(
    template: v1.PodTemplateSpec, job_name: str, index: int, failures: tuple[int, int] | None
) -> v1.PodTemplateSpec:
    """Adds an index to a template as annotation, label, hostname and ``JOB_COMPLETION_INDEX``.

    ``failures`` has the format that ``index_failure_counts`` returns.
    """
    meta, spec = template.get("metadata") or {}, template.get("spec") or {}
    annotations = {**(meta.get("annotations") or {}), INDEX_ANNOTATION: str(index)}
    if failures is not None:
        annotations[FAILURE_COUNT_ANNOTATION] = str(failures[0])
        if failures[1]:
            annotations[IGNORED_ANNOTATION] = str(failures[1])
    variable: v1.EnvVar = {
        "name": "JOB_COMPLETION_INDEX",
        "valueFrom": {"fieldRef": {"fieldPath": f"metadata.labels['{INDEX_ANNOTATION}']"}},
    }

    def with_index_env_var(container: v1.Container) -> v1.Container:
        env = list(container.get("env") or ())
        if any(item.get("name") == variable["name"] for item in env):
            return container
        return {**container, "env": [*env, variable]}

    new_spec: v1.PodSpec = {**spec, "hostname": f"{job_name}-{index}"}
    for field in ("initContainers", "containers"):
        if spec.get(field):
            new_spec[field] = [with_index_env_var(item) for item in spec[field]]
    labels = {**(meta.get("labels") or {}), INDEX_ANNOTATION: str(index)}
    return {**template, "metadata": {**meta, "annotations": annotations, "labels": labels}, "spec": new_spec}


def new_condition(kind: str, status: str, reason: str, message: str, now: datetime) -> v1.JobCondition:
    timestamp = format_time(now)
    return {
        "type": kind,
        "status": status,
        "lastProbeTime": timestamp,
        "lastTransitionTime": timestamp,
        "reason": reason,
        "message": message,
    }


def with_condition(conditions: Iterable[v1.JobCondition], new: v1.JobCondition) -> list[v1.JobCondition]:
    """Sets a condition if its status has changed. A new condition is added only if it is True."""
    result = list(conditions)
    for position, item in enumerate(result):
        if item["type"] == new["type"]:
            if item.get("status") != new["status"]:
                result[position] = new
            return result
    return [*result, new] if new["status"] == "True" else result


def count_pods(pods: Iterable[v1.Pod]) -> tuple[int, int, int]:
    """Returns the numbers of active, ready and terminating pods."""
    active_count = ready_count = terminating_count = 0
    for pod in pods:
        if is_pod_active(pod):
            active_count += 1
            ready_count += is_pod_ready(pod)
        elif is_deleting(pod) and not is_pod_terminated(pod):
            terminating_count += 1
    return active_count, ready_count, terminating_count
