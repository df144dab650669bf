"""Table printers for PersistentVolumes, PVCs, storage.k8s.io and resource.k8s.io.

Source: kubernetes/kubernetes pkg/printers/internalversion/printers.go.
"""

from collections.abc import Iterable
from datetime import datetime
from typing import Final

from control_plane.api import default_classes, meta
from control_plane.apiserver.endpoints.printers import common
from control_plane.apiserver.endpoints.printers.common import (
    Cells,
    Column,
    Printer,
    nested_string,
    nested_value,
    wide_column,
)

_BETA_CLASS: Final = "volume.beta.kubernetes.io/storage-class"
_ACCESS_MODES: Final = {
    "ReadWriteOnce": "RWO",
    "ReadOnlyMany": "ROX",
    "ReadWriteMany": "RWX",
    "ReadWriteOncePod": "RWOP",
}


def _access_modes(modes: Iterable[str] | None) -> str:
    mode_set = set(modes or ())
    return ",".join(abbreviation for mode, abbreviation in _ACCESS_MODES.items() if mode in mode_set)


def _storage_class_name(obj: meta.Object) -> str:
    # The annotation came before the field and still wins.
    annotation = meta.annotations_of(obj).get(_BETA_CLASS)
    return annotation if annotation is not None else nested_string(obj, "spec", "storageClassName")


def _phase_or_terminating(obj: meta.Object) -> str:
    return "Terminating" if meta.is_deleting(obj) else nested_string(obj, "status", "phase")


def _pv_cells(obj: meta.Object, now: datetime) -> Cells:
    claim = nested_value(obj, "spec", "claimRef")
    return [
        meta.name_of(obj), nested_string(obj, "spec", "capacity", "storage"),
        _access_modes(nested_value(obj, "spec", "accessModes")),
        nested_string(obj, "spec", "persistentVolumeReclaimPolicy"), _phase_or_terminating(obj),
        f"{claim.get('namespace', '')}/{claim.get('name', '')}" if claim else "", _storage_class_name(obj),
        nested_string(obj, "spec", "volumeAttributesClassName", default=common.UNSET),
        nested_string(obj, "status", "reason"), common.age(obj, now),
        nested_string(obj, "spec", "volumeMode", default=common.UNSET),
    ]  # fmt: skip


def _pvc_cells(obj: meta.Object, now: datetime) -> Cells:
    volume = nested_string(obj, "spec", "volumeName")
    capacity = nested_string(obj, "status", "capacity", "storage", default="0") if volume else ""
    modes = _access_modes(nested_value(obj, "status", "accessModes")) if volume else ""
    return [
        meta.name_of(obj), _phase_or_terminating(obj), volume, capacity, modes, _storage_class_name(obj),
        nested_string(obj, "spec", "volumeAttributesClassName", default=common.UNSET), common.age(obj, now),
        nested_string(obj, "spec", "volumeMode", default=common.UNSET),
    ]  # fmt: skip


def _storage_class_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj), nested_string(obj, "provisioner"),
        nested_string(obj, "reclaimPolicy", default="Delete"),
        nested_string(obj, "volumeBindingMode", default="Immediate"), bool(obj.get("allowVolumeExpansion")),
        common.age(obj, now),
    ]  # fmt: skip


def _volume_attributes_class_cells(obj: meta.Object, now: datetime) -> Cells:
    return [meta.name_of(obj), nested_string(obj, "driverName"), common.age(obj, now)]


def _volume_attachment_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj), nested_string(obj, "spec", "attacher"),
        nested_string(obj, "spec", "source", "persistentVolumeName"), nested_string(obj, "spec", "nodeName"),
        bool(nested_value(obj, "status", "attached")), common.age(obj, now),
    ]  # fmt: skip


def _csi_driver_cells(obj: meta.Object, now: datetime) -> Cells:
    spec = obj.get("spec") or {}
    audiences = ",".join(entry.get("audience", "") for entry in spec.get("tokenRequests") or ())
    return [
        meta.name_of(obj), spec.get("attachRequired") is not False, bool(spec.get("podInfoOnMount")),
        bool(spec.get("storageCapacity")), audiences or common.UNSET, bool(spec.get("requiresRepublish")),
        ",".join(spec.get("volumeLifecycleModes") or ()) or common.NONE, common.age(obj, now),
    ]  # fmt: skip


def _csi_node_cells(obj: meta.Object, now: datetime) -> Cells:
    return [meta.name_of(obj), len(nested_value(obj, "spec", "drivers") or ()), common.age(obj, now)]


def _resource_claim_cells(obj: meta.Object, now: datetime) -> Cells:
    states = ["deleted"] if meta.is_deleting(obj) else []
    if nested_value(obj, "status", "allocation") is None:
        states += [] if states else ["pending"]
    else:
        states.append("allocated")
        if nested_value(obj, "status", "reservedFor"):
            states.append("reserved")
    return [meta.name_of(obj), ",".join(states), common.age(obj, now)]


def _resource_slice_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj), nested_string(obj, "spec", "nodeName"), nested_string(obj, "spec", "driver"),
        nested_string(obj, "spec", "pool", "name"), common.age(obj, now),
    ]  # fmt: skip


def _device_taint_cells(obj: meta.Object, now: datetime) -> Cells:
    taint = nested_value(obj, "spec", "taint") or {}
    time_added = taint.get("timeAdded")
    return [
        meta.name_of(obj), nested_string(taint, "key"), nested_string(taint, "value"),
        nested_string(taint, "effect"), common.time_since(time_added, now) if time_added else "",
        common.age(obj, now),
    ]  # fmt: skip


def _name_and_age_cells(obj: meta.Object, now: datetime) -> Cells:
    return [meta.name_of(obj), common.age(obj, now)]


_VOLUME_MODE: Final = wide_column("VolumeMode", "Whether the volume is a file system or a block device.")
_STORAGE_CLASS: Final = Column("StorageClass", description="The class of the storage.")
_ATTRIBUTES_CLASS: Final = Column("VolumeAttributesClass", description="The class of changeable attributes.")
_NAME_AND_AGE_PRINTER: Final = Printer((common.NAME, common.AGE), _name_and_age_cells)


def _migration_cells(obj: meta.Object, now: datetime) -> Cells:
    resource, group = (
        nested_string(obj, "spec", "resource", "resource"),
        nested_string(obj, "spec", "resource", "group"),
    )
    true_conditions = [
        condition.get("type")
        for condition in nested_value(obj, "status", "conditions") or ()
        if condition.get("status") == "True"
    ]
    states = [type_ for type_ in true_conditions if type_ in ("Running", "Failed", "Succeeded")]
    return [
        meta.name_of(obj),
        f"{resource}.{group}" if group else resource,
        states[-1] if states else "Unknown",
    ]


PRINTERS: Final[dict[tuple[str, str], Printer]] = {
    ("", "PersistentVolume"): Printer(
        (
            common.NAME,
            Column("Capacity", description="The volume's capacity."),
            Column("Access Modes", description="How it can be mounted."),
            Column("Reclaim Policy", description="What happens to the volume when its PVC is deleted."),
            Column("Status", description="Whether it is available, bound or released."),
            Column("Claim", description="The PVC that the volume is bound to."),
            _STORAGE_CLASS,
            _ATTRIBUTES_CLASS,
            Column("Reason", description="Why it is in a failed state."),
            common.AGE,
            _VOLUME_MODE,
        ),
        _pv_cells,
    ),
    ("", "PersistentVolumeClaim"): Printer(
        (
            common.NAME,
            Column("Status", description="Whether the PVC is bound."),
            Column("Volume", description="The volume that the PVC is bound to."),
            Column("Capacity", description="The capacity of the bound volume."),
            Column("Access Modes", description="How the volume can be mounted."),
            _STORAGE_CLASS,
            _ATTRIBUTES_CLASS,
            common.AGE,
            _VOLUME_MODE,
        ),
        _pvc_cells,
    ),
    ("storagemigration.k8s.io", "StorageVersionMigration"): Printer(
        (
            Column("Name", description="Unique among migrations."),
            Column("Resource", description="The resource whose objects are migrated."),
            Column("Status", description="The migration's status."),
        ),
        _migration_cells,
    ),
    ("storage.k8s.io", "StorageClass"): Printer(
        (
            common.NAME,
            Column("Provisioner", description="The provisioner of the class."),
            Column("ReclaimPolicy", description="The reclaim policy of its volumes."),
            Column("VolumeBindingMode", description="When volumes are provisioned and bound."),
            Column("AllowVolumeExpansion", description="Whether PVCs can be expanded."),
            common.AGE,
        ),
        _storage_class_cells,
        default=default_classes.default_storage_class_name,
    ),
    ("storage.k8s.io", "VolumeAttributesClass"): Printer(
        (common.NAME, Column("DriverName", description="The driver it is for."), common.AGE),
        _volume_attributes_class_cells,
    ),
    ("storage.k8s.io", "VolumeAttachment"): Printer(
        (
            common.NAME,
            Column("Attacher", description="The driver that attaches the volume.", format="name"),
            Column("PV", description="The volume."),
            Column("Node", description="The node."),
            Column("Attached", "boolean", "Whether it is attached."),
            common.AGE,
        ),
        _volume_attachment_cells,
    ),
    ("storage.k8s.io", "CSIDriver"): Printer(
        (
            common.NAME,
            Column("AttachRequired", "boolean", "Whether volumes are attached to nodes first."),
            Column("PodInfoOnMount", "boolean", "Whether the driver receives pod information on mount."),
            Column("StorageCapacity", "boolean", "Whether the scheduler considers storage capacity."),
            Column("TokenRequests", description="Audiences of the tokens that the driver receives."),
            Column("RequiresRepublish", "boolean", "Whether mounts are refreshed."),
            Column("Modes", description="The volume lifecycle modes that the driver supports."),
            common.AGE,
        ),
        _csi_driver_cells,
    ),
    ("storage.k8s.io", "CSINode"): Printer(
        (common.NAME, common.integer_column("Drivers", "How many drivers run on the node."), common.AGE),
        _csi_node_cells,
    ),
    ("resource.k8s.io", "ResourceClaim"): Printer(
        (common.NAME, Column("State", description="Whether it is allocated and reserved."), common.AGE),
        _resource_claim_cells,
    ),
    ("resource.k8s.io", "ResourceSlice"): Printer(
        (
            common.NAME,
            Column("Node", description="The node that has the devices."),
            Column("Driver", description="The driver of the devices."),
            Column("Pool", description="The pool they belong to."),
            common.AGE,
        ),
        _resource_slice_cells,
    ),
    ("resource.k8s.io", "DeviceTaintRule"): Printer(
        (
            common.NAME,
            Column("Key", description="The taint's key."),
            Column("Value", description="Its value."),
            Column("Effect", description="What it does to pods that do not tolerate it."),
            Column("TimeAdded", description="Time since the taint was set."),
            common.AGE,
        ),
        _device_taint_cells,
    ),
    ("resource.k8s.io", "ResourceClaimTemplate"): _NAME_AND_AGE_PRINTER,
    ("resource.k8s.io", "DeviceClass"): _NAME_AND_AGE_PRINTER,
}
