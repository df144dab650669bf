"""Computes a Job's progress. It does no I/O.

The steps are to apply the pod failure policy, count each terminated pod once, decide whether the Job has
finished, and choose how many pods and which indexes should run.

Source: k8s.io/kubernetes/pkg/controller/job (job_controller.go, indexed_job_utils.go, pod_failure_policy.go,
success_policy.go).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime

import msgspec

from control_plane.api import v1
from control_plane.api.meta import Object, is_deleting, metadata, parse_time, uid_of
from control_plane.controller_manager.pods import is_pod_terminated, phase_of
from control_plane.controller_manager.workload import job_pods

MAX_UNCOUNTED = 500


# --- pod failure policy


class FailureAction(msgspec.Struct, frozen=True):
    """The pod failure policy's action for a failed pod. ``message`` is used for FailJob."""

    action: str = "Count"
    message: str = ""


def match_failure_policy(job: Object, pod: v1.Pod) -> FailureAction:
    """Returns the action of the first pod failure policy rule that matches.

    Source: matchPodFailurePolicy.
    """
    policy = job["spec"].get("podFailurePolicy")
    name = f"{metadata(pod).get('namespace')}/{metadata(pod).get('name')}"
    for number, rule in enumerate((policy or {}).get("rules") or ()):
        action = str(rule.get("action"))
        codes, patterns = rule.get("onExitCodes"), rule.get("onPodConditions")
        if codes:
            found = _matching_container(pod, codes)
            if found is not None:
                container, code = found
                return FailureAction(
                    action,
                    f"Container {container} for pod {name} failed with exit code {code} matching {action} "
                    f"rule at index {number}",
                )
        elif patterns:
            for condition in (pod.get("status") or {}).get("conditions") or ():
                if any(
                    condition.get("type") == item.get("type")
                    and condition.get("status") == (item.get("status") or "True")
                    for item in patterns
                ):
                    return FailureAction(
                        action,
                        f"Pod {name} has condition {condition['type']} matching {action} rule at index "
                        f"{number}",
                    )
    return FailureAction()


def _matching_container(pod: v1.Pod, requirement: Object) -> tuple[str, int] | None:
    status = pod.get("status") or {}
    wanted = requirement.get("containerName")
    values = requirement.get("values") or ()
    for item in (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())):
        ended = (item.get("state") or {}).get("terminated")
        if ended is None or (wanted and wanted != item.get("name")) or not ended.get("exitCode"):
            continue
        code = int(ended["exitCode"])
        if (code in values) == (requirement.get("operator") == "In"):
            return str(item.get("name")), code
    return None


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


def settle(job: Object, pods: Iterable[v1.Pod]) -> Object:
    """Moves uncounted pods into the counters once they have lost their finalizer or been deleted.

    Source: trackJobStatusAndRemoveFinalizers, cleanUncountedPodsWithoutFinalizers.
    """
    status = dict(job.get("status") or {})
    held = {uid_of(pod) for pod in pods if job_pods.has_finalizer(pod)}
    uncounted = status.get("uncountedTerminatedPods") or {}
    left: Object = {}
    for kind in ("succeeded", "failed"):
        uids = list(uncounted.get(kind) or ())
        kept = [uid for uid in uids if uid in held]
        status[kind] = int(status.get(kind) or 0) + len(uids) - len(kept)
        if kept:
            left[kind] = kept
    status["uncountedTerminatedPods"] = left
    return status


def account(job: Object, status: Object, pods: Sequence[v1.Pod], *, ended: str) -> JobCounts:
    """Counts the terminated pods that still have the tracking finalizer.

    ``ended`` is Complete, Failed or empty. A finished Job also releases its running pods, which count as
    failed if the Job has failed. Successful indexes need no uncounted list, because an index can count only
    once.
    """
    uncounted = status.get("uncountedTerminatedPods") or {}
    before = job_pods.parse_indexes(status.get("failedIndexes") or "")
    result = JobCounts(
        int(status.get("succeeded") or 0),
        int(status.get("failed") or 0),
        list(uncounted.get("succeeded") or ()),
        list(uncounted.get("failed") or ()),
        job_pods.parse_indexes(status.get("completedIndexes") or ""),
        failed_indexes(job, before, pods),
        [],
        {},
    )
    indexed, completions = job_pods.is_indexed(job), job_pods.completions_of(job) or 0
    known = {*result.uncounted_succeeded, *result.uncounted_failed}
    newly_completed: set[int] = set()
    if not ended and not is_deleting(job):
        result.waiting = _waiting_for_successors(job, result, pods)
    kept = {uid_of(pod) for pod in result.waiting.values()}
    for pod in pods:
        if not job_pods.has_finalizer(pod) or uid_of(pod) in kept or len(result.release) >= MAX_UNCOUNTED:
            continue
        uid, index = uid_of(pod), job_pods.index_of(pod)
        counted = not indexed or 0 <= index < completions
        if phase_of(pod) == "Succeeded" and uid not in result.uncounted_failed:
            if indexed:
                if counted:
                    newly_completed.add(index)
            elif uid not in known:
                result.uncounted_succeeded.append(uid)
                result.changed = True
            result.release.append(pod)
        elif (failed := job_pods.counts_as_failed(job, pod)) or (ended and not is_pod_terminated(pod)):
            # Pods that a successful Job stops do not count as failed.
            failed = ended == "Failed" or (failed and not (ended and is_deleting(pod)))
            if failed and uid not in known and counted and match_failure_policy(job, pod).action != "Ignore":
                result.uncounted_failed.append(uid)
                result.changed = True
            result.release.append(pod)
    if newly_completed - result.completed:
        result.completed |= newly_completed
        result.changed = True
    if indexed:
        result.succeeded = len(result.completed)
    return result


def failed_indexes(job: Object, before: job_pods.Indexes, pods: Iterable[v1.Pod]) -> job_pods.Indexes:
    """Returns the indexes that have exhausted ``backoffLimitPerIndex`` or matched a FailIndex rule.

    Source: calculateFailedIndexes.
    """
    limit = job["spec"].get("backoffLimitPerIndex")
    if limit is None or not job_pods.is_indexed(job):
        return before
    found = set(before)
    for pod in pods:
        if not job_pods.has_finalizer(pod) or not job_pods.counts_as_failed(job, pod):
            continue
        action = match_failure_policy(job, pod).action
        if action == "FailIndex" or (action != "Ignore" and job_pods.index_failures(pod)[0] >= int(limit)):
            found.add(job_pods.index_of(pod))
    return frozenset(index for index in found if 0 <= index < (job_pods.completions_of(job) or 0))


def _waiting_for_successors(job: Object, counted: JobCounts, pods: Sequence[v1.Pod]) -> dict[int, v1.Pod]:
    """Returns the last failed pod of each index that still needs a replacement.

    Source: getPodsWithDelayedDeletionPerIndex.
    """
    if job["spec"].get("backoffLimitPerIndex") is None:
        return {}
    settled = {
        *counted.completed,
        *counted.failed_indexes,
        *(job_pods.index_of(pod) for pod in pods if job_pods.is_active(pod) or phase_of(pod) == "Succeeded"),
    }
    found: dict[int, v1.Pod] = {}
    for pod in sorted(pods, key=lambda pod: sum(job_pods.index_failures(pod))):
        index = job_pods.index_of(pod)
        if (
            job_pods.has_finalizer(pod)
            and job_pods.counts_as_failed(job, pod)
            and 0 <= index < (job_pods.completions_of(job) or 0)
            and index not in settled
            and (
                index not in found
                or sum(job_pods.index_failures(pod)) >= sum(job_pods.index_failures(found[index]))
            )
        ):
            found[index] = pod
    return found


def failures_of_next(job: Object, last: v1.Pod | None) -> tuple[int, int]:
    """Returns the counted and ignored failures that an index's next pod inherits.

    Source: getNewIndexFailureCounts.
    """
    if last is None:
        return 0, 0
    counted, ignored = job_pods.index_failures(last)
    return (
        (counted, ignored + 1)
        if match_failure_policy(job, last).action == "Ignore"
        else (counted + 1, ignored)
    )


# --- completion and failure


class TerminalCondition(msgspec.Struct, frozen=True):
    """A Job's terminal condition. ``kind`` is Complete or Failed."""

    kind: str
    reason: str
    message: str


def success_by_policy(job: Object, completed: job_pods.Indexes) -> TerminalCondition | None:
    """Returns a Complete condition if a rule of the success policy matches.

    Source: matchSuccessPolicy.
    """
    rules = (job["spec"].get("successPolicy") or {}).get("rules") or ()
    for number, rule in enumerate(rules):
        wanted = rule.get("succeededIndexes")
        done = completed & job_pods.parse_indexes(wanted) if wanted is not None else completed
        count = rule.get("succeededCount")
        enough = (
            len(done) >= int(count)
            if count is not None
            else wanted is not None and job_pods.parse_indexes(wanted) <= completed
        )
        if enough:
            return TerminalCondition("Complete", "SuccessPolicy", f"Matched rules at index {number}")
    return None


def restarts_of(pods: Iterable[v1.Pod]) -> int:
    return sum(
        int(item.get("restartCount") or 0)
        for pod in pods
        if phase_of(pod) in ("Running", "Pending")
        for item in (
            *((pod.get("status") or {}).get("initContainerStatuses") or ()),
            *((pod.get("status") or {}).get("containerStatuses") or ()),
        )
    )


def seconds_past_deadline(job: Object, now: datetime) -> float | None:
    """Returns the seconds past ``activeDeadlineSeconds``, negative before it, or None if inactive."""
    limit, start = job["spec"].get("activeDeadlineSeconds"), (job.get("status") or {}).get("startTime")
    if limit is None or not start or job["spec"].get("suspend"):
        return None
    return (now - parse_time(str(start))).total_seconds() - float(limit)


def terminal_condition(
    job: Object, counted: JobCounts, pods: Sequence[v1.Pod], now: datetime
) -> TerminalCondition | None:
    """Returns the Job's terminal condition, if any. As in upstream, failure takes precedence."""
    interim = next(
        (
            item
            for item in (job.get("status") or {}).get("conditions") or ()
            if item["type"] in ("FailureTarget", "SuccessCriteriaMet") and item.get("status") == "True"
        ),
        None,
    )
    if interim is not None:
        kind = "Failed" if interim["type"] == "FailureTarget" else "Complete"
        return TerminalCondition(kind, str(interim.get("reason") or ""), str(interim.get("message") or ""))
    for pod in pods:
        if phase_of(pod) == "Failed" and job["spec"].get("podFailurePolicy"):
            verdict = match_failure_policy(job, pod)
            if verdict.action == "FailJob":
                return TerminalCondition("Failed", "PodFailurePolicy", verdict.message)
    noted = {*counted.uncounted_failed}
    waiting = sum(
        uid_of(pod) not in noted and match_failure_policy(job, pod).action != "Ignore"
        for pod in counted.waiting.values()
    )
    failed = counted.failed + len(noted) + waiting
    limit = job["spec"].get("backoffLimit")
    limit = 6 if limit is None else int(limit)
    on_failure = (job["spec"]["template"].get("spec") or {}).get("restartPolicy") == "OnFailure"
    restarts = restarts_of(pods) if on_failure else 0
    if failed > limit or (on_failure and restarts > 0 and (restarts >= limit if limit else True)):
        return TerminalCondition(
            "Failed", "BackoffLimitExceeded", "Job has reached the specified backoff limit"
        )
    past = seconds_past_deadline(job, now)
    if past is not None and past >= 0:
        return TerminalCondition(
            "Failed", "DeadlineExceeded", "Job was active longer than specified deadline"
        )
    if job["spec"].get("backoffLimitPerIndex") is not None and counted.failed_indexes:
        most = job["spec"].get("maxFailedIndexes")
        if most is not None and len(counted.failed_indexes) > int(most):
            return TerminalCondition(
                "Failed",
                "MaxFailedIndexesExceeded",
                "Job has exceeded the specified maximal number of failed indexes",
            )
        if len(counted.failed_indexes | counted.completed) >= (job_pods.completions_of(job) or 0):
            return TerminalCondition("Failed", "FailedIndexes", "Job has failed indexes")
    by_policy = success_by_policy(job, counted.completed) if job_pods.is_indexed(job) else None
    if by_policy is not None:
        return by_policy
    succeeded = (
        counted.succeeded
        if job_pods.is_indexed(job)
        else counted.succeeded + len(counted.uncounted_succeeded)
    )
    wanted = job_pods.completions_of(job)
    active = sum(job_pods.is_active(pod) for pod in pods)
    done = succeeded > 0 and active == 0 if wanted is None else succeeded >= wanted
    if done and not (wanted is None and job["spec"].get("suspend")):
        return TerminalCondition(
            "Complete", "CompletionsReached", "Reached expected number of succeeded pods"
        )
    return None


# --- how many pods


def wanted_active(job: Object, counted: JobCounts, active: int) -> int:
    """How many pods should run now. Source: manageJob."""
    wanted = job_pods.completions_of(job)
    if wanted is None:
        succeeded = counted.succeeded + len(counted.uncounted_succeeded)
        return active if succeeded > 0 else job_pods.parallelism_of(job)
    succeeded = (
        counted.succeeded
        if job_pods.is_indexed(job)
        else counted.succeeded + len(counted.uncounted_succeeded)
    )
    left = wanted - succeeded
    if job_pods.is_indexed(job) and job["spec"].get("backoffLimitPerIndex") is not None:
        left -= len(counted.failed_indexes - counted.completed)
    return max(0, min(left, job_pods.parallelism_of(job)))


def free_indexes(
    job: Object, counted: JobCounts, pods: Iterable[v1.Pod], count: int, *, terminating: bool
) -> list[int]:
    """Returns the lowest indexes that have no pod and have neither completed nor failed."""
    busy = {
        job_pods.index_of(pod)
        for pod in pods
        if job_pods.is_active(pod) or (terminating and is_deleting(pod) and not is_pod_terminated(pod))
    }
    found: list[int] = []
    for index in range(job_pods.completions_of(job) or 0):
        if len(found) >= count:
            break
        if index not in busy and index not in counted.completed and index not in counted.failed_indexes:
            found.append(index)
    return found


def duplicates(job: Object, active: Iterable[v1.Pod]) -> list[v1.Pod]:
    """Active pods whose index is out of range or has an older pod already."""
    seen: set[int] = set()
    extra: list[v1.Pod] = []
    for pod in sorted(active, key=lambda item: str(metadata(item).get("creationTimestamp") or "")):
        index = job_pods.index_of(pod)
        if index in seen or not 0 <= index < (job_pods.completions_of(job) or 0):
            extra.append(pod)
        seen.add(index)
    return extra
