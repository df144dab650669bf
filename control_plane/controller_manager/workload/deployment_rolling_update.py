"""Pure arithmetic of rolling updates: revisions, surge and proportions.

Source: k8s.io/kubernetes/pkg/controller/deployment/util.
"""

import math
from collections.abc import Iterable, Sequence
from typing import Literal

from control_plane.api import go_numbers, v1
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
type StatusCounter = Literal[
    "replicas", "readyReplicas", "availableReplicas", "terminatingReplicas", "observedGeneration"
]


def revision_of(obj: v1.PartialObjectMetadata) -> int:
    try:
        return go_numbers.parse(annotations_of(obj).get(REVISION) or "0")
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
        exact_count = int(value[:-1]) * base / 100
        return math.ceil(exact_count) if up else math.floor(exact_count)
    return int(value)


def resolve_surge_and_unavailable(deployment: v1.Deployment) -> tuple[int, int]:
    """Returns ``maxSurge`` and ``maxUnavailable`` in pods. If both are zero, one may be unavailable."""
    strategy = deployment["spec"].get("strategy") or {}
    if strategy.get("type") == "Recreate":
        return 0, 0
    rolling_update = strategy.get("rollingUpdate") or {}
    count = replicas_of(deployment)
    max_surge = scale_int_or_percent(rolling_update.get("maxSurge", "25%"), count, up=True)
    max_unavailable = scale_int_or_percent(rolling_update.get("maxUnavailable", "25%"), count, up=False)
    if max_surge == 0 and max_unavailable == 0:
        max_unavailable = 1
    return max_surge, min(max_unavailable, count) if count else max_unavailable


def max_surge(deployment: v1.Deployment) -> int:
    return resolve_surge_and_unavailable(deployment)[0]


def is_rolling_update(deployment: v1.Deployment) -> bool:
    return bool((deployment["spec"].get("strategy") or {}).get("type", "RollingUpdate") == "RollingUpdate")


def sort_by_age(sets: Iterable[v1.ReplicaSet]) -> list[v1.ReplicaSet]:
    return sorted(sets, key=lambda item: (str(metadata(item).get("creationTimestamp") or ""), name_of(item)))


def find_new_replica_set(deployment: v1.Deployment, sets: Iterable[v1.ReplicaSet]) -> v1.ReplicaSet | None:
    """Returns the oldest ReplicaSet that has the Deployment's current template.

    Earlier releases created another ReplicaSet if a quantity changed its unit. The latest revision runs the
    pods, so only ReplicaSets that are written like it count.
    """
    template = deployment["spec"].get("template", {})
    matching_sets = [
        item for item in sort_by_age(sets) if equal_ignoring_hash(item["spec"].get("template", {}), template)
    ]
    if not matching_sets:
        return None
    latest_spec = max(matching_sets, key=revision_of)["spec"].get("template", {}).get("spec")
    return next(item for item in matching_sets if item["spec"].get("template", {}).get("spec") == latest_spec)


def is_saturated(item: v1.ReplicaSet, wanted: int) -> bool:
    """Returns whether the ReplicaSet has all desired replicas and they are all available."""
    return replicas_of(item) == status_replica_count(item, "availableReplicas") == wanted and annotations_of(
        item
    ).get(DESIRED_REPLICAS) == str(wanted)


def new_replica_set_size(deployment: v1.Deployment, sets: Sequence[v1.ReplicaSet], new: v1.ReplicaSet) -> int:
    """How far the new ReplicaSet may grow in this step."""
    desired_replicas = replicas_of(deployment)
    if not is_rolling_update(deployment):
        return desired_replicas
    headroom = desired_replicas + max_surge(deployment) - total_replicas(sets)
    if headroom <= 0:
        return replicas_of(new)
    return replicas_of(new) + min(headroom, desired_replicas - replicas_of(new))


def old_replica_set_sizes(
    deployment: v1.Deployment, old_sets: Sequence[v1.ReplicaSet], new: v1.ReplicaSet
) -> dict[str, int]:
    """Returns the sizes by UID of the old ReplicaSets that can shrink now. ``old_sets`` is sorted by age.

    Unavailable pods go first, but only as many as have been replaced by available ones. A status that counts
    more pods than the spec allows is out of date: those pods are being deleted.

    Source: rolling.go (reconcileOldReplicaSets).
    """
    active_sets = [item for item in old_sets if replicas_of(item) > 0]
    minimum = replicas_of(deployment) - resolve_surge_and_unavailable(deployment)[1]
    available = min(replicas_of(new), status_replica_count(new, "availableReplicas"))
    removable = total_replicas(active_sets) + available - minimum
    sizes: dict[str, int] = {}
    for item in active_sets:
        unavailable = replicas_of(item) - status_replica_count(item, "availableReplicas")
        if unavailable < 0:
            return sizes
        if (count := min(removable, unavailable)) > 0:
            sizes[uid_of(item)] = replicas_of(item) - count
            removable -= count
    excess = available + total_status_replicas(active_sets, "availableReplicas") - minimum
    for item in active_sets:
        size = sizes.get(uid_of(item), replicas_of(item))
        if (count := min(size, excess)) > 0:
            sizes[uid_of(item)] = size - count
            excess -= count
    return sizes


def proportional_sizes(
    deployment: v1.Deployment, active: Sequence[v1.ReplicaSet], allowed: int
) -> dict[str, int]:
    """New sizes by UID when a deployment is scaled during a rollout: each ReplicaSet gets its share.

    Source: deploymentutil.GetReplicaSetProportion, sync.go scale.
    """
    to_add = allowed - total_replicas(active)
    # The largest comes first. Among equals, the newest grows first and the oldest shrinks first.
    sorted_sets = sort_by_age(active)[::-1] if to_add > 0 else sort_by_age(active)
    sorted_sets.sort(key=replicas_of, reverse=True)
    sizes: dict[str, int] = {}
    added_replicas = 0
    for item in sorted_sets:
        size = replicas_of(item)
        if to_add not in (0, added_replicas):
            replica_delta = _replica_set_fraction(deployment, item, allowed)
            replica_delta = (
                min(replica_delta, to_add - added_replicas)
                if to_add > 0
                else max(replica_delta, to_add - added_replicas)
            )
            size += replica_delta
            added_replicas += replica_delta
        sizes[uid_of(item)] = size
    if sorted_sets and to_add - added_replicas != 0:
        first_uid = uid_of(sorted_sets[0])
        sizes[first_uid] = max(0, sizes[first_uid] + to_add - added_replicas)
    return sizes


def _replica_set_fraction(deployment: v1.Deployment, item: v1.ReplicaSet, max_replicas: int) -> int:
    size = replicas_of(item)
    if replicas_of(deployment) == 0:
        return -size
    old_max_replicas = parse_count(annotations_of(item).get(MAX_REPLICAS), 0) or status_replica_count(
        deployment, "replicas"
    )
    if not old_max_replicas:
        return 0
    exact_size = size * max_replicas / old_max_replicas
    return math.floor(exact_size + 0.5) - size
