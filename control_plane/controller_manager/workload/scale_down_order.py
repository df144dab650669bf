"""Decides which pods a workload deletes first when it scales down.

Source: kubernetes pkg/controller/controller_utils.go.
"""

from collections.abc import Mapping
from datetime import datetime

from control_plane.api import go_numbers, v1
from control_plane.api.meta import (
    annotations_of,
    get_condition,
    metadata,
    parse_time,
)
from control_plane.controller_manager.pods import is_pod_ready, phase_of, sidecar_statuses

DELETION_COST = "controller.kubernetes.io/pod-deletion-cost"
_PHASE_RANKS = {"Pending": 0, "Unknown": 1, "Running": 2}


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
    phase = _PHASE_RANKS.get(phase_of(pod), 0)
    ready_condition = get_condition(pod, "Ready")
    is_ready = ready_condition is not None and ready_condition.get("status") == "True"
    try:
        cost = go_numbers.parse(annotations_of(pod).get(DELETION_COST) or "0", 32)
    except ValueError:
        cost = 0
    ready_since = str(ready_condition.get("lastTransitionTime") or "") if is_ready and ready_condition else ""
    created_at = str(metadata(pod).get("creationTimestamp") or "")
    return (
        bool(node),
        phase,
        is_ready,
        cost,
        -related.get(node, 0),
        _logarithmic_age_rank(ready_since, now),
        -restart_count(pod),
        -_sidecar_restart_count(pod),
        _logarithmic_age_rank(created_at, now),
    )


def job_deletion_rank(pod: v1.Pod) -> tuple[object, ...]:
    """Returns the sort key for a Job's excess pods. The pod that has done the least work comes first.

    Unlike ``deletion_rank``, it ignores deletion cost and node spread, and compares times exactly.

    Source: ActivePods.
    """
    is_ready = is_pod_ready(pod)
    ready_since = (get_condition(pod, "Ready") or {}).get("lastTransitionTime") if is_ready else None
    return (
        bool((pod.get("spec") or {}).get("nodeName")),
        _PHASE_RANKS.get(phase_of(pod), 0),
        is_ready,
        _timestamp_rank(ready_since),
        -restart_count(pod),
        -_sidecar_restart_count(pod),
        _timestamp_rank(metadata(pod).get("creationTimestamp")),
    )


def _sidecar_restart_count(pod: v1.Pod) -> int:
    return max((int(status.get("restartCount") or 0) for status in sidecar_statuses(pod)), default=0)


def _timestamp_rank(timestamp: str | None) -> float:
    return -parse_time(timestamp).timestamp() if timestamp else float("-inf")


def _logarithmic_age_rank(text: str, now: datetime) -> float:
    """Ranks newer timestamps lower, on a logarithmic scale so that similar ages tie as in upstream."""
    if not text:
        return -1.0
    nanoseconds = max(0.0, (now - parse_time(text)).total_seconds()) * 1e9
    return float(int(nanoseconds).bit_length())
