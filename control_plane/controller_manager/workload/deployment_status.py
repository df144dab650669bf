"""Computes a Deployment's status: its replica counts and rollout conditions.

Source: k8s.io/kubernetes/pkg/controller/deployment (sync.go, progress.go, util/deployment_util.go).
"""

import math
from collections.abc import Iterable
from datetime import datetime
from typing import Literal

from control_plane.api import v1
from control_plane.api.meta import format_time, get_condition, metadata, name_of, parse_time
from control_plane.controller_manager.empty_fields import omit_empty
from control_plane.controller_manager.workload import deployment_rolling_update as rolling
from control_plane.controller_manager.workload.deployment_rollout import Rollout

#: The API's value for "no deadline".
_NO_DEADLINE = 2**31 - 1


def conditions_of(deployment: v1.Deployment) -> list[v1.DeploymentCondition]:
    return list((deployment.get("status") or {}).get("conditions") or ())


def calculate_status(rollout: Rollout, now: datetime) -> v1.DeploymentStatus:
    """Counts and the Available condition. Source: calculateStatus."""
    deployment, replica_sets = rollout.deployment, rollout.sets
    available_replicas = rolling.total_status_replicas(replica_sets, "availableReplicas")
    desired_replicas = rolling.replicas_of(deployment)
    status: v1.DeploymentStatus = {
        "observedGeneration": metadata(deployment).get("generation", 0),
        "replicas": rolling.total_status_replicas(replica_sets, "replicas"),
        "updatedReplicas": rolling.status_replica_count(rollout.new, "replicas") if rollout.new else 0,
        "readyReplicas": rolling.total_status_replicas(replica_sets, "readyReplicas"),
        "availableReplicas": available_replicas,
        "unavailableReplicas": max(0, rolling.total_replicas(replica_sets) - available_replicas),
    }
    if all(map(_reports_terminating_replicas, replica_sets)):
        status["terminatingReplicas"] = rolling.total_status_replicas(replica_sets, "terminatingReplicas")
    omit_empty(
        status, "replicas", "updatedReplicas", "readyReplicas", "availableReplicas", "unavailableReplicas"
    )
    collisions = (deployment.get("status") or {}).get("collisionCount")
    if collisions is not None:
        status["collisionCount"] = collisions
    _, max_unavailable = rolling.resolve_surge_and_unavailable(deployment)
    is_available = available_replicas >= desired_replicas - max_unavailable
    new = new_condition(
        "Available",
        "True" if is_available else "False",
        "MinimumReplicasAvailable" if is_available else "MinimumReplicasUnavailable",
        "Deployment has minimum availability."
        if is_available
        else "Deployment does not have minimum availability.",
        now,
    )
    status["conditions"] = put_condition(conditions_of(deployment), new)
    return status


def _reports_terminating_replicas(replica_set: v1.ReplicaSet) -> bool:
    """An older controller does not count them. A ReplicaSet that was never synced has none."""
    status = replica_set.get("status") or {}
    return "terminatingReplicas" in status or not status.get("observedGeneration")


def rollout_status(rollout: Rollout, now: datetime) -> v1.DeploymentStatus:
    """Status with the Progressing and ReplicaFailure conditions. Source: progress.go."""
    status = calculate_status(rollout, now)
    conditions = _with_progressing_condition(rollout, status, now)
    status["conditions"] = _with_replica_failure_condition(rollout, conditions, now)
    return status


def _with_progressing_condition(
    rollout: Rollout, status: v1.DeploymentStatus, now: datetime
) -> list[v1.DeploymentCondition]:
    deployment = rollout.deployment
    conditions = status["conditions"]
    old_status = deployment.get("status") or {}
    current_condition = find_condition(conditions, "Progressing")
    subject = f'ReplicaSet "{name_of(rollout.new)}"' if rollout.new else f'Deployment "{name_of(deployment)}"'
    if progress_deadline(deployment) is None:
        return drop_condition(conditions, "Progressing")
    finished_before = (
        int(status.get("replicas") or 0) == int(status.get("updatedReplicas") or 0)
        and current_condition is not None
        and current_condition.get("reason") == "NewReplicaSetAvailable"
    )
    if finished_before:
        return conditions
    if is_deployment_complete(deployment, status):
        conditions = put_condition(
            conditions,
            new_condition(
                "Progressing",
                "True",
                "NewReplicaSetAvailable",
                f"{subject} has successfully progressed.",
                now,
            ),
        )
    elif has_progressed(old_status, status):
        new = new_condition("Progressing", "True", "ReplicaSetUpdated", f"{subject} is progressing.", now)
        if current_condition is not None and current_condition.get("status") == "True":
            new = _with_transition_time(new, current_condition)
        conditions = [*drop_condition(conditions, "Progressing"), new]
    elif has_timed_out(deployment, conditions, now):
        conditions = put_condition(
            conditions,
            new_condition(
                "Progressing",
                "False",
                "ProgressDeadlineExceeded",
                f"{subject} has timed out progressing.",
                now,
            ),
        )
    return conditions


def _with_replica_failure_condition(
    rollout: Rollout, conditions: list[v1.DeploymentCondition], now: datetime
) -> list[v1.DeploymentCondition]:
    replica_sets = (
        [rollout.new, *rollout.old_replica_sets] if rollout.new is not None else rollout.old_replica_sets
    )
    failure = next(
        (condition for item in replica_sets if (condition := get_condition(item, "ReplicaFailure"))), None
    )
    if failure is None:
        return drop_condition(conditions, "ReplicaFailure")
    return put_condition(
        conditions,
        new_condition(
            "ReplicaFailure",
            failure["status"],
            failure.get("reason", ""),
            failure.get("message", ""),
            parse_time(failure["lastTransitionTime"]) if failure.get("lastTransitionTime") else now,
        ),
    )


def paused_conditions(deployment: v1.Deployment, now: datetime) -> list[v1.DeploymentCondition] | None:
    """Returns the conditions after a pause or resume, or None if they need no update.

    Pausing suspends the progress deadline.
    """
    if progress_deadline(deployment) is None:
        return None
    current_condition = get_condition(deployment, "Progressing")
    if current_condition is not None and current_condition.get("reason") == "ProgressDeadlineExceeded":
        return None
    is_paused = bool(deployment["spec"].get("paused"))
    was_paused = current_condition is not None and current_condition.get("reason") == "DeploymentPaused"
    if is_paused == was_paused:
        return None
    reason, message = (
        ("DeploymentPaused", "Deployment is paused")
        if is_paused
        else ("DeploymentResumed", "Deployment is resumed")
    )
    return put_condition(
        conditions_of(deployment),
        new_condition("Progressing", "Unknown", reason, message, now),
    )


def seconds_until_progress_check(rollout: Rollout, now: datetime) -> float | None:
    """Returns the seconds until the progress deadline must be checked, since it triggers no event.

    Source: requeueStuckDeployment.
    """
    deadline = progress_deadline(rollout.deployment)
    current_condition = get_condition(rollout.deployment, "Progressing")
    if deadline is None or current_condition is None:
        return None
    if current_condition.get("reason") in ("NewReplicaSetAvailable", "ProgressDeadlineExceeded"):
        return None
    return max(0.0, deadline - _seconds_since(current_condition.get("lastUpdateTime"), now)) + 1.0


def _seconds_since(timestamp: str | None, now: datetime) -> float:
    return (now - parse_time(timestamp)).total_seconds() if timestamp else math.inf


def new_condition(kind: str, status: str, reason: str, message: str, now: datetime) -> v1.DeploymentCondition:
    return {
        "type": kind,
        "status": status,
        "lastUpdateTime": format_time(now),
        "lastTransitionTime": format_time(now),
        "reason": reason,
        "message": message,
    }


def put_condition(
    conditions: list[v1.DeploymentCondition], new: v1.DeploymentCondition
) -> list[v1.DeploymentCondition]:
    """Replaces a condition and moves it to the end, unless its status and reason are unchanged."""
    for current_condition in conditions:
        if current_condition["type"] == new["type"]:
            if (
                current_condition.get("status") == new["status"]
                and current_condition.get("reason") == new["reason"]
            ):
                return conditions
            if current_condition.get("status") == new["status"]:
                new = _with_transition_time(new, current_condition)
    return [item for item in conditions if item["type"] != new["type"]] + [new]


def _with_transition_time(
    new: v1.DeploymentCondition, current_condition: v1.DeploymentCondition
) -> v1.DeploymentCondition:
    """Returns ``new`` with the transition time of ``current_condition``, which may have none."""
    merged_condition = new.copy()
    merged_condition.pop("lastTransitionTime", None)
    if transition_time := current_condition.get("lastTransitionTime"):
        merged_condition["lastTransitionTime"] = transition_time
    return merged_condition


def drop_condition(conditions: list[v1.DeploymentCondition], kind: str) -> list[v1.DeploymentCondition]:
    return [item for item in conditions if item["type"] != kind]


def find_condition(conditions: Iterable[v1.DeploymentCondition], kind: str) -> v1.DeploymentCondition | None:
    return next((item for item in conditions if item["type"] == kind), None)


def progress_deadline(deployment: v1.Deployment) -> int | None:
    """Seconds without progress after which a rollout counts as stuck; None if it never does."""
    deadline = deployment["spec"].get("progressDeadlineSeconds")
    return None if deadline in (None, _NO_DEADLINE) else int(deadline)


def has_timed_out(
    deployment: v1.Deployment, conditions: Iterable[v1.DeploymentCondition], now: datetime
) -> bool:
    """Returns whether the rollout has made no progress for ``progressDeadlineSeconds``."""
    deadline, progressing_condition = progress_deadline(deployment), find_condition(conditions, "Progressing")
    if deadline is None or progressing_condition is None:
        return False
    if progressing_condition.get("reason") == "NewReplicaSetAvailable":
        return False
    if progressing_condition.get("reason") == "ProgressDeadlineExceeded":
        return True
    return _seconds_since(progressing_condition.get("lastUpdateTime"), now) > deadline


def is_deployment_complete(deployment: v1.Deployment, status: v1.DeploymentStatus) -> bool:
    desired_replicas = rolling.replicas_of(deployment)
    return (
        int(status.get("updatedReplicas") or 0) == desired_replicas
        and int(status.get("replicas") or 0) == desired_replicas
        and int(status.get("availableReplicas") or 0) == desired_replicas
        and int(status.get("observedGeneration") or 0) >= int(metadata(deployment).get("generation") or 0)
    )


def has_progressed(old: v1.DeploymentStatus, new: v1.DeploymentStatus) -> bool:
    def replica_count(
        status: v1.DeploymentStatus,
        field: Literal["replicas", "updatedReplicas", "readyReplicas", "availableReplicas"],
    ) -> int:
        return int(status.get(field) or 0)

    return (
        replica_count(new, "updatedReplicas") > replica_count(old, "updatedReplicas")
        or replica_count(new, "replicas") - replica_count(new, "updatedReplicas")
        < replica_count(old, "replicas") - replica_count(old, "updatedReplicas")
        or replica_count(new, "readyReplicas") > replica_count(old, "readyReplicas")
        or replica_count(new, "availableReplicas") > replica_count(old, "availableReplicas")
    )
