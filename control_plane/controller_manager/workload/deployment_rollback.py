"""Rolls a Deployment back to the revision in its deprecated rollback annotation. It does no I/O.

Source: k8s.io/kubernetes/pkg/controller/deployment/rollback.go.
"""

import re

from control_plane.api import v1
from control_plane.api.meta import annotations_of, name_of, with_metadata
from control_plane.controller_manager.workload import deployment_rolling_update as rolling
from control_plane.controller_manager.workload.deployment_rollout import Rollout
from control_plane.controller_manager.workload.pod_template_hash import HASH_LABEL, equal_ignoring_hash

_NOT_FOUND = "DeploymentRollbackRevisionNotFound"


def requested_rollback_revision(deployment: v1.Deployment) -> int | None:
    """Returns the revision to roll back to, 0 for the previous one, or None if there is no request."""
    text = annotations_of(deployment).get(rolling.DEPRECATED_ROLLBACK, "")
    return int(text) if re.fullmatch(r"[+-]?[0-9]{1,19}", text) else None


def roll_back(rollout: Rollout, revision: int) -> tuple[v1.Deployment, tuple[str, str, str]]:
    """Returns the Deployment after the request, and the type, reason and message of the Event."""
    annotations = dict(annotations_of(rollout.deployment))
    annotations.pop(rolling.DEPRECATED_ROLLBACK, None)
    deployment = with_metadata(rollout.deployment, annotations=annotations)
    if revision == 0:
        revision = sorted([0, 0, *map(rolling.revision_of, rollout.sets)])[-2]
        if revision == 0:
            return deployment, ("Warning", _NOT_FOUND, "Unable to find last revision.")
    target = next((item for item in rollout.sets if rolling.revision_of(item) == revision), None)
    if target is None:
        return deployment, ("Warning", _NOT_FOUND, "Unable to find the revision to rollback to.")
    name, template = name_of(deployment), target["spec"]["template"]
    if equal_ignoring_hash(template, deployment["spec"]["template"]):
        message = f'The rollback revision contains the same template as current deployment "{name}"'
        return deployment, ("Warning", "DeploymentRollbackTemplateUnchanged", message)
    labels = {key: value for key, value in template["metadata"]["labels"].items() if key != HASH_LABEL}
    restored_deployment = {
        **{key: value for key, value in annotations.items() if key in rolling.NOT_COPIED},
        **{key: value for key, value in annotations_of(target).items() if key not in rolling.NOT_COPIED},
    }
    spec: v1.DeploymentSpec = {**deployment["spec"], "template": with_metadata(template, labels=labels)}
    event = "Normal", "DeploymentRollback", f'Rolled back deployment "{name}" to revision {revision}'
    return {**with_metadata(deployment, annotations=restored_deployment), "spec": spec}, event
