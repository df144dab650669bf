"""Validation of where containers mount volumes, and of the block devices they get.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateVolumeMounts,
ValidateVolumeDevices).
"""

from collections.abc import Mapping
from typing import Final

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_PROPAGATIONS: Final = ("Bidirectional", "HostToContainer", "None")
_RECURSIVE: Final = ("Disabled", "Enabled", "IfPossible")
_NONE: Final = frozenset[str]()
#: Mounts with only these fields skip the option checks.
_BASIC_MOUNT_FIELDS: Final = frozenset(("name", "mountPath", "readOnly"))


def validate_mounts(container: Object, volumes: Mapping[str, Object], path: str, found: FieldErrors) -> None:
    """Validates a container's mounts and devices against the pod's valid ``volumes``."""
    mounts, devices = container.get("volumeMounts") or (), container.get("volumeDevices") or ()
    device_names, device_paths = (
        ({device.get(field) or "" for device in devices} for field in ("name", "devicePath"))
        if devices
        else (_NONE, _NONE)
    )
    mount_paths: set[str] = set()
    for index, mount in enumerate(mounts):
        name, mount_path = mount.get("name") or "", mount.get("mountPath") or ""
        item_path = f"{path}.volumeMounts[{index}]"
        if not name:
            found.append(errors.field_required(f"{item_path}.name"))
        if name not in volumes:
            found.append(errors.field_not_found(f"{item_path}.name", name))
        if not mount_path:
            found.append(errors.field_required(f"{item_path}.mountPath"))
        if mount_path in mount_paths:
            found.append(errors.field_invalid(f"{item_path}.mountPath", mount_path, "must be unique"))
        mount_paths.add(mount_path)
        if name in device_names:
            text = "must not already exist in volumeDevices"
            found.append(errors.field_invalid(f"{item_path}.name", name, text))
        if mount_path in device_paths:
            text = "must not already exist as a path in volumeDevices"
            found.append(errors.field_invalid(f"{item_path}.mountPath", mount_path, text))
        if not mount.keys() <= _BASIC_MOUNT_FIELDS:
            _validate_mount_options(container, mount, f"{path}.volumeMounts", index, found)
    if devices:
        _validate_volume_devices(devices, mounts, volumes, f"{path}.volumeDevices", found)


def _validate_mount_options(
    container: Object, mount: Object, path: str, index: int, field_errors: FieldErrors
) -> None:
    """Validates mount options. Upstream omits the list index from most of these paths."""
    sub_path, expression = mount.get("subPath") or "", mount.get("subPathExpr") or ""
    if sub_path:
        common.validate_local_descending_path(sub_path, f"{path}.subPath", field_errors)
    if expression:
        if sub_path:
            text = "subPathExpr and subPath are mutually exclusive"
            field_errors.append(errors.field_invalid(f"{path}[{index}].subPathExpr", expression, text))
        common.validate_local_descending_path(expression, f"{path}.subPathExpr", field_errors)
    propagation = mount.get("mountPropagation")
    if propagation is not None:
        field_path = f"{path}.mountPropagation"
        common.validate_optional_enum(propagation, _PROPAGATIONS, field_path, field_errors)
        privileged = (container.get("securityContext") or {}).get("privileged")
        if propagation == "Bidirectional" and not privileged:
            text = "Bidirectional mount propagation is available only to privileged containers"
            field_errors.append(errors.field_forbidden(field_path, text))
    recursive = mount.get("recursiveReadOnly")
    if recursive in ("Enabled", "IfPossible"):
        field_path = f"{path}.recursiveReadOnly"
        if not mount.get("readOnly"):
            field_errors.append(
                errors.field_forbidden(field_path, "may only be specified when readOnly is true")
            )
        if propagation not in (None, "None"):
            text = "may only be specified when mountPropagation is None or not specified"
            field_errors.append(errors.field_forbidden(field_path, text))
    else:
        common.validate_optional_enum(recursive, _RECURSIVE, f"{path}.recursiveReadOnly", field_errors)


def _validate_volume_devices(
    devices: list[Object] | tuple[Object, ...],
    mounts: list[Object] | tuple[Object, ...],
    volumes: Mapping[str, Object],
    path: str,
    field_errors: FieldErrors,
) -> None:
    mount_names = {mount.get("name") or "" for mount in mounts}
    mount_paths = {mount.get("mountPath") or "" for mount in mounts}
    names: set[str] = set()
    device_paths: set[str] = set()
    for index, device in enumerate(devices):
        name, device_path = device.get("name") or "", device.get("devicePath") or ""
        item_path = f"{path}[{index}]"
        volume = volumes.get(name)
        if not name:
            field_errors.append(errors.field_required(f"{item_path}.name"))
        if name in names:
            field_errors.append(errors.field_invalid(f"{item_path}.name", name, "must be unique"))
        if volume is None:
            field_errors.append(errors.field_not_found(f"{item_path}.name", name))
        elif volume.get("persistentVolumeClaim") is None and volume.get("ephemeral") is None:
            text = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode"
            field_errors.append(errors.field_invalid(f"{item_path}.name", name, text))
        if not device_path:
            field_errors.append(errors.field_required(f"{item_path}.devicePath"))
        if device_path in device_paths:
            field_errors.append(
                errors.field_invalid(f"{item_path}.devicePath", device_path, "must be unique")
            )
        if ".." in device_path.split("/"):
            text = "can not contain backsteps ('..')"
            field_errors.append(errors.field_invalid(f"{item_path}.devicePath", device_path, text))
        else:
            device_paths.add(device_path)
        if name in mount_names:
            text = "must not already exist in volumeMounts"
            field_errors.append(errors.field_invalid(f"{item_path}.name", name, text))
        if device_path in mount_paths:
            text = "must not already exist as a path in volumeMounts"
            field_errors.append(errors.field_invalid(f"{item_path}.devicePath", device_path, text))
        if name:
            names.add(name)
