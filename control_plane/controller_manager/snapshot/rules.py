"""Pure decisions about VolumeSnapshots and VolumeSnapshotContents.

Source: github.com/kubernetes-csi/external-snapshotter (pkg/common-controller/snapshot_controller.go,
pkg/utils/util.go). Names, reasons and messages are upstream's.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from fractions import Fraction
from typing import Final

from control_plane.api import data_sources, node_affinity, quantity, v1
from control_plane.api.meta import (
    Object,
    annotations_of,
    format_time,
    is_deleting,
    metadata,
    name_of,
    namespace_of,
    owner_references,
    uid_of,
)
from control_plane.api.resources import GroupVersionResource
from control_plane.controller_manager.snapshot import secret_names

GROUP_SNAPSHOTS: Final = GroupVersionResource(
    "groupsnapshot.storage.k8s.io", "v1", "volumegroupsnapshots", "VolumeGroupSnapshot"
)
"""Snapshots of several volumes at once: ``group_rules`` has what there is to know of them."""
BOUND: Final = "snapshot.storage.kubernetes.io/volumesnapshot-bound-protection"
CLAIM_IN_USE: Final = "snapshot.storage.kubernetes.io/pvc-as-source-protection"
IN_GROUP: Final = "snapshot.storage.kubernetes.io/volumesnapshot-in-group-protection"
BEING_DELETED: Final = "snapshot.storage.kubernetes.io/volumesnapshot-being-deleted"
_DEFAULT_CLASS: Final = "snapshot.storage.kubernetes.io/is-default-class"


class Fault(Exception):
    """What is wrong with a snapshot, for its status and an event of this reason."""

    def __init__(self, reason: str, message: str, *, unready: bool = True) -> None:
        super().__init__(message)
        self.reason = reason
        self.message = message
        self.unready = unready


def finalizers(obj: Object) -> list[str]:
    return list(metadata(obj).get("finalizers") or ())


def group_name(snapshot: Object) -> str:
    """The VolumeGroupSnapshot that it is a member of, in the same namespace."""
    return owning_group(snapshot) or str(_status(snapshot).get("volumeGroupSnapshotName") or "")


def owning_group(snapshot: Object) -> str:
    owners = owner_references(snapshot)
    return next((str(one["name"]) for one in owners if one.get("kind") == GROUP_SNAPSHOTS.kind), "")


def _status(obj: Object) -> Object:
    return obj.get("status") or {}


def is_ready(snapshot: Object) -> bool:
    return bool(_status(snapshot).get("readyToUse"))


def bound_name(snapshot: Object) -> str:
    return str(_status(snapshot).get("boundVolumeSnapshotContentName") or "")


def source_claim(snapshot: Object) -> str:
    return str(snapshot["spec"]["source"].get("persistentVolumeClaimName") or "")


def wanted_content(snapshot: Object) -> str:
    """The name of its content, whether somebody else makes that or this controller."""
    named = snapshot["spec"]["source"].get("volumeSnapshotContentName")
    return str(named or f"snapcontent-{uid_of(snapshot)}")


def check_source(snapshot: Object) -> None:
    """Raises: Fault."""
    source = snapshot["spec"]["source"]
    if bool(source.get("persistentVolumeClaimName")) == bool(source.get("volumeSnapshotContentName")):
        message = "Exactly one of PersistentVolumeClaimName and VolumeSnapshotContentName should be specified"
        raise Fault("SnapshotValidationError", message)


def check_content(snapshot: Object, content: Object) -> None:
    """Whether it can be the snapshot's. Raises: Fault."""
    name, source = name_of(content), content["spec"]["source"]
    if source_claim(snapshot):
        if not source.get("volumeHandle"):
            message = (
                f"VolumeSnapshotContent {name} is pre-provisioned while expecting a dynamically "
                "provisioned one"
            )
            raise Fault("SnapshotContentMismatch", message)
    elif not source.get("snapshotHandle"):
        message = "VolumeSnapshotContent is dynamically provisioned while expecting a pre-provisioned one"
        raise Fault("SnapshotContentMismatch", message)
    reference = content["spec"]["volumeSnapshotRef"]
    is_free = not source_claim(snapshot) and not reference.get("uid")
    if not data_sources.is_bound_to(content, snapshot) and not (
        is_free
        and (reference.get("namespace"), reference.get("name")) == (namespace_of(snapshot), name_of(snapshot))
    ):
        message = f"VolumeSnapshotContent [{name}] is bound to a different snapshot"
        raise Fault("SnapshotContentMisbound", message)


def missing_finalizers(snapshot: Object, content: Object | None) -> list[str]:
    """``content`` stands for the data: while that goes with the snapshot, the snapshot waits for it."""
    present, found = finalizers(snapshot), []
    if data_sources.AS_SOURCE not in present:
        found.append(data_sources.AS_SOURCE)
    is_deleted_too = content is not None and content["spec"].get("deletionPolicy") == "Delete"
    if is_deleted_too and bound_name(snapshot) and BOUND not in present:
        found.append(BOUND)
    return found


def default_class(classes: Iterable[Object], driver: str) -> Object:
    """Raises: Fault."""
    defaults = (one for one in classes if annotations_of(one).get(_DEFAULT_CLASS) == "true")
    found = [one for one in defaults if one["driver"] == driver]
    if len(found) == 1:
        return found[0]
    reason = "cannot find default snapshot class"
    if found:
        reason = f"{len(found)} default snapshot classes were found"
    raise Fault(
        "SetDefaultSnapshotClassFailed",
        f"Failed to set default snapshot class with error {reason}",
        unready=False,
    )


def node_of(volume: Object, nodes: Iterable[v1.Node]) -> str:
    """The node whose driver takes snapshots of the volume, where drivers do so on each node for itself."""
    required = (volume["spec"].get("nodeAffinity") or {}).get("required") or {}
    terms = required.get("nodeSelectorTerms") or ()
    return min(
        (name_of(node) for node in nodes if any(node_affinity.matches_term(term, node) for term in terms)),
        default="",
    )


def content_for(snapshot: Object, snapshot_class: Object, volume: Object, node: str) -> Object:
    """Raises: ValueError when the class names its Secret wrongly."""
    name = wanted_content(snapshot)
    labels = {data_sources.MANAGED_BY: node} if node else {}
    mode = volume["spec"].get("volumeMode")
    return {
        "apiVersion": data_sources.CONTENTS.api_version,
        "kind": data_sources.CONTENTS.kind,
        "metadata": {
            "name": name,
            "labels": labels,
            "annotations": secret_names.annotations_for(
                secret_names.OF_SNAPSHOTS, snapshot_class, name, snapshot
            ),
        },
        "spec": {
            "volumeSnapshotRef": {
                "apiVersion": data_sources.SNAPSHOTS.api_version,
                "kind": data_sources.SNAPSHOTS.kind,
                "namespace": namespace_of(snapshot),
                "name": name_of(snapshot),
                "uid": uid_of(snapshot),
                "resourceVersion": metadata(snapshot).get("resourceVersion"),
            },
            "source": {"volumeHandle": volume["spec"]["csi"]["volumeHandle"]},
            "volumeSnapshotClassName": name_of(snapshot_class),
            "deletionPolicy": snapshot_class["deletionPolicy"],
            "driver": snapshot_class["driver"],
            **({"sourceVolumeMode": mode} if mode else {}),
        },
    }


def status_of(snapshot: Object, content: Object, group: str = "") -> Object:
    """The snapshot's status by its content's: what was known once stays, errors and readiness change.
    ``group``: whose member it is."""
    told, status = _status(content), dict(_status(snapshot))
    status.setdefault("boundVolumeSnapshotContentName", name_of(content))
    if "creationTime" not in status and told.get("creationTime"):
        moment = datetime.fromtimestamp(told["creationTime"] // 10**9, UTC)
        status["creationTime"] = format_time(moment)
    size = told.get("restoreSize")
    if size is not None and not quantity.value(str(status.get("restoreSize") or 0)):
        status["restoreSize"] = quantity.render(Fraction(size), quantity.Format.BINARY_SI)
    status["readyToUse"] = bool(told.get("readyToUse"))
    status.pop("error", None)
    if told.get("error") and not status["readyToUse"]:
        status["error"] = told["error"]
    if group:
        status.setdefault("volumeGroupSnapshotName", group)
    return status


def progress(before: Object, status: Object, key: str) -> list[tuple[str, str]]:
    """Reasons and messages of what a new status tells for the first time."""
    found = []
    if status.get("creationTime") and not _status(before).get("creationTime"):
        found.append(("SnapshotCreated", f"Snapshot {key} was successfully created by the CSI driver."))
    if status.get("readyToUse") and not is_ready(before):
        found.append(("SnapshotReady", f"Snapshot {key} is ready to use."))
    return found


def is_candidate(snapshot: Object) -> bool:
    """It is being deleted, and waits for this controller."""
    return is_deleting(snapshot) and bool(
        {data_sources.AS_SOURCE, BOUND, IN_GROUP} & set(finalizers(snapshot))
    )


def is_restored(snapshot: Object, claims: Iterable[Object]) -> bool:
    """Whether one of its namespace's claims waits for a volume with this data."""
    for claim in claims:
        source = data_sources.source_of(claim)
        is_pending = (claim.get("status") or {}).get("phase") == "Pending"
        if is_pending and source and source.is_snapshot and source.name == name_of(snapshot):
            return True
    return False
