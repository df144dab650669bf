"""Decides when a Job is complete or has failed: completions, success policy, backoff limit and deadline.

Source: k8s.io/kubernetes/pkg/controller/job (job_controller.go, success_policy.go).
"""

from collections.abc import Iterable, Sequence
from datetime import datetime

import msgspec

from control_plane.api import v1
from control_plane.api.meta import parse_time, uid_of
from control_plane.controller_manager.pods import phase_of
from control_plane.controller_manager.workload import job_pods
from control_plane.controller_manager.workload.job_failure_policy import match_failure_policy
from control_plane.controller_manager.workload.job_progress import JobCounts

# --- completion and failure


class TerminalCondition(msgspec.Struct, frozen=True):
    """A Job's terminal condition. ``kind`` is Complete or Failed."""

    kind: str
    reason: str
    message: str


def match_success_policy(job: v1.Job, completed: job_pods.Indexes) -> TerminalCondition | None:
    """Returns a Complete condition if a rule of the success policy matches.

    Source: matchSuccessPolicy.
    """
    rules = (job["spec"].get("successPolicy") or {}).get("rules") or ()
    for number, rule in enumerate(rules):
        rule_indexes = rule.get("succeededIndexes")
        succeeded_indexes = (
            completed & job_pods.parse_indexes(rule_indexes) if rule_indexes is not None else completed
        )
        count = rule.get("succeededCount")
        is_satisfied = (
            len(succeeded_indexes) >= int(count)
            if count is not None
            else rule_indexes is not None and job_pods.parse_indexes(rule_indexes) <= completed
        )
        if is_satisfied:
            return TerminalCondition("Complete", "SuccessPolicy", f"Matched rules at index {number}")
    return None


def total_restarts(pods: Iterable[v1.Pod]) -> int:
    return sum(
        int(item.get("restartCount") or 0)
        for pod in pods
        if phase_of(pod) in ("Running", "Pending")
        for item in (
            *((pod.get("status") or {}).get("initContainerStatuses") or ()),
            *((pod.get("status") or {}).get("containerStatuses") or ()),
        )
    )


def seconds_past_deadline(job: v1.Job, now: datetime) -> float | None:
    """Returns the seconds past ``activeDeadlineSeconds``, negative before it, or None if inactive."""
    limit, start = job["spec"].get("activeDeadlineSeconds"), (job.get("status") or {}).get("startTime")
    if limit is None or not start or job["spec"].get("suspend"):
        return None
    return (now - parse_time(str(start))).total_seconds() - float(limit)


def terminal_condition(
    job: v1.Job, counted: JobCounts, pods: Sequence[v1.Pod], now: datetime
) -> TerminalCondition | None:
    """Returns the Job's terminal condition, if any. As in upstream, failure takes precedence."""
    interim_condition = next(
        (
            item
            for item in (job.get("status") or {}).get("conditions") or ()
            if item["type"] in ("FailureTarget", "SuccessCriteriaMet") and item.get("status") == "True"
        ),
        None,
    )
    if interim_condition is not None:
        condition_type = "Failed" if interim_condition["type"] == "FailureTarget" else "Complete"
        return TerminalCondition(
            condition_type,
            str(interim_condition.get("reason") or ""),
            str(interim_condition.get("message") or ""),
        )
    for pod in pods:
        if phase_of(pod) == "Failed" and job["spec"].get("podFailurePolicy"):
            policy_match = match_failure_policy(job, pod)
            if policy_match.action == "FailJob":
                return TerminalCondition("Failed", "PodFailurePolicy", policy_match.message)
    uncounted_uids = {*counted.uncounted_failed}
    unreplaced_failures = sum(
        uid_of(pod) not in uncounted_uids and match_failure_policy(job, pod).action != "Ignore"
        for pod in counted.waiting.values()
    )
    failed_count = counted.failed + len(uncounted_uids) + counted.deferred_failed + unreplaced_failures
    limit = job["spec"].get("backoffLimit")
    limit = 6 if limit is None else int(limit)
    on_failure = (job["spec"]["template"].get("spec") or {}).get("restartPolicy") == "OnFailure"
    restarts = total_restarts(pods) if on_failure else 0
    if failed_count > limit or (on_failure and restarts > 0 and (restarts >= limit if limit else True)):
        return TerminalCondition(
            "Failed", "BackoffLimitExceeded", "Job has reached the specified backoff limit"
        )
    overdue_seconds = seconds_past_deadline(job, now)
    if overdue_seconds is not None and overdue_seconds >= 0:
        return TerminalCondition(
            "Failed", "DeadlineExceeded", "Job was active longer than specified deadline"
        )
    if job["spec"].get("backoffLimitPerIndex") is not None and counted.failed_indexes:
        max_failed = job["spec"].get("maxFailedIndexes")
        if max_failed is not None and len(counted.failed_indexes) > int(max_failed):
            return TerminalCondition(
                "Failed",
                "MaxFailedIndexesExceeded",
                "Job has exceeded the specified maximal number of failed indexes",
            )
        if len(counted.failed_indexes | counted.completed) >= (job_pods.completions_of(job) or 0):
            return TerminalCondition("Failed", "FailedIndexes", "Job has failed indexes")
    by_policy = match_success_policy(job, counted.completed) if job_pods.is_indexed(job) else None
    if by_policy is not None:
        return by_policy
    return complete_condition_if_reached(job, counted, sum(job_pods.is_pod_active(pod) for pod in pods))


def complete_condition_if_reached(job: v1.Job, counts: JobCounts, active: int) -> TerminalCondition | None:
    """Returns a Complete condition if enough pods have succeeded and no other is active."""
    completions = job_pods.completions_of(job)
    if active == 0 and counts.total_succeeded >= (1 if completions is None else completions):
        return TerminalCondition(
            "Complete", "CompletionsReached", "Reached expected number of succeeded pods"
        )
    return None
