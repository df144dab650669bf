"""Pure decisions about VolumeSnapshots and VolumeSnapshotContents.

Source: github.com/kubernetes-csi/external-snapshotter (pkg/common-controller/snapshot_controller.go,
pkg/utils/util.go). Names, reasons and messages are upstream's.
"""

from collections.abc import Iterable
from datetime import UTC, datetime
from fractions import Fraction
from typing import Final

from control_plane.api import data_sources, node_affinity, quantity, v1
from control_plane.api.meta import (
    annotations_of,
    format_time,
    is_deleting,
    metadata,
    name_of,
    namespace_of,
    owner_references,
    resource_version_of,
    uid_of,
)
from control_plane.api.resources import GroupVersionResource
from control_plane.controller_manager.snapshot import secret_names
from control_plane.controller_manager.snapshot.crd_types import (
    VolumeSnapshot,
    VolumeSnapshotClass,
    VolumeSnapshotContent,
    VolumeSnapshotStatus,
)

GROUP_SNAPSHOTS: Final = GroupVersionResource(
    "groupsnapshot.storage.k8s.io", "v1", "volumegroupsnapshots", "VolumeGroupSnapshot"
)
"""The VolumeGroupSnapshot resource. See ``group_rules`` for its rules."""
BOUND_FINALIZER: Final = "snapshot.storage.kubernetes.io/volumesnapshot-bound-protection"
PVC_AS_SOURCE_FINALIZER: Final = "snapshot.storage.kubernetes.io/pvc-as-source-protection"
IN_GROUP_FINALIZER: Final = "snapshot.storage.kubernetes.io/volumesnapshot-in-group-protection"
BEING_DELETED_ANNOTATION: Final = "snapshot.storage.kubernetes.io/volumesnapshot-being-deleted"
_DEFAULT_CLASS_ANNOTATION: Final = "snapshot.storage.kubernetes.io/is-default-class"


class SnapshotError(Exception):
    """A snapshot error to report in the status and as an Event with this reason."""

    def __init__(self, reason: str, message: str, *, unready: bool = True) -> None:
        super().__init__(message)
        self.reason = reason
        self.message = message
        self.marks_not_ready = unready


def finalizers(obj: v1.PartialObjectMetadata) -> list[str]:
    return list(metadata(obj).get("finalizers") or ())


def group_name(snapshot: VolumeSnapshot) -> str:
    """Returns the name of the snapshot's VolumeGroupSnapshot, or an empty string."""
    return owning_group_name(snapshot) or str(_status(snapshot).get("volumeGroupSnapshotName") or "")


def owning_group_name(snapshot: VolumeSnapshot) -> str:
    owners = owner_references(snapshot)
    return next((str(owner["name"]) for owner in owners if owner.get("kind") == GROUP_SNAPSHOTS.kind), "")


def _status(obj: VolumeSnapshot) -> VolumeSnapshotStatus:
    return obj.get("status") or {}


def is_ready(snapshot: VolumeSnapshot) -> bool:
    return bool(_status(snapshot).get("readyToUse"))


def bound_content_name(snapshot: VolumeSnapshot) -> str:
    return str(_status(snapshot).get("boundVolumeSnapshotContentName") or "")


def source_pvc_name(snapshot: VolumeSnapshot) -> str:
    return str(snapshot["spec"]["source"].get("persistentVolumeClaimName") or "")


def content_name(snapshot: VolumeSnapshot) -> str:
    """Returns the name of the snapshot's pre-provisioned or generated content object."""
    preprovisioned_name = snapshot["spec"]["source"].get("volumeSnapshotContentName")
    return str(preprovisioned_name or f"snapcontent-{uid_of(snapshot)}")


def check_source(snapshot: VolumeSnapshot) -> None:
    """Checks that the snapshot specifies exactly one source.

    Raises: SnapshotError.
    """
    source = snapshot["spec"]["source"]
    if bool(source.get("persistentVolumeClaimName")) == bool(source.get("volumeSnapshotContentName")):
        message = "Exactly one of PersistentVolumeClaimName and VolumeSnapshotContentName should be specified"
        raise SnapshotError("SnapshotValidationError", message)


def check_content(snapshot: VolumeSnapshot, content: VolumeSnapshotContent) -> None:
    """Checks that the content can be bound to the snapshot.

    Raises: SnapshotError.
    """
    name, source = name_of(content), content["spec"]["source"]
    if source_pvc_name(snapshot):
        if not source.get("volumeHandle"):
            message = (
                f"VolumeSnapshotContent {name} is pre-provisioned while expecting a dynamically "
                "provisioned one"
            )
            raise SnapshotError("SnapshotContentMismatch", message)
    elif not source.get("snapshotHandle"):
        message = "VolumeSnapshotContent is dynamically provisioned while expecting a pre-provisioned one"
        raise SnapshotError("SnapshotContentMismatch", message)
    reference = content["spec"]["volumeSnapshotRef"]
    is_free = not source_pvc_name(snapshot) and not reference.get("uid")
    if not data_sources.is_content_bound_to(content, snapshot) and not (
        is_free
        and (reference.get("namespace"), reference.get("name")) == (namespace_of(snapshot), name_of(snapshot))
    ):
        message = f"VolumeSnapshotContent [{name}] is bound to a different snapshot"
        raise SnapshotError("SnapshotContentMisbound", message)


def missing_finalizers(snapshot: VolumeSnapshot, content: VolumeSnapshotContent | None) -> list[str]:
    """Returns the finalizers to add. With the Delete policy, a snapshot must outlive its content."""
    existing_finalizers, missing_finalizers = finalizers(snapshot), []
    if data_sources.AS_SOURCE_FINALIZER not in existing_finalizers:
        missing_finalizers.append(data_sources.AS_SOURCE_FINALIZER)
    deletes_content = content is not None and content["spec"].get("deletionPolicy") == "Delete"
    if deletes_content and bound_content_name(snapshot) and BOUND_FINALIZER not in existing_finalizers:
        missing_finalizers.append(BOUND_FINALIZER)
    return missing_finalizers


def default_class(classes: Iterable[VolumeSnapshotClass], driver: str) -> VolumeSnapshotClass:
    """Returns the driver's only default VolumeSnapshotClass.

    Raises: SnapshotError.
    """
    defaults = (item for item in classes if annotations_of(item).get(_DEFAULT_CLASS_ANNOTATION) == "true")
    matches = [default for default in defaults if default["driver"] == driver]
    if len(matches) == 1:
        return matches[0]
    reason = "cannot find default snapshot class"
    if matches:
        reason = f"{len(matches)} default snapshot classes were found"
    raise SnapshotError(
        "SetDefaultSnapshotClassFailed",
        f"Failed to set default snapshot class with error {reason}",
        unready=False,
    )


def node_for_volume(volume: v1.PersistentVolume, nodes: Iterable[v1.Node]) -> str:
    """Returns the node that must take the snapshot, for drivers with distributed snapshotting."""
    required_affinity = (volume["spec"].get("nodeAffinity") or {}).get("required") or {}
    terms = required_affinity.get("nodeSelectorTerms") or ()
    return min(
        (name_of(node) for node in nodes if any(node_affinity.matches_term(term, node) for term in terms)),
        default="",
    )


def build_content(
    snapshot: VolumeSnapshot, snapshot_class: VolumeSnapshotClass, volume: v1.PersistentVolume, node: str
) -> VolumeSnapshotContent:
    """Builds the VolumeSnapshotContent for a PV.

    Raises: ValueError if the class has invalid Secret parameters.
    """
    name = content_name(snapshot)
    labels = {data_sources.MANAGED_BY: node} if node else {}
    mode = volume["spec"].get("volumeMode")
    return {
        "apiVersion": data_sources.SNAPSHOT_CONTENTS.api_version,
        "kind": data_sources.SNAPSHOT_CONTENTS.kind,
        "metadata": {
            "name": name,
            "labels": labels,
            "annotations": secret_names.deletion_secret_annotations(
                secret_names.SNAPSHOT_KEYS, snapshot_class, name, snapshot
            ),
        },
        "spec": {
            "volumeSnapshotRef": {
                "apiVersion": data_sources.SNAPSHOTS.api_version,
                "kind": data_sources.SNAPSHOTS.kind,
                "namespace": namespace_of(snapshot),
                "name": name_of(snapshot),
                "uid": uid_of(snapshot),
                "resourceVersion": resource_version_of(snapshot),
            },
            "source": {"volumeHandle": volume["spec"]["csi"]["volumeHandle"]},
            "volumeSnapshotClassName": name_of(snapshot_class),
            "deletionPolicy": snapshot_class["deletionPolicy"],
            "driver": snapshot_class["driver"],
            **({"sourceVolumeMode": mode} if mode else {}),
        },
    }


def status_from_content(
    snapshot: VolumeSnapshot, content: VolumeSnapshotContent, group: str = ""
) -> VolumeSnapshotStatus:
    """Derives the snapshot's status from its content. Only the error and readiness change once set.

    ``group`` is the name of its VolumeGroupSnapshot, if any.
    """
    content_status, status = content.get("status") or {}, _status(snapshot).copy()
    status.setdefault("boundVolumeSnapshotContentName", name_of(content))
    if "creationTime" not in status and content_status.get("creationTime"):
        created_at = datetime.fromtimestamp(content_status["creationTime"] // 10**9, UTC)
        status["creationTime"] = format_time(created_at)
    size = content_status.get("restoreSize")
    if size is not None and not quantity.value(str(status.get("restoreSize") or 0)):
        status["restoreSize"] = quantity.render(Fraction(size), quantity.Format.BINARY_SI)
    status["readyToUse"] = bool(content_status.get("readyToUse"))
    status.pop("error", None)
    if content_status.get("error") and not status["readyToUse"]:
        status["error"] = content_status["error"]
    if group:
        status.setdefault("volumeGroupSnapshotName", group)
    return status


def progress_events(before: VolumeSnapshot, status: VolumeSnapshotStatus, key: str) -> list[tuple[str, str]]:
    """Returns the reason and message of each Event that a status change causes."""
    events = []
    if status.get("creationTime") and not _status(before).get("creationTime"):
        events.append(("SnapshotCreated", f"Snapshot {key} was successfully created by the CSI driver."))
    if status.get("readyToUse") and not is_ready(before):
        events.append(("SnapshotReady", f"Snapshot {key} is ready to use."))
    return events


def is_deletion_candidate(snapshot: VolumeSnapshot) -> bool:
    """Returns whether the snapshot is being deleted and still has a finalizer of this controller."""
    return is_deleting(snapshot) and bool(
        {data_sources.AS_SOURCE_FINALIZER, BOUND_FINALIZER, IN_GROUP_FINALIZER} & set(finalizers(snapshot))
    )


def is_being_restored(snapshot: VolumeSnapshot, claims: Iterable[v1.PersistentVolumeClaim]) -> bool:
    """Returns whether a pending PVC is being restored from the snapshot."""
    for claim in claims:
        source = data_sources.data_source_of(claim)
        is_pending = (claim.get("status") or {}).get("phase") == "Pending"
        if is_pending and source and source.is_snapshot and source.name == name_of(snapshot):
            return True
    return False
