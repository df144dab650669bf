"""What a claim's volume is, and what is to be done about it next. Pure.

A volume is named after its claim (``pvc-<uid>``), as are its folder and its handle: whoever starts anew finds
all three again. Names of annotations and finalizer are upstream's.

Source: sigs.k8s.io/sig-storage-lib-external-provisioner/controller (shouldProvision, shouldDelete,
syncVolume), KEP-2644.
"""

from __future__ import annotations

from typing import Final, Literal

from control_plane.api import meta, pvc_matching, quantity
from control_plane.api.node_storage import DRIVER, FINALIZER, NODE_LABEL
from control_plane.node.storage.directories import PREFIX

_PROVISIONED_BY: Final = "pv.kubernetes.io/provisioned-by"
_PROVISIONERS: Final = (
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
)
_ACCESS_MODES: Final = frozenset({"ReadWriteOnce", "ReadWriteOncePod"})

Step = Literal["", "make", "sweep", "remove", "hold", "let go", "grow", "tell"]
"""``hold`` and ``let go``: the finalizer, which a volume has as long as it is to be deleted with its claim;
``tell``: the claim, that its volume has grown."""


def name_for(claim: meta.Object) -> str:
    return f"{PREFIX}{meta.uid_of(claim)}"


def selected_node(claim: meta.Object) -> str:
    return meta.annotations_of(claim).get(pvc_matching.SELECTED_NODE) or ""


def slim(node: str, claim: meta.Object) -> meta.Object:
    """What this node needs of a claim: of those for other nodes only that they are there."""
    metadata = meta.metadata(claim)
    if selected_node(claim) == node:
        kept = {key: value for key, value in metadata.items() if key != "managedFields"}
        return {**claim, "metadata": kept}
    return {
        "metadata": {key: metadata.get(key) for key in ("name", "namespace", "uid", "resourceVersion")},
    }


def is_wanted(claim: meta.Object, node: str) -> bool:
    """Whether this node is to make the claim's volume."""
    annotations = meta.annotations_of(claim)
    provisioner = next((annotations[key] for key in _PROVISIONERS if key in annotations), "")
    return (
        provisioner == DRIVER
        and selected_node(claim) == node
        and not claim["spec"].get("volumeName")
        and not meta.is_deleting(claim)
    )


def next_step(node: str, claim: meta.Object | None, volume: meta.Object | None, *, has_folder: bool) -> Step:
    """``claim`` is the one that the volume is named after, when this node was selected for it."""
    if volume is None:
        if claim is not None and is_wanted(claim, node):
            return "make"
        # A bound claim whose volume is not seen yet, or was lost, keeps its folder.
        is_bound = claim is not None and claim["spec"].get("volumeName")
        return "sweep" if has_folder and not is_bound else ""
    is_held = FINALIZER in (meta.metadata(volume).get("finalizers") or ())
    if volume["spec"].get("persistentVolumeReclaimPolicy") != "Delete":
        if is_held:
            return "let go"
    elif (volume.get("status") or {}).get("phase") == "Released":
        if is_held or not meta.is_deleting(volume):
            return "remove"
    elif not is_held and not meta.is_deleting(volume):
        return "hold"
    if claim is None or not pvc_matching.is_claimed_by(volume, claim) or meta.is_deleting(claim):
        return ""
    if quantity.compare(pvc_matching.requested(claim), pvc_matching.capacity(volume)) > 0:
        return "grow"
    return "tell" if _is_behind(claim, volume) else ""


def _is_behind(claim: meta.Object, volume: meta.Object) -> bool:
    """The binder has told the first size; after that it is the driver's."""
    status = claim.get("status") or {}
    known = str((status.get("capacity") or {}).get("storage") or "0")
    return status.get("phase") == "Bound" and quantity.compare(pvc_matching.capacity(volume), known) > 0


def why_not(claim: meta.Object) -> str:
    """Return what the claim asks for and a folder on one node cannot be; empty when it can."""
    spec = claim["spec"]
    if (spec.get("volumeMode") or "Filesystem") != "Filesystem":
        return f"volumeMode {spec['volumeMode']} is not supported, because volumes are directories"
    others = set(spec.get("accessModes") or ()) - _ACCESS_MODES
    if others:
        return f"access mode {', '.join(sorted(others))} is not supported, because each volume is on one node"
    for field in ("selector", "volumeAttributesClassName"):
        if spec.get(field):
            return f"{field} is not supported, because local volumes have no options"
    return ""


def volume_for(claim: meta.Object, storage_class: meta.Object, node: str) -> meta.Object:
    name = name_for(claim)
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
            "capacity": {"storage": pvc_matching.requested(claim)},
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
            "storageClassName": pvc_matching.class_of(claim),
            "volumeMode": "Filesystem",
        },
    }


def size_of(volume: meta.Object) -> int:
    """In bytes."""
    return quantity.value(pvc_matching.capacity(volume))
