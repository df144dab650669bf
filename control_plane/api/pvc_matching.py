"""Matches and binds PersistentVolumes to PVCs, for the binder and the scheduler.

Source: k8s.io/component-helpers/storage/volume.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, cast

from control_plane.api import quantity, selectors
from control_plane.api.meta import (
    Object,
    annotations_of,
    is_deleting,
    labels_of,
    name_of,
    namespace_of,
    resource_version_of,
    uid_of,
    with_metadata,
)

BIND_COMPLETED = "pv.kubernetes.io/bind-completed"
BOUND_BY_CONTROLLER = "pv.kubernetes.io/bound-by-controller"
SELECTED_NODE = "volume.kubernetes.io/selected-node"
NO_PROVISIONER = "kubernetes.io/no-provisioner"
CLASS_ANNOTATION = "volume.beta.kubernetes.io/storage-class"


def storage_class_of(obj: Mapping[str, Any]) -> str:
    """Storage class of a claim or volume; the old annotation wins."""
    beta_class = annotations_of(obj).get(CLASS_ANNOTATION)
    return beta_class if beta_class is not None else str(obj["spec"].get("storageClassName") or "")


def requested_storage(claim: Mapping[str, Any]) -> str:
    return str(((claim["spec"].get("resources") or {}).get("requests") or {}).get("storage") or "0")


def pv_capacity(volume: Mapping[str, Any]) -> str:
    return str((volume["spec"].get("capacity") or {}).get("storage") or "0")


def is_claimed_by(volume: Mapping[str, Any], claim: Mapping[str, Any]) -> bool:
    """Whether the volume's claimRef names this PVC. A pre-bound volume may omit the UID."""
    reference = volume["spec"].get("claimRef") or {}
    return (
        reference.get("name") == name_of(claim)
        and reference.get("namespace") == namespace_of(claim)
        and (not reference.get("uid") or reference["uid"] == uid_of(claim))
    )


def matches_pvc(volume: Mapping[str, Any], claim: Mapping[str, Any]) -> bool:
    """Whether size, modes and class match. ``available_volumes`` checks the selector."""
    return storage_class_of(volume) == storage_class_of(claim) and matches_pvc_ignoring_class(volume, claim)


def matches_pvc_ignoring_class(volume: Mapping[str, Any], claim: Mapping[str, Any]) -> bool:
    """Like ``matches_pvc``, but ignores the class, which does not matter for a pre-bound volume."""

    def has_same_field(field: str, default: str) -> bool:
        return (volume["spec"].get(field) or default) == (claim["spec"].get(field) or default)

    return (
        not is_deleting(volume)
        and has_same_field("volumeMode", "Filesystem")
        and has_same_field("volumeAttributesClassName", "")
        and quantity.compare(pv_capacity(volume), requested_storage(claim)) >= 0
        and set(claim["spec"].get("accessModes") or ()) <= set(volume["spec"].get("accessModes") or ())
    )


def has_same_volume_mode(volume: Mapping[str, Any], claim: Mapping[str, Any]) -> bool:
    return (volume["spec"].get("volumeMode") or "Filesystem") == (
        claim["spec"].get("volumeMode") or "Filesystem"
    )


def mismatch_reason(volume: Mapping[str, Any], claim: Mapping[str, Any]) -> str:
    """Returns why a volume fails ``matches_pvc``, in the words of the VolumeMismatch Event."""
    attributes = "volumeAttributesClassName"
    if is_deleting(volume):
        return f'the volume is marked for deletion "{name_of(volume)}"'
    if quantity.compare(pv_capacity(volume), requested_storage(claim)) < 0:
        return "requested PV is too small"
    if storage_class_of(volume) != storage_class_of(claim):
        return "storageClassName does not match"
    if (volume["spec"].get(attributes) or "") != (claim["spec"].get(attributes) or ""):
        return f"{attributes} does not match"
    return "incompatible accessMode" if has_same_volume_mode(volume, claim) else "incompatible volumeMode"


def available_volumes[ObjectT: Mapping[str, Any] = Object](
    claim: Mapping[str, Any], volumes: Iterable[ObjectT]
) -> Iterator[ObjectT]:
    """Yields the available, unclaimed volumes that match the PVC."""
    selector_object = claim["spec"].get("selector")
    selector = selectors.from_label_selector(selector_object) if selector_object else None
    for volume in volumes:
        is_available = (volume.get("status") or {}).get("phase") == "Available" and not volume["spec"].get(
            "claimRef"
        )
        if (
            is_available
            and matches_pvc(volume, claim)
            and (selector is None or selector.matches(labels_of(volume)))
        ):
            yield volume


def size_sort_key(volume: Mapping[str, Any]) -> tuple[int, str]:
    return quantity.value(pv_capacity(volume)), name_of(volume)


def find_best_match[ObjectT: Mapping[str, Any] = Object](
    claim: Mapping[str, Any], volumes: Iterable[ObjectT]
) -> ObjectT | None:
    """Returns a pre-bound volume, or else the smallest of the matching ones with the fewest access modes.

    That keeps shared volumes for the PVCs that need them. Source: findByClaim, findMatchingVolume.
    """
    sorted_volumes = sorted(volumes, key=name_of)
    for volume in sorted_volumes:
        if is_claimed_by(volume, claim) and matches_pvc_ignoring_class(volume, claim):
            return volume
    return min(
        available_volumes(claim, sorted_volumes),
        key=lambda volume: (len(set(volume["spec"].get("accessModes") or ())), size_sort_key(volume)),
        default=None,
    )


def volume_with_claim_ref[ObjectT: Mapping[str, Any] = Object](
    volume: ObjectT, claim: Mapping[str, Any]
) -> ObjectT:
    """The volume with its reference to the claim complete."""
    claim_ref = volume["spec"].get("claimRef") or {}
    if claim_ref.get("uid") == uid_of(claim) and is_claimed_by(volume, claim):
        return volume
    reference = {
        **claim_ref,
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "namespace": namespace_of(claim),
        "name": name_of(claim),
        "uid": uid_of(claim),
        "resourceVersion": resource_version_of(claim),
    }
    bound_volume = cast(ObjectT, {**volume, "spec": {**volume["spec"], "claimRef": reference}})
    if not claim_ref:
        annotations = {**annotations_of(volume), BOUND_BY_CONTROLLER: "yes"}
        bound_volume = with_metadata(bound_volume, annotations=annotations)
    return bound_volume
