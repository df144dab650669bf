"""Decides which labels `up` sets on each Node, including the control plane's role label. No I/O."""

from __future__ import annotations

from control_plane.api.meta import Object
from kubeforge.inventory import model
from kubeforge.stages.builtin_objects import manifests

CONTROL_PLANE_LABELS = {"node-role.kubernetes.io/control-plane": ""}
DEDICATED_LABELS = {"node.kubernetes.io/exclude-from-external-load-balancers": ""}
"""Excludes control-plane nodes from load balancers, in clusters that have workers."""


def node_labels(inventory: model.Inventory, machine: model.Machine) -> dict[str, str]:
    """Return a node's labels, including those that its kubelet may not set."""
    labels = dict(machine.labels)
    if machine not in inventory.control_plane:
        return labels
    return CONTROL_PLANE_LABELS | (DEDICATED_LABELS if inventory.workers else {}) | labels


def patch(inventory: model.Inventory, machine: model.Machine, node: Object) -> Object:
    """Return the patch that adds and updates labels. It removes none, because others may have set them."""
    desired_fields = {"metadata": {"labels": node_labels(inventory, machine)}}
    return (
        manifests.merge_patch(desired_fields, {"metadata": {"labels": node["metadata"].get("labels") or {}}})
        or {}
    )
