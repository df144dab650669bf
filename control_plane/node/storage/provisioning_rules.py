"""Builds the PersistentVolume for a PVC and decides the provisioner's next step.

The volume, its directory and its handle are all named ``pvc-<uid>``, so they can be found after a restart.
Annotations and the finalizer have upstream's names.

Source: sigs.k8s.io/sig-storage-lib-external-provisioner/controller (shouldProvision, shouldDelete,
syncVolume), KEP-2644.
"""

from typing import Final, Literal

from control_plane.api import meta, pvc_matching, quantity
from control_plane.api.node_storage import DRIVER, FINALIZER, NODE_LABEL
from control_plane.api.node_storage import unsupported_reason as unsupported_reason
from control_plane.node.storage.directories import PREFIX

_PROVISIONED_BY: Final = "pv.kubernetes.io/provisioned-by"
_PROVISIONERS: Final = (
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
)

type Step = Literal["", "make", "sweep", "remove", "hold", "let go", "grow", "tell"]
"""The provisioner's next action.

``hold`` and ``let go`` add and remove the finalizer of a volume that is deleted with its PVC. ``tell`` writes
the expanded size to the PVC.
"""


def volume_name_for(claim: meta.Object) -> str:
    return f"{PREFIX}{meta.uid_of(claim)}"


def selected_node(claim: meta.Object) -> str:
    return meta.annotations_of(claim).get(pvc_matching.SELECTED_NODE) or ""


def strip_pvc_for_cache(node: str, claim: meta.Object) -> meta.Object:
    """Strips a PVC for caching. PVCs for other nodes keep only their identity."""
    metadata = meta.metadata(claim)
    if selected_node(claim) == node:
        stripped_metadata = {key: value for key, value in metadata.items() if key != "managedFields"}
        return {**claim, "metadata": stripped_metadata}
    return {
        "metadata": {key: metadata.get(key) for key in ("name", "namespace", "uid", "resourceVersion")},
    }


def should_provision(claim: meta.Object, node: str) -> bool:
    """Whether this node should provision the PVC's volume."""
    annotations = meta.annotations_of(claim)
    provisioner = next((annotations[key] for key in _PROVISIONERS if key in annotations), "")
    return (
        provisioner == DRIVER
        and selected_node(claim) == node
        and not claim["spec"].get("volumeName")
        and not meta.is_deleting(claim)
    )


def next_provisioning_step(
    node: str, claim: meta.Object | None, volume: meta.Object | None, *, has_folder: bool
) -> Step:
    """Decides the next action for a volume. ``claim`` is its PVC, if that selected this node."""
    if volume is None:
        if claim is not None and should_provision(claim, node):
            return "make"
        # Keep the directory of a bound PVC whose PersistentVolume is not cached yet or was lost.
        is_bound = claim is not None and claim["spec"].get("volumeName")
        return "sweep" if has_folder and not is_bound else ""
    has_finalizer = FINALIZER in (meta.metadata(volume).get("finalizers") or ())
    if volume["spec"].get("persistentVolumeReclaimPolicy") != "Delete":
        if has_finalizer:
            return "let go"
    elif (volume.get("status") or {}).get("phase") == "Released":
        if has_finalizer or not meta.is_deleting(volume):
            return "remove"
    elif not has_finalizer and not meta.is_deleting(volume):
        return "hold"
    if claim is None or not pvc_matching.is_claimed_by(volume, claim) or meta.is_deleting(claim):
        return ""
    if quantity.compare(pvc_matching.requested_storage(claim), pvc_matching.pv_capacity(volume)) > 0:
        return "grow"
    return "tell" if _is_pvc_capacity_stale(claim, volume) else ""


def _is_pvc_capacity_stale(claim: meta.Object, volume: meta.Object) -> bool:
    """Whether the PVC's status lacks an expansion. The binder sets only the initial capacity."""
    status = claim.get("status") or {}
    reported_capacity = str((status.get("capacity") or {}).get("storage") or "0")
    return (
        status.get("phase") == "Bound"
        and quantity.compare(pvc_matching.pv_capacity(volume), reported_capacity) > 0
    )


def build_pv(claim: meta.Object, storage_class: meta.Object, node: str) -> meta.Object:
    name = volume_name_for(claim)
    policy = storage_class.get("reclaimPolicy") or "Delete"
    term = {"matchExpressions": [{"key": NODE_LABEL, "operator": "In", "values": [node]}]}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {
            "name": name,
            "labels": {NODE_LABEL: node},
            "annotations": {_PROVISIONED_BY: DRIVER},
            "finalizers": [FINALIZER] if policy == "Delete" else [],
        },
        "spec": {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": {"storage": pvc_matching.requested_storage(claim)},
            "claimRef": {
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "namespace": meta.namespace_of(claim),
                "name": meta.name_of(claim),
                "uid": meta.uid_of(claim),
                "resourceVersion": meta.resource_version_of(claim),
            },
            "csi": {"driver": DRIVER, "volumeHandle": name},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            "persistentVolumeReclaimPolicy": policy,
            "storageClassName": pvc_matching.storage_class_of(claim),
            "volumeMode": "Filesystem",
        },
    }


def capacity_bytes(volume: meta.Object) -> int:
    """Returns a PersistentVolume's capacity in bytes."""
    return quantity.value(pvc_matching.pv_capacity(volume))
