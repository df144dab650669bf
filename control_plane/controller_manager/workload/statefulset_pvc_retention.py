"""Decides whether a StatefulSet's PVCs are deleted with it or when it scales down.

Source: k8s.io/kubernetes/pkg/controller/statefulset (stateful_set_utils.go, stateful_set_control.go).
"""

from collections.abc import Mapping
from typing import Any

from control_plane.api import v1
from control_plane.api.meta import (
    GroupVersionKind,
    name_of,
    new_controller_reference,
    owner_references,
    uid_of,
)
from control_plane.controller_manager.workload.statefulset_plan import KIND

_POD_KIND = GroupVersionKind("", "v1", "Pod")


def pvc_retention_policy(owner: v1.StatefulSet) -> tuple[bool, bool]:
    """Returns whether PVCs are deleted with the StatefulSet, and whether on scale-down."""
    policy = owner["spec"].get("persistentVolumeClaimRetentionPolicy") or {}
    return policy.get("whenDeleted") == "Delete", policy.get("whenScaled") == "Delete"


def matches_owner_kind_and_name(
    reference: v1.OwnerReference, owner: Mapping[str, Any], kind: GroupVersionKind
) -> bool:
    """Returns whether a reference matches an object's kind and name, regardless of its UID."""
    return (
        reference.get("apiVersion") == kind.api_version
        and reference.get("kind") == kind.kind
        and reference.get("name") == name_of(owner)
    )


def is_pvc_stale(owner: v1.StatefulSet, claim: v1.PersistentVolumeClaim, pod_name: str) -> bool:
    """Returns whether an earlier pod with this name owns the PVC, which will be deleted with it.

    Source: PodClaimIsStale.
    """
    _, when_scaled = pvc_retention_policy(owner)
    return when_scaled and any(
        matches_owner_kind_and_name(reference, {"metadata": {"name": pod_name}}, _POD_KIND)
        for reference in owner_references(claim)
    )


def has_other_controller(owner: v1.StatefulSet, claim: v1.PersistentVolumeClaim, pod: v1.Pod) -> bool:
    """Returns whether another controller manages the PVC's lifetime.

    Source: hasUnexpectedController.
    """
    if pvc_retention_policy(owner) == (False, False):
        return False
    owner_uids = {uid_of(owner), uid_of(pod)}
    return any(
        reference.get("uid") not in owner_uids
        and (
            bool(reference.get("controller"))
            or matches_owner_kind_and_name(reference, owner, KIND)
            or matches_owner_kind_and_name(reference, pod, _POD_KIND)
        )
        for reference in owner_references(claim)
    )


def desired_pvc_owners(
    owner: v1.StatefulSet, claim: v1.PersistentVolumeClaim, pod: v1.Pod, *, condemned: bool
) -> list[v1.OwnerReference]:
    """Returns a PVC's owner references under the retention policy, preserving unrelated owners.

    Source: isClaimOwnerUpToDate, updateClaimOwnerRefForSetAndPod.
    """
    existing_owners = owner_references(claim)
    candidates = ((owner, KIND), (pod, _POD_KIND))
    if any(
        reference.get("uid") != uid_of(item) and matches_owner_kind_and_name(reference, item, kind)
        for reference in existing_owners
        for item, kind in candidates
    ):
        # The PVC will be deleted with an earlier StatefulSet or pod of the same name.
        return existing_owners
    unrelated_owners = [
        item
        for item in existing_owners
        if not any(matches_owner_kind_and_name(item, *candidate) for candidate in candidates)
    ]
    if has_other_controller(owner, claim, pod):
        return unrelated_owners
    when_deleted, when_scaled = pvc_retention_policy(owner)
    if when_scaled and condemned:
        unrelated_owners.append(new_controller_reference(pod, _POD_KIND))
    elif when_deleted:
        unrelated_owners.append(new_controller_reference(owner, KIND))
    return unrelated_owners
