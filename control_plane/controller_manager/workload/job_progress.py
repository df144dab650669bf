"""Counts each terminated pod of a Job once, and chooses how many pods should run.

Source: k8s.io/kubernetes/pkg/controller/job (job_controller.go, indexed_job_utils.go).
"""

from collections.abc import Iterable, Sequence
from typing import Literal

import msgspec

from control_plane.api import v1
from control_plane.api.meta import is_deleting, uid_of
from control_plane.controller_manager.pods import is_pod_terminated, phase_of
from control_plane.controller_manager.workload import job_pods
from control_plane.controller_manager.workload.job_failure_policy import match_failure_policy

MAX_UNCOUNTED = 500
_OUTCOMES: tuple[Literal["succeeded", "failed"], ...] = ("succeeded", "failed")


# --- accounting


class JobCounts(msgspec.Struct):
    """A Job's updated counters. ``release`` lists the pods whose finalizer can be removed.

    ``waiting`` holds failed pods by index. Each is counted and released only when its replacement exists,
    because the replacement inherits the failure count.
    """

    succeeded: int
    failed: int
    uncounted_succeeded: list[str]
    uncounted_failed: list[str]
    completed: job_pods.Indexes
    failed_indexes: job_pods.Indexes
    release: list[v1.Pod]
    waiting: dict[int, v1.Pod]
    changed: bool = False
    #: The finished pods beyond ``MAX_UNCOUNTED``, which a later sync records.
    deferred_succeeded: int = 0
    deferred_failed: int = 0

    @property
    def total_succeeded(self) -> int:
        """The successes so far, whether or not the status has counted them."""
        return self.succeeded + len(self.uncounted_succeeded) + self.deferred_succeeded


def flush_uncounted_pods(job: v1.Job, pods: Iterable[v1.Pod]) -> v1.JobStatus:
    """Moves uncounted pods into the counters once they have lost their finalizer or been deleted.

    Source: trackJobStatusAndRemoveFinalizers, cleanUncountedPodsWithoutFinalizers.
    """
    status = (job.get("status") or {}).copy()
    finalizer_uids = {uid_of(pod) for pod in pods if job_pods.has_tracking_finalizer(pod)}
    uncounted_pods = status.get("uncountedTerminatedPods") or {}
    still_uncounted: v1.UncountedTerminatedPods = {}
    for outcome in _OUTCOMES:
        uids = list(uncounted_pods.get(outcome) or ())
        remaining_uids = [uid for uid in uids if uid in finalizer_uids]
        status[outcome] = int(status.get(outcome) or 0) + len(uids) - len(remaining_uids)
        if remaining_uids:
            still_uncounted[outcome] = remaining_uids
    status["uncountedTerminatedPods"] = still_uncounted
    return status


def count_terminated_pods(
    job: v1.Job, status: v1.JobStatus, pods: Sequence[v1.Pod], *, ended: str, can_create_pods: bool = True
) -> JobCounts:
    """Counts the terminated pods that still have the tracking finalizer.

    ``ended`` is Complete, Failed or empty. A finished Job also releases its running pods, which count as
    failed if the Job has failed. Successful indexes need no uncounted list, because an index can count only
    once. A failed pod waits for its replacement only if the Job ``can_create_pods``.
    """
    uncounted_pods = status.get("uncountedTerminatedPods") or {}
    old_failed_indexes = job_pods.parse_indexes(status.get("failedIndexes") or "")
    is_indexed, completions = job_pods.is_indexed(job), job_pods.completions_of(job) or 0
    # An elastic Job may have been scaled down below an index that has succeeded.
    completed_indexes = job_pods.parse_indexes(status.get("completedIndexes") or "")
    result = JobCounts(
        int(status.get("succeeded") or 0),
        int(status.get("failed") or 0),
        list(uncounted_pods.get("succeeded") or ()),
        list(uncounted_pods.get("failed") or ()),
        frozenset(index for index in completed_indexes if index < completions),
        failed_indexes(job, old_failed_indexes, pods),
        [],
        {},
    )
    recorded_uids = {*result.uncounted_succeeded, *result.uncounted_failed}
    newly_completed: set[int] = set()
    if can_create_pods and not ended and not is_deleting(job):
        result.waiting = _failed_pods_awaiting_replacement(job, result, pods)
    waiting_uids = {uid_of(pod) for pod in result.waiting.values()}
    for pod in pods:
        if not job_pods.has_tracking_finalizer(pod) or uid_of(pod) in waiting_uids:
            continue
        uid, index = uid_of(pod), job_pods.completion_index(pod)
        in_range = not is_indexed or 0 <= index < completions
        if phase_of(pod) == "Succeeded" and uid not in result.uncounted_failed:
            if is_indexed:
                if in_range:
                    newly_completed.add(index)
            elif uid not in recorded_uids:
                result.uncounted_succeeded.append(uid)
                result.changed = True
            result.release.append(pod)
        elif (is_failed := job_pods.counts_as_failed(job, pod)) or (ended and not is_pod_terminated(pod)):
            # Pods that a successful Job stops do not count as failed.
            is_failed = ended == "Failed" or (is_failed and not (ended and is_deleting(pod)))
            if (
                is_failed
                and uid not in recorded_uids
                and in_range
                and match_failure_policy(job, pod).action != "Ignore"
            ):
                result.uncounted_failed.append(uid)
                result.changed = True
            result.release.append(pod)
        elif uid in recorded_uids or is_deleting(job):
            # The pod was counted while it ran, or its Job is terminating and no longer tracks it.
            result.release.append(pod)
    _defer_surplus_pods(result, recorded_uids)
    if newly_completed - result.completed:
        result.completed |= newly_completed
        result.changed = True
    if is_indexed:
        result.succeeded = len(result.completed)
    return result


def _defer_surplus_pods(counts: JobCounts, recorded_uids: set[str]) -> None:
    """Limits the pods that one sync records and releases, because the status lists their UIDs."""
    if len(counts.release) <= MAX_UNCOUNTED:
        return
    counts.release.sort(key=lambda pod: uid_of(pod) not in recorded_uids)
    deferred_uids = set(map(uid_of, counts.release[MAX_UNCOUNTED:])) - recorded_uids
    del counts.release[MAX_UNCOUNTED:]
    counts.deferred_succeeded = len(deferred_uids.intersection(counts.uncounted_succeeded))
    counts.deferred_failed = len(deferred_uids.intersection(counts.uncounted_failed))
    for uids in (counts.uncounted_succeeded, counts.uncounted_failed):
        uids[:] = [uid for uid in uids if uid not in deferred_uids]


def failed_indexes(job: v1.Job, before: job_pods.Indexes, pods: Iterable[v1.Pod]) -> job_pods.Indexes:
    """Returns the indexes that have exhausted ``backoffLimitPerIndex`` or matched a FailIndex rule.

    Source: calculateFailedIndexes.
    """
    limit = job["spec"].get("backoffLimitPerIndex")
    if limit is None or not job_pods.is_indexed(job):
        return before
    indexes = set(before)
    for pod in pods:
        if not job_pods.has_tracking_finalizer(pod) or not job_pods.counts_as_failed(job, pod):
            continue
        action = match_failure_policy(job, pod).action
        if action == "FailIndex" or (
            action != "Ignore" and job_pods.index_failure_counts(pod)[0] >= int(limit)
        ):
            indexes.add(job_pods.completion_index(pod))
    return frozenset(index for index in indexes if 0 <= index < (job_pods.completions_of(job) or 0))


def _failed_pods_awaiting_replacement(
    job: v1.Job, counts: JobCounts, pods: Sequence[v1.Pod]
) -> dict[int, v1.Pod]:
    """Returns the last failed pod of each index that still needs a replacement.

    Source: getPodsWithDelayedDeletionPerIndex.
    """
    if job["spec"].get("backoffLimitPerIndex") is None:
        return {}
    settled_indexes = {
        *counts.completed,
        *counts.failed_indexes,
        *(
            job_pods.completion_index(pod)
            for pod in pods
            if job_pods.is_pod_active(pod) or phase_of(pod) == "Succeeded"
        ),
    }
    candidates = (
        (job_pods.completion_index(pod), pod)
        for pod in pods
        if job_pods.has_tracking_finalizer(pod) and job_pods.counts_as_failed(job, pod)
    )
    completions = job_pods.completions_of(job) or 0
    unreplaced_pods = [
        (index, pod) for index, pod in candidates if 0 <= index < completions and index not in settled_indexes
    ]
    return dict(sorted(unreplaced_pods, key=lambda entry: _failed_pod_sort_key(entry[1])))


def _failed_pod_sort_key(pod: v1.Pod) -> tuple[int, float]:
    finished_at = job_pods.finish_time(pod)
    return sum(job_pods.index_failure_counts(pod)), finished_at.timestamp() if finished_at else 0.0


def inherited_failure_counts(job: v1.Job, last: v1.Pod | None) -> tuple[int, int]:
    """Returns the counted and ignored failures that an index's next pod inherits.

    Source: getNewIndexFailureCounts.
    """
    if last is None:
        return 0, 0
    failure_count, ignored_count = job_pods.index_failure_counts(last)
    return (
        (failure_count, ignored_count + 1)
        if match_failure_policy(job, last).action == "Ignore"
        else (failure_count + 1, ignored_count)
    )


# --- how many pods


def desired_active_pods(job: v1.Job, counts: JobCounts, active: int) -> int:
    """How many pods should run now. Source: manageJob."""
    completions = job_pods.completions_of(job)
    if completions is None:
        return active if counts.total_succeeded > 0 else job_pods.parallelism_of(job)
    remaining_count = completions - counts.total_succeeded
    if job_pods.is_indexed(job) and job["spec"].get("backoffLimitPerIndex") is not None:
        remaining_count -= len(counts.failed_indexes - counts.completed)
    return max(0, min(remaining_count, job_pods.parallelism_of(job)))
