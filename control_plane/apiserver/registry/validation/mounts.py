"""Validation of where containers mount volumes, and of the block devices they get.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateVolumeMounts,
ValidateVolumeDevices).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found

_PROPAGATIONS: Final = ("Bidirectional", "HostToContainer", "None")
_RECURSIVE: Final = ("Disabled", "Enabled", "IfPossible")
_NONE: Final = frozenset[str]()
#: Mounts with only these fields skip the option checks.
_PLAIN: Final = frozenset(("name", "mountPath", "readOnly"))


def validate_mounts(container: Object, volumes: Mapping[str, Object], path: str, found: Found) -> None:
    """Validates a container's mounts and devices against the pod's valid ``volumes``."""
    mounts, devices = container.get("volumeMounts") or (), container.get("volumeDevices") or ()
    device_names, device_paths = (
        ({device.get(field) or "" for device in devices} for field in ("name", "devicePath"))
        if devices
        else (_NONE, _NONE)
    )
    places: set[str] = set()
    for index, mount in enumerate(mounts):
        name, place = mount.get("name") or "", mount.get("mountPath") or ""
        where = f"{path}.volumeMounts[{index}]"
        if not name:
            found.append(errors.field_required(f"{where}.name"))
        if name not in volumes:
            found.append(errors.field_not_found(f"{where}.name", name))
        if not place:
            found.append(errors.field_required(f"{where}.mountPath"))
        if place in places:
            found.append(errors.field_invalid(f"{where}.mountPath", place, "must be unique"))
        places.add(place)
        if name in device_names:
            text = "must not already exist in volumeDevices"
            found.append(errors.field_invalid(f"{where}.name", name, text))
        if place in device_paths:
            text = "must not already exist as a path in volumeDevices"
            found.append(errors.field_invalid(f"{where}.mountPath", place, text))
        if not mount.keys() <= _PLAIN:
            _options(container, mount, f"{path}.volumeMounts", index, found)
    if devices:
        _devices(devices, mounts, volumes, f"{path}.volumeDevices", found)


def _options(container: Object, mount: Object, path: str, index: int, found: Found) -> None:
    """Validates mount options. Upstream omits the list index from most of these paths."""
    inside, expression = mount.get("subPath") or "", mount.get("subPathExpr") or ""
    if inside:
        common.descending_path(inside, f"{path}.subPath", found)
    if expression:
        if inside:
            text = "subPathExpr and subPath are mutually exclusive"
            found.append(errors.field_invalid(f"{path}[{index}].subPathExpr", expression, text))
        common.descending_path(expression, f"{path}.subPathExpr", found)
    propagation = mount.get("mountPropagation")
    if propagation is not None:
        where = f"{path}.mountPropagation"
        common.optional_one_of(propagation, _PROPAGATIONS, where, found)
        privileged = (container.get("securityContext") or {}).get("privileged")
        if propagation == "Bidirectional" and not privileged:
            text = "Bidirectional mount propagation is available only to privileged containers"
            found.append(errors.field_forbidden(where, text))
    recursive = mount.get("recursiveReadOnly")
    if recursive in ("Enabled", "IfPossible"):
        where = f"{path}.recursiveReadOnly"
        if not mount.get("readOnly"):
            found.append(errors.field_forbidden(where, "may only be specified when readOnly is true"))
        if propagation not in (None, "None"):
            text = "may only be specified when mountPropagation is None or not specified"
            found.append(errors.field_forbidden(where, text))
    else:
        common.optional_one_of(recursive, _RECURSIVE, f"{path}.recursiveReadOnly", found)


def _devices(
    devices: list[Object] | tuple[Object, ...],
    mounts: list[Object] | tuple[Object, ...],
    volumes: Mapping[str, Object],
    path: str,
    found: Found,
) -> None:
    mount_names = {mount.get("name") or "" for mount in mounts}
    mount_paths = {mount.get("mountPath") or "" for mount in mounts}
    names: set[str] = set()
    places: set[str] = set()
    for index, device in enumerate(devices):
        name, place = device.get("name") or "", device.get("devicePath") or ""
        where = f"{path}[{index}]"
        volume = volumes.get(name)
        if not name:
            found.append(errors.field_required(f"{where}.name"))
        if name in names:
            found.append(errors.field_invalid(f"{where}.name", name, "must be unique"))
        if volume is None:
            found.append(errors.field_not_found(f"{where}.name", name))
        elif volume.get("persistentVolumeClaim") is None and volume.get("ephemeral") is None:
            text = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode"
            found.append(errors.field_invalid(f"{where}.name", name, text))
        if not place:
            found.append(errors.field_required(f"{where}.devicePath"))
        if place in places:
            found.append(errors.field_invalid(f"{where}.devicePath", place, "must be unique"))
        if ".." in place.split("/"):
            text = "can not contain backsteps ('..')"
            found.append(errors.field_invalid(f"{where}.devicePath", place, text))
        else:
            places.add(place)
        if name in mount_names:
            text = "must not already exist in volumeMounts"
            found.append(errors.field_invalid(f"{where}.name", name, text))
        if place in mount_paths:
            text = "must not already exist as a path in volumeMounts"
            found.append(errors.field_invalid(f"{where}.devicePath", place, text))
        if name:
            names.add(name)
