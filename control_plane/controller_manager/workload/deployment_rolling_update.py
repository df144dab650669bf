"""Pure arithmetic of rolling updates: revisions, surge and proportions.

Source: k8s.io/kubernetes/pkg/controller/deployment/util.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Literal, TypeAlias

from control_plane.api import v1
from control_plane.api.meta import annotations_of, metadata, name_of, uid_of
from control_plane.controller_manager.counts import parse_count
from control_plane.controller_manager.workload.pod_template_hash import equal_ignoring_hash

REVISION = "deployment.kubernetes.io/revision"
REVISION_HISTORY = "deployment.kubernetes.io/revision-history"
DESIRED_REPLICAS = "deployment.kubernetes.io/desired-replicas"
MAX_REPLICAS = "deployment.kubernetes.io/max-replicas"
DEPRECATED_ROLLBACK = "deprecated.deployment.rollback.to"
LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
NOT_COPIED = frozenset(
    {LAST_APPLIED, REVISION, REVISION_HISTORY, DESIRED_REPLICAS, MAX_REPLICAS, DEPRECATED_ROLLBACK}
)


#: The counters that the statuses of both Deployments and ReplicaSets have.
StatusCounter: TypeAlias = Literal[
    "replicas", "readyReplicas", "availableReplicas", "terminatingReplicas", "observedGeneration"
]


def revision_of(obj: v1.PartialObjectMetadata) -> int:
    try:
        return int(annotations_of(obj).get(REVISION) or 0)
    except ValueError:
        return 0


def replicas_of(obj: v1.Deployment | v1.ReplicaSet) -> int:
    replicas = obj["spec"].get("replicas")
    return 1 if replicas is None else int(replicas)


def status_replica_count(obj: v1.Deployment | v1.ReplicaSet, field: StatusCounter) -> int:
    status = obj.get("status")
    return int(status.get(field) or 0) if status else 0


def total_replicas(sets: Iterable[v1.ReplicaSet | None]) -> int:
    """Sum of ``spec.replicas``."""
    return sum(replicas_of(item) for item in sets if item is not None)


def total_status_replicas(sets: Iterable[v1.ReplicaSet | None], field: StatusCounter) -> int:
    return sum(status_replica_count(item, field) for item in sets if item is not None)


def scale_int_or_percent(value: int | str, base: int, *, up: bool) -> int:
    """An IntOrString resolved against ``base``."""
    if isinstance(value, str) and value.endswith("%"):
        exact = int(value[:-1]) * base / 100
        return math.ceil(exact) if up else math.floor(exact)
    return int(value)


def resolve_surge_and_unavailable(deployment: v1.Deployment) -> tuple[int, int]:
    """Returns ``maxSurge`` and ``maxUnavailable`` in pods. If both are zero, one may be unavailable."""
    strategy = deployment["spec"].get("strategy") or {}
    if strategy.get("type") == "Recreate":
        return 0, 0
    rolling = strategy.get("rollingUpdate") or {}
    count = replicas_of(deployment)
    surge = scale_int_or_percent(rolling.get("maxSurge", "25%"), count, up=True)
    unavailable = scale_int_or_percent(rolling.get("maxUnavailable", "25%"), count, up=False)
    if surge == 0 and unavailable == 0:
        unavailable = 1
    return surge, min(unavailable, count) if count else unavailable


def max_surge(deployment: v1.Deployment) -> int:
    return resolve_surge_and_unavailable(deployment)[0]


def is_rolling_update(deployment: v1.Deployment) -> bool:
    return bool((deployment["spec"].get("strategy") or {}).get("type", "RollingUpdate") == "RollingUpdate")


def sort_by_age(sets: Iterable[v1.ReplicaSet]) -> list[v1.ReplicaSet]:
    return sorted(sets, key=lambda item: (str(metadata(item).get("creationTimestamp") or ""), name_of(item)))


def find_new_replica_set(deployment: v1.Deployment, sets: Iterable[v1.ReplicaSet]) -> v1.ReplicaSet | None:
    """Returns the oldest ReplicaSet that has the Deployment's current template."""
    template = deployment["spec"].get("template", {})
    for item in sort_by_age(sets):
        if equal_ignoring_hash(item["spec"].get("template", {}), template):
            return item
    return None


def is_saturated(item: v1.ReplicaSet, wanted: int) -> bool:
    """Returns whether the ReplicaSet has all desired replicas and they are all available."""
    return replicas_of(item) == status_replica_count(item, "availableReplicas") == wanted and annotations_of(
        item
    ).get(DESIRED_REPLICAS) == str(wanted)


def new_replica_set_size(deployment: v1.Deployment, sets: Sequence[v1.ReplicaSet], new: v1.ReplicaSet) -> int:
    """How far the new ReplicaSet may grow in this step."""
    desired = replicas_of(deployment)
    if not is_rolling_update(deployment):
        return desired
    headroom = desired + max_surge(deployment) - total_replicas(sets)
    if headroom <= 0:
        return replicas_of(new)
    return replicas_of(new) + min(headroom, desired - replicas_of(new))


def proportional_sizes(
    deployment: v1.Deployment, active: Sequence[v1.ReplicaSet], allowed: int
) -> dict[str, int]:
    """New sizes by UID when a deployment is scaled during a rollout: each ReplicaSet gets its share.

    Source: deploymentutil.GetReplicaSetProportion, sync.go scale.
    """
    to_add = allowed - total_replicas(active)
    # The largest comes first. Among equals, the newest grows first and the oldest shrinks first.
    ordered = sort_by_age(active)[::-1] if to_add > 0 else sort_by_age(active)
    ordered.sort(key=replicas_of, reverse=True)
    sizes: dict[str, int] = {}
    added = 0
    for item in ordered:
        size = replicas_of(item)
        if to_add not in (0, added):
            share = _replica_set_fraction(deployment, item, allowed)
            share = min(share, to_add - added) if to_add > 0 else max(share, to_add - added)
            size += share
            added += share
        sizes[uid_of(item)] = size
    if ordered and to_add - added != 0:
        first = uid_of(ordered[0])
        sizes[first] = max(0, sizes[first] + to_add - added)
    return sizes


def _replica_set_fraction(deployment: v1.Deployment, item: v1.ReplicaSet, allowed: int) -> int:
    size = replicas_of(item)
    if replicas_of(deployment) == 0:
        return -size
    before = parse_count(annotations_of(item).get(MAX_REPLICAS), 0) or status_replica_count(
        deployment, "replicas"
    )
    if not before:
        return 0
    exact = size * allowed / before
    return math.floor(exact + 0.5) - size
