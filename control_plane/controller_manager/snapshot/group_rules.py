"""Decisions about VolumeGroupSnapshots, which capture several volumes at the same moment.

The CSI driver lists the individual snapshots in the group's content object. Each becomes a member
VolumeSnapshot with its own VolumeSnapshotContent.

Source: github.com/kubernetes-csi/external-snapshotter (pkg/common-controller/
groupsnapshot_controller_helper.go, pkg/utils/vgs.go). Names, reasons and messages are upstream's.
"""

import hashlib
from collections.abc import Iterable, Sequence
from typing import Final

from control_plane.api import data_sources, v1
from control_plane.api.meta import (
    annotations_of,
    name_of,
    namespace_of,
    resource_version_of,
    uid_of,
)
from control_plane.api.resources import GroupVersionResource
from control_plane.controller_manager.snapshot import rules, secret_names
from control_plane.controller_manager.snapshot.crd_types import (
    VolumeGroupSnapshot,
    VolumeGroupSnapshotClass,
    VolumeGroupSnapshotContent,
    VolumeGroupSnapshotStatus,
    VolumeSnapshot,
    VolumeSnapshotContent,
    VolumeSnapshotContentStatus,
    VolumeSnapshotInfo,
)
from control_plane.controller_manager.snapshot.rules import GROUP_SNAPSHOTS

_GROUP: Final = GROUP_SNAPSHOTS.group
GROUP_CONTENTS: Final = GroupVersionResource(
    _GROUP, "v1", "volumegroupsnapshotcontents", "VolumeGroupSnapshotContent", False
)
GROUP_CLASSES: Final = GroupVersionResource(
    _GROUP, "v1", "volumegroupsnapshotclasses", "VolumeGroupSnapshotClass", False
)
BOUND_FINALIZER: Final = "groupsnapshot.storage.kubernetes.io/volumegroupsnapshot-bound-protection"
CONTENT_BOUND_FINALIZER: Final = (
    "groupsnapshot.storage.kubernetes.io/volumegroupsnapshotcontent-bound-protection"
)
BEING_DELETED_ANNOTATION: Final = "groupsnapshot.storage.kubernetes.io/volumegroupsnapshot-being-deleted"
GROUP_HANDLE_ANNOTATION: Final = "groupsnapshot.storage.k8s.io/volumeGroupSnapshotHandle"
"""An annotation on a member's content that tells the driver that the snapshot already exists."""
_DEFAULT_CLASS_ANNOTATION: Final = "groupsnapshot.storage.kubernetes.io/is-default-class"


def _status(obj: VolumeGroupSnapshot) -> VolumeGroupSnapshotStatus:
    return obj.get("status") or {}


def is_dynamically_provisioned(group: VolumeGroupSnapshot) -> bool:
    """Returns whether the group is dynamically provisioned rather than pre-provisioned."""
    return group["spec"]["source"].get("selector") is not None


def bound_content_name(group: VolumeGroupSnapshot) -> str:
    return str(_status(group).get("boundVolumeGroupSnapshotContentName") or "")


def content_name(group: VolumeGroupSnapshot) -> str:
    """Returns the name of the group's pre-provisioned or generated content object."""
    preprovisioned_name = group["spec"]["source"].get("volumeGroupSnapshotContentName")
    return str(preprovisioned_name or f"groupsnapcontent-{uid_of(group)}")


def check_source(group: VolumeGroupSnapshot) -> None:
    """Checks that the group specifies exactly one source.

    Raises: SnapshotError.
    """
    if is_dynamically_provisioned(group) == bool(
        group["spec"]["source"].get("volumeGroupSnapshotContentName")
    ):
        message = "Exactly one of Selector and VolumeGroupSnapshotContentName should be specified"
        raise rules.SnapshotError("GroupSnapshotValidationError", message)


def has_one_source(content: VolumeGroupSnapshotContent) -> bool:
    source = content["spec"]["source"]
    return bool(source.get("volumeHandles")) != bool(source.get("groupSnapshotHandles"))


def is_bound_to(content: VolumeGroupSnapshotContent, group: VolumeGroupSnapshot) -> bool:
    """Returns whether the content refers to this group, including its UID."""
    reference = content["spec"]["volumeGroupSnapshotRef"]
    return (reference.get("namespace"), reference.get("name"), reference.get("uid")) == (
        namespace_of(group),
        name_of(group),
        uid_of(group),
    )


def check_content(group: VolumeGroupSnapshot, content: VolumeGroupSnapshotContent) -> None:
    """Checks that the content can be bound to the group.

    Raises: SnapshotError.
    """
    name, has_handle = name_of(content), bool(content["spec"]["source"].get("groupSnapshotHandles"))
    if is_dynamically_provisioned(group) and has_handle:
        message = (
            f"VolumeGroupSnapshotContent {name} is pre-provisioned while expecting a dynamically "
            "provisioned one"
        )
        raise rules.SnapshotError("GroupSnapshotContentMismatch", message)
    if not is_dynamically_provisioned(group) and not has_handle:
        message = (
            "VolumeGroupSnapshotContent is dynamically provisioned while expecting a pre-provisioned one"
        )
        raise rules.SnapshotError("GroupSnapshotContentMismatch", message)
    reference = content["spec"]["volumeGroupSnapshotRef"]
    is_free = not is_dynamically_provisioned(group) and not reference.get("uid")
    if not is_bound_to(content, group) and not (
        is_free
        and (reference.get("namespace"), reference.get("name")) == (namespace_of(group), name_of(group))
    ):
        message = f"VolumeGroupSnapshotContent [{name}] is bound to a different group snapshot"
        raise rules.SnapshotError("GroupSnapshotContentMisbound", message)


def default_class(classes: Iterable[VolumeGroupSnapshotClass], driver: str) -> VolumeGroupSnapshotClass:
    """Returns the driver's only default VolumeGroupSnapshotClass.

    Raises: ValueError.
    """
    defaults = (item for item in classes if annotations_of(item).get(_DEFAULT_CLASS_ANNOTATION) == "true")
    matches = [default for default in defaults if default["driver"] == driver]
    if len(matches) == 1:
        return matches[0]
    if matches:
        raise ValueError(f"{len(matches)} default snapshot classes were found")
    raise ValueError("cannot find default group snapshot class")


def build_group_content(
    group: VolumeGroupSnapshot, group_class: VolumeGroupSnapshotClass, volumes: Sequence[v1.PersistentVolume]
) -> VolumeGroupSnapshotContent:
    """Builds the VolumeGroupSnapshotContent for a set of PVs.

    Raises: ValueError if a volume has another driver or the class has invalid Secret parameters.
    """
    name, driver, handles = content_name(group), group_class["driver"], []
    group_key = f"{namespace_of(group)}/{name_of(group)}"
    for volume in volumes:
        source = volume["spec"].get("csi")
        if not source:
            raise ValueError(
                f"cannot snapshot a non-CSI volume for group snapshot {group_key}: {name_of(volume)}"
            )
        if source["driver"] != driver:
            raise ValueError(
                f"Volume CSI driver ({source['driver']}) mismatch with VolumeGroupSnapshotClass ({driver}) "
                f"{group_key}: {name_of(volume)}"
            )
        handles.append(source["volumeHandle"])
    secret = secret_names.deletion_secret_annotations(
        secret_names.GROUP_SNAPSHOT_KEYS, group_class, name, group
    )
    return {
        "apiVersion": GROUP_CONTENTS.api_version,
        "kind": GROUP_CONTENTS.kind,
        "metadata": {"name": name, "annotations": secret},
        "spec": {
            "volumeGroupSnapshotRef": {
                "apiVersion": GROUP_SNAPSHOTS.api_version,
                "kind": GROUP_SNAPSHOTS.kind,
                "namespace": namespace_of(group),
                "name": name_of(group),
                "uid": uid_of(group),
                "resourceVersion": resource_version_of(group),
            },
            "source": {"volumeHandles": handles},
            "volumeGroupSnapshotClassName": name_of(group_class),
            "deletionPolicy": group_class["deletionPolicy"],
            "driver": driver,
        },
    }


def status_from_content(
    group: VolumeGroupSnapshot, content: VolumeGroupSnapshotContent
) -> VolumeGroupSnapshotStatus:
    """Derives the group's status from its content. Only the error and readiness change once set."""
    content_status, status = content.get("status") or {}, _status(group).copy()
    status.setdefault("boundVolumeGroupSnapshotContentName", name_of(content))
    if "creationTime" not in status and content_status.get("creationTime"):
        status["creationTime"] = content_status["creationTime"]
    status["readyToUse"] = bool(content_status.get("readyToUse"))
    status.pop("error", None)
    if content_status.get("error") and not status["readyToUse"]:
        status["error"] = content_status["error"]
    return status


def progress_events(
    before: VolumeGroupSnapshot, status: VolumeGroupSnapshotStatus, key: str
) -> list[tuple[str, str]]:
    """Returns the reason and message of each Event that a status change causes."""
    events = []
    if status.get("creationTime") and not _status(before).get("creationTime"):
        message = f"GroupSnapshot {key} was successfully created by the CSI driver."
        events.append(("GroupSnapshotCreated", message))
    if status.get("readyToUse") and not _status(before).get("readyToUse"):
        events.append(("GroupSnapshotReady", f"GroupSnapshot {key} is ready to use."))
    return events


# ---- members


def reported_snapshot_infos(content: VolumeGroupSnapshotContent) -> Sequence[VolumeSnapshotInfo]:
    """Returns the group's individual snapshots once the driver has reported the group handle."""
    status = content.get("status") or {}
    return status.get("volumeSnapshotInfoList") or () if status.get("volumeGroupSnapshotHandle") else ()


def member_name(group: VolumeGroupSnapshot, handle: str, *, content: bool = False) -> str:
    digest = hashlib.sha256(f"{uid_of(group)}{handle}".encode()).hexdigest()
    return f"{'snapcontent' if content else 'snapshot'}-{digest}"


def owner_reference(group: VolumeGroupSnapshot) -> v1.OwnerReference:
    """Builds a member's owner reference to its group."""
    return {
        "apiVersion": GROUP_SNAPSHOTS.api_version,
        "kind": GROUP_SNAPSHOTS.kind,
        "name": name_of(group),
        "uid": uid_of(group),
    }


def build_member_snapshot(
    group: VolumeGroupSnapshot, handle: str, volume: v1.PersistentVolume | None
) -> VolumeSnapshot:
    """Builds the VolumeSnapshot for one volume. ``volume`` is None if the PV was deleted."""
    claim = ((volume or {}).get("spec") or {}).get("claimRef") or {}
    return {
        "apiVersion": data_sources.SNAPSHOTS.api_version,
        "kind": data_sources.SNAPSHOTS.kind,
        "metadata": {
            "name": member_name(group, handle),
            "namespace": namespace_of(group),
            "ownerReferences": [owner_reference(group)],
            "finalizers": [rules.IN_GROUP_FINALIZER],
        },
        "spec": {"source": {"persistentVolumeClaimName": str(claim.get("name") or "")}},
    }


def build_member_content(
    group: VolumeGroupSnapshot,
    content: VolumeGroupSnapshotContent,
    handle: str,
    volume: v1.PersistentVolume | None,
) -> VolumeSnapshotContent:
    """Builds a member's VolumeSnapshotContent from the group's. The caller binds it by UID later."""
    # Members inherit the group's deletion Secret.
    secret = {
        key.replace(secret_names.GROUP_SNAPSHOT_KEYS.annotation, secret_names.SNAPSHOT_KEYS.annotation): value
        for key, value in annotations_of(content).items()
        if key.startswith(secret_names.GROUP_SNAPSHOT_KEYS.annotation)
    }
    mode = ((volume or {}).get("spec") or {}).get("volumeMode")
    return {
        "apiVersion": data_sources.SNAPSHOT_CONTENTS.api_version,
        "kind": data_sources.SNAPSHOT_CONTENTS.kind,
        "metadata": {
            "name": member_name(group, handle, content=True),
            "annotations": {
                GROUP_HANDLE_ANNOTATION: content["status"]["volumeGroupSnapshotHandle"],
                **secret,
            },
        },
        "spec": {
            "volumeSnapshotRef": {
                "apiVersion": data_sources.SNAPSHOTS.api_version,
                "kind": data_sources.SNAPSHOTS.kind,
                "namespace": namespace_of(group),
                "name": member_name(group, handle),
            },
            "source": {"volumeHandle": handle},
            "deletionPolicy": content["spec"]["deletionPolicy"],
            "driver": content["spec"]["driver"],
            **({"sourceVolumeMode": mode} if mode else {}),
        },
    }


def build_member_content_status(
    content: VolumeGroupSnapshotContent, snapshot_info: VolumeSnapshotInfo
) -> VolumeSnapshotContentStatus:
    """Builds the status of a member's content from the driver's entry for that snapshot."""
    status: VolumeSnapshotContentStatus = {
        "snapshotHandle": snapshot_info["snapshotHandle"],
        "volumeGroupSnapshotHandle": content["status"]["volumeGroupSnapshotHandle"],
    }
    for key in ("creationTime", "restoreSize"):
        if key in snapshot_info:
            status[key] = snapshot_info[key]
    if "readyToUse" in snapshot_info:
        status["readyToUse"] = snapshot_info["readyToUse"]
    return status
