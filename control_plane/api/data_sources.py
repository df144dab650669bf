"""Validates a PVC's data source, which is another PVC or a VolumeSnapshot.

The provisioner shares it with the code that places a PVC on the node that has the data.

Source: github.com/kubernetes-csi/external-provisioner/pkg/controller/controller.go (dataSource, getPVCSource,
getSnapshotSource).
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from control_plane.api import pvc_matching, quantity
from control_plane.api.meta import Object, is_deleting, metadata, name_of, namespace_of, uid_of
from control_plane.api.resources import GroupVersionResource

SNAPSHOT_GROUP: Final = "snapshot.storage.k8s.io"
SNAPSHOTS: Final = GroupVersionResource(SNAPSHOT_GROUP, "v1", "volumesnapshots", "VolumeSnapshot")
SNAPSHOT_CONTENTS: Final = GroupVersionResource(
    SNAPSHOT_GROUP, "v1", "volumesnapshotcontents", "VolumeSnapshotContent", False
)
SNAPSHOT_CLASSES: Final = GroupVersionResource(
    SNAPSHOT_GROUP, "v1", "volumesnapshotclasses", "VolumeSnapshotClass", False
)
MANAGED_BY: Final = "snapshot.storage.kubernetes.io/managed-by"
"""Label of a VolumeSnapshotContent: the node whose driver has the snapshot."""
CONTENT_BOUND_FINALIZER: Final = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection"
"""The finalizer that protects a VolumeSnapshotContent until its data is deleted."""
AS_SOURCE_FINALIZER: Final = "snapshot.storage.kubernetes.io/volumesnapshot-as-source-protection"
_ALLOW_MODE_CHANGE: Final = "snapshot.storage.kubernetes.io/allow-volume-mode-change"
_INVALID: Final = "claim in dataSource not bound or invalid"


class Source(NamedTuple):
    """A data source in the PVC's namespace. ``group`` is empty for the core group."""

    group: str
    kind: str
    name: str

    @property
    def is_pvc(self) -> bool:
        return self.kind == "PersistentVolumeClaim" and not self.group

    @property
    def is_snapshot(self) -> bool:
        return self.kind == "VolumeSnapshot" and self.group == SNAPSHOT_GROUP


def data_source_of(claim: Mapping[str, Any]) -> Source | None:
    reference = claim["spec"].get("dataSource") or claim["spec"].get("dataSourceRef")
    if not reference:
        return None
    return Source(
        str(reference.get("apiGroup") or ""), str(reference.get("kind")), str(reference.get("name"))
    )


def clone_error(
    claim: Mapping[str, Any], source: Mapping[str, Any], volume: Mapping[str, Any] | None, driver: str
) -> str:
    """Returns why the PVC cannot be cloned from ``source``, or an empty string."""
    name = name_of(source)
    phase = (source.get("status") or {}).get("phase") or "Pending"
    if phase != "Bound":
        return f"the PVC DataSource {name} must have a status of Bound.  Got {phase}"
    if is_deleting(source):
        return f"the PVC DataSource {name} is currently being deleted"
    if not pvc_matching.storage_class_of(source):
        return f"the source PVC ({name}) storageclass cannot be empty"
    requested_size, source_size = (
        quantity.value(pvc_matching.requested_storage(pvc)) for pvc in (claim, source)
    )
    if requested_size < source_size:
        return (
            "error, new PVC request must be greater than or equal in size to the specified PVC data source, "
            f"requested {requested_size} but source is {source_size}"
        )
    if volume is None or (volume["spec"].get("csi") or {}).get("driver") != driver:
        return _INVALID
    is_valid = (volume["spec"].get("claimRef") or {}).get("uid") == uid_of(source)
    if not is_valid or (volume.get("status") or {}).get("phase") != "Bound":
        return _INVALID
    modes = [str(obj["spec"].get("volumeMode") or "Filesystem") for obj in (volume, claim)]
    if modes[0] != modes[1]:
        return (
            "the source PVC and destination PVCs must have the same volume mode for cloning.  "
            f"Source is {modes[0]}, but new PVC requested {modes[1]}"
        )
    return ""


def restore_error(claim: Object, snapshot: Object, content: Object | None, driver: str) -> str:
    """Returns why the PVC cannot be restored from the snapshot and its bound content, if it cannot."""
    name = name_of(snapshot)
    status = snapshot.get("status") or {}
    if is_deleting(snapshot) and AS_SOURCE_FINALIZER not in (metadata(snapshot).get("finalizers") or ()):
        return f"snapshot {name} is being deleted"
    bound_content_name = status.get("boundVolumeSnapshotContentName")
    if not bound_content_name:
        return f"snapshot {name} not bound"
    if content is None:
        return f"error getting snapshotcontent {bound_content_name} for snapshot {name}"
    if not is_content_bound_to(content, snapshot):
        return f"snapshotcontent {bound_content_name} for snapshot {name} is bound to a different snapshot"
    if content["spec"].get("driver") != driver:
        return (
            f"snapshotcontent {bound_content_name} for snapshot "
            f"{name} is not handled by CSI driver of StorageClass "
            f"{pvc_matching.storage_class_of(claim)}"
        )
    if not status.get("readyToUse"):
        return f"snapshot {name} is not Ready"
    if not (content.get("status") or {}).get("snapshotHandle"):
        return f"snapshot handle {name} is not available"
    requested_size = quantity.value(pvc_matching.requested_storage(claim))
    restore_size = quantity.value(str(status.get("restoreSize") or 0))
    if requested_size < restore_size:
        return (
            f"requested volume size {requested_size} is less than the size {restore_size} "
            f"for the source snapshot {name}"
        )
    mode, source_mode = claim["spec"].get("volumeMode"), content["spec"].get("sourceVolumeMode")
    may_change = (metadata(content).get("annotations") or {}).get(_ALLOW_MODE_CHANGE) == "true"
    if mode and source_mode and mode != source_mode and not may_change:
        return (
            f"requested volume {namespace_of(claim)}/{name_of(claim)} modifies the mode of the source volume "
            f"but does not have permission to do so. {_ALLOW_MODE_CHANGE} annotation is not present on "
            f"snapshotcontent {bound_content_name}"
        )
    return ""


def is_content_bound_to(content: Mapping[str, Any], snapshot: Mapping[str, Any]) -> bool:
    """Whether the content references this snapshot, including its UID."""
    reference = content["spec"]["volumeSnapshotRef"]
    return (reference.get("namespace"), reference.get("name"), reference.get("uid")) == (
        namespace_of(snapshot),
        name_of(snapshot),
        uid_of(snapshot),
    )
