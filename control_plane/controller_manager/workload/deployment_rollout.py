"""The state of a Deployment rollout, and builders for its new ReplicaSet. It does no I/O.

Source: k8s.io/kubernetes/pkg/controller/deployment (sync.go, util/deployment_util.go).
"""

import msgspec

from control_plane.api import v1
from control_plane.api.meta import (
    GroupVersionKind,
    annotations_of,
    name_of,
    namespace_of,
    new_controller_reference,
    uid_of,
)
from control_plane.controller_manager.counts import parse_count
from control_plane.controller_manager.workload import deployment_rolling_update as rolling
from control_plane.controller_manager.workload import pod_template_hash

KIND = GroupVersionKind("apps", "v1", "Deployment")
_MAX_HISTORY_LENGTH = 2000
_MAX_NAME_LENGTH = 253


class Rollout(msgspec.Struct):
    """A Deployment and its ReplicaSets during one sync. ``new`` has the current template."""

    deployment: v1.Deployment
    sets: list[v1.ReplicaSet]
    new: v1.ReplicaSet | None = None

    @property
    def old_replica_sets(self) -> list[v1.ReplicaSet]:
        new_uid = uid_of(self.new) if self.new is not None else ""
        return [item for item in self.sets if uid_of(item) != new_uid]

    def replace_replica_set(self, updated: v1.ReplicaSet) -> None:
        """Replaces a ReplicaSet with its updated version."""
        self.sets = [updated if uid_of(item) == uid_of(updated) else item for item in self.sets]
        if self.new is not None and uid_of(self.new) == uid_of(updated):
            self.new = updated


def is_scaling_event(rollout: Rollout) -> bool:
    """Returns whether ``spec.replicas`` has changed since the ReplicaSets were last scaled."""
    desired_replicas = rolling.replicas_of(rollout.deployment)
    recorded_replicas = (
        annotations_of(item).get(rolling.DESIRED_REPLICAS, "")
        for item in rollout.sets
        if rolling.replicas_of(item) > 0
    )
    return any(parse_count(text, desired_replicas) != desired_replicas for text in recorded_replicas)


def replica_set_annotations(
    deployment: v1.Deployment, item: v1.ReplicaSet | None, revision: int
) -> dict[str, str]:
    """Returns a ReplicaSet's annotations: the Deployment's, the revision and the replica counts."""
    annotations = dict(annotations_of(item)) if item is not None else {}
    for name, value in annotations_of(deployment).items():
        if name not in rolling.NOT_COPIED:
            annotations[name] = value
    old_revision = annotations.get(rolling.REVISION)
    if item is None or rolling.revision_of(item) < revision:
        annotations[rolling.REVISION] = str(revision)
        if old_revision:
            history = [
                *filter(None, annotations.get(rolling.REVISION_HISTORY, "").split(",")),
                old_revision,
            ]
            while len(",".join(history)) > _MAX_HISTORY_LENGTH:
                del history[0]
            annotations[rolling.REVISION_HISTORY] = ",".join(history)
    if item is None:
        desired_replicas = rolling.replicas_of(deployment)
        annotations[rolling.DESIRED_REPLICAS] = str(desired_replicas)
        annotations[rolling.MAX_REPLICAS] = str(desired_replicas + rolling.max_surge(deployment))
    return annotations


def build_new_replica_set(rollout: Rollout, revision: int) -> v1.ReplicaSet:
    """Builds the ReplicaSet for the current template, with as many replicas as the strategy allows."""
    deployment = rollout.deployment
    spec = deployment["spec"]
    template = spec["template"]
    digest = pod_template_hash.template_hash(template, (deployment.get("status") or {}).get("collisionCount"))
    template_meta = template.get("metadata") or {}
    labels = {**(template_meta.get("labels") or {}), pod_template_hash.HASH_LABEL: digest}
    selector = spec["selector"].copy()
    selector["matchLabels"] = {**(selector.get("matchLabels") or {}), pod_template_hash.HASH_LABEL: digest}
    replica_set: v1.ReplicaSet = {
        "apiVersion": "apps/v1",
        "kind": "ReplicaSet",
        "metadata": {
            "name": f"{name_of(deployment)[: _MAX_NAME_LENGTH - 1 - len(digest)]}-{digest}",
            "namespace": namespace_of(deployment),
            "labels": labels,
            "annotations": replica_set_annotations(deployment, None, revision),
            "ownerReferences": [new_controller_reference(deployment, KIND)],
        },
        "spec": {
            "replicas": 0,
            "minReadySeconds": spec.get("minReadySeconds") or 0,
            "selector": selector,
            "template": {**template, "metadata": {**template_meta, "labels": labels}},
        },
    }
    replica_set["spec"]["replicas"] = rolling.new_replica_set_size(
        deployment, [*rollout.sets, replica_set], replica_set
    )
    return replica_set
