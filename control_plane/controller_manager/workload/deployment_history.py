"""Decides which old ReplicaSets of a Deployment are deleted. It does no I/O.

Source: k8s.io/kubernetes/pkg/controller/deployment/sync.go (cleanupDeployment).
"""

from control_plane.api import v1
from control_plane.api.meta import is_deleting, metadata
from control_plane.controller_manager.workload import deployment_rolling_update as rolling
from control_plane.controller_manager.workload.deployment_rollout import Rollout


def surplus_replica_sets(rollout: Rollout) -> list[v1.ReplicaSet]:
    """Returns the ReplicaSets beyond ``revisionHistoryLimit`` that have no pods, oldest first."""
    limit = rollout.deployment["spec"].get("revisionHistoryLimit")
    if limit is None:
        return []
    old_sets = sorted(
        rolling.sort_by_age([item for item in rollout.old_replica_sets if not is_deleting(item)]),
        key=rolling.revision_of,
    )
    return [item for item in old_sets[: max(0, len(old_sets) - int(limit))] if _has_no_pods(item)]


def _has_no_pods(replica_set: v1.ReplicaSet) -> bool:
    generation = int(metadata(replica_set).get("generation") or 0)
    return (
        not rolling.replicas_of(replica_set)
        and not rolling.status_replica_count(replica_set, "replicas")
        and generation <= rolling.status_replica_count(replica_set, "observedGeneration")
    )
