"""Builds the PVC and PV updates and the Events for the volume binder.

Source: k8s.io/kubernetes/pkg/controller/volume/persistentvolume (pv_controller.go).
"""

from collections.abc import Sequence

from control_plane.api import pvc_matching, quantity, v1
from control_plane.api.meta import (
    annotations_of,
    metadata,
    name_of,
    with_metadata,
)

PROVISIONED_BY = "pv.kubernetes.io/provisioned-by"
PROVISIONER = "volume.kubernetes.io/storage-provisioner"
BETA_PROVISIONER = "volume.beta.kubernetes.io/storage-provisioner"
MIGRATED_TO = "pv.kubernetes.io/migrated-to"
RECYCLE_FAILED = "Recycle failed: "
#: In-tree provisioners whose volumes a CSI driver's provisioner may delete.
_MIGRATED_PLUGINS = (
    "aws-ebs",
    "azure-disk",
    "azure-file",
    "cinder",
    "gce-pd",
    "portworx-volume",
    "vsphere-volume",
)
_IN_TREE_DELETER_FINALIZER = "kubernetes.io/pv-controller"
_PRE_RESIZE_CAPACITY = "volume.alpha.kubernetes.io/pre-resize-capacity"


def pvc_bound_to_volume(
    claim: v1.PersistentVolumeClaim, volume: v1.PersistentVolume
) -> v1.PersistentVolumeClaim:
    """Returns the PVC with its volume name and binding annotations set."""
    annotations = dict(annotations_of(claim))
    spec = claim["spec"]
    if spec.get("volumeName") != name_of(volume):
        spec = {**spec, "volumeName": name_of(volume)}
        annotations[pvc_matching.BOUND_BY_CONTROLLER] = "yes"
    annotations[pvc_matching.BIND_COMPLETED] = "yes"
    if spec is claim["spec"] and annotations == dict(annotations_of(claim)):
        return claim
    return {**with_metadata(claim, annotations=annotations), "spec": spec}


def bound_claim_status(
    claim: v1.PersistentVolumeClaim, volume: v1.PersistentVolume
) -> v1.PersistentVolumeClaimStatus:
    """Builds a bound PVC's status.

    The capacity and attributes class are copied only once, because they later track the progress of a resize
    or modification.
    """
    status = (claim.get("status") or {}).copy()
    if status.get("phase") != "Bound":
        status["capacity"] = dict(volume["spec"].get("capacity") or {})
        if size := _pre_resize_capacity(volume):
            status["capacity"]["storage"] = size
        attributes = volume["spec"].get("volumeAttributesClassName")
        if attributes:
            status["currentVolumeAttributesClassName"] = attributes
    status["phase"] = "Bound"
    status["accessModes"] = list(volume["spec"].get("accessModes") or ())
    return status


def _pre_resize_capacity(volume: v1.PersistentVolume) -> str:
    """Returns the previous size of an expanded PV whose file system the node has yet to expand."""
    size = str(annotations_of(volume).get(_PRE_RESIZE_CAPACITY, ""))
    try:
        quantity.parse(size)
    except ValueError:
        return ""
    return size


def needs_default_storage_class(claim: v1.PersistentVolumeClaim) -> bool:
    """Returns whether the PVC specifies no StorageClass, not even the empty string."""
    return claim["spec"].get(
        "storageClassName"
    ) is None and pvc_matching.CLASS_ANNOTATION not in annotations_of(claim)


def wait_for_consumer_event(pods: Sequence[str]) -> tuple[str, str]:
    """Returns the Event reason and message for a WaitForFirstConsumer PVC with these unscheduled pods."""
    if not pods:
        return "WaitForFirstConsumer", "waiting for first consumer to be created before binding"
    noun = "pods" if len(pods) > 1 else "pod"
    return "WaitForPodScheduled", f"waiting for {noun} {','.join(pods)} to be scheduled"


def is_deleted_with_claim(volume: v1.PersistentVolume) -> bool:
    """Returns whether the PV was dynamically provisioned with the Delete reclaim policy."""
    return PROVISIONED_BY in annotations_of(volume) and (
        volume["spec"].get("persistentVolumeReclaimPolicy") == "Delete"
    )


def unbind_volume(volume: v1.PersistentVolume) -> v1.PersistentVolume:
    """Unbinds a PV, keeping any part of ``claimRef`` that a user has set."""
    annotations = dict(annotations_of(volume))
    spec = volume["spec"].copy()
    if annotations.pop(pvc_matching.BOUND_BY_CONTROLLER, None) is not None:
        spec.pop("claimRef", None)
    else:
        spec["claimRef"] = (spec.get("claimRef") or {}).copy()
        spec["claimRef"].pop("uid", None)
    return {**with_metadata(volume, annotations=annotations), "spec": spec}


def without_obsolete_finalizer(volume: v1.PersistentVolume) -> v1.PersistentVolume:
    """Removes the finalizer of upstream's in-tree deleters from a PV that none of them is to delete.

    Returns the same object if there is nothing to remove.
    """
    finalizers = metadata(volume).get("finalizers") or ()
    provisioner = annotations_of(volume).get(PROVISIONED_BY, "")
    plugin = provisioner.removeprefix("kubernetes.io/")
    if _IN_TREE_DELETER_FINALIZER not in finalizers or plugin == provisioner:
        return volume
    if plugin not in _MIGRATED_PLUGINS and is_deleted_with_claim(volume):
        return volume
    return with_metadata(
        volume, finalizers=[item for item in finalizers if item != _IN_TREE_DELETER_FINALIZER]
    )


def without_stale_migration[PvOrPvc: (v1.PersistentVolume, v1.PersistentVolumeClaim)](
    obj: PvOrPvc, *provisioner_keys: str
) -> PvOrPvc:
    """Removes ``migrated-to`` if the first of these annotations names a provisioner that was never migrated.

    Returns the same object if there is nothing to remove.
    """
    annotations = annotations_of(obj)
    if not annotations.get(MIGRATED_TO):
        return obj
    provisioner = next((annotations[key] for key in provisioner_keys if key in annotations), None)
    if provisioner is None or any(provisioner == f"kubernetes.io/{plugin}" for plugin in _MIGRATED_PLUGINS):
        return obj
    return with_metadata(
        obj, annotations={key: text for key, text in annotations.items() if key != MIGRATED_TO}
    )


def has_external_provisioner(volume: v1.PersistentVolume) -> bool:
    """Whether deleting the volume is left to a provisioner. That includes CSI volumes that a user created."""
    annotations = annotations_of(volume)
    is_migrated = annotations.get(MIGRATED_TO)
    return bool(annotations.get(PROVISIONED_BY) or is_migrated or volume["spec"].get("csi"))


def deletion_problem(volume: v1.PersistentVolume) -> str:
    """Returns why nothing will delete a released PV, or an empty string if its provisioner will."""
    annotations = annotations_of(volume)
    provisioner = annotations.get(PROVISIONED_BY) or ""
    plugin = provisioner.removeprefix("kubernetes.io/")
    if plugin not in (provisioner, *_MIGRATED_PLUGINS) and not annotations.get(MIGRATED_TO):
        return f"no volume plugin matched name: {provisioner}"
    if has_external_provisioner(volume):
        return ""
    problem = "no deletable volume plugin matched"
    return f'error getting deleter volume plugin for volume "{name_of(volume)}": {problem}'


def awaits_recycling(volume: v1.PersistentVolume) -> bool:
    """Whether the PV is to be emptied. One that failed because an earlier release had no recycler is not."""
    status = volume.get("status") or {}
    is_due = status.get("phase") == "Released" or (
        status.get("phase") == "Failed" and (status.get("message") or "").startswith(RECYCLE_FAILED)
    )
    is_released = bool((volume["spec"].get("claimRef") or {}).get("uid"))
    return is_due and is_released and volume["spec"].get("persistentVolumeReclaimPolicy") == "Recycle"
