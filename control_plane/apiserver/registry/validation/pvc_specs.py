"""Validation of PVC specs, including those in pod and StatefulSet templates.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePersistentVolumeClaimSpec).
"""

from __future__ import annotations

from typing import Final

from control_plane.api import errors, quantity
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found

ACCESS_MODES: Final = ("ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod")
VOLUME_MODES: Final = ("Block", "Filesystem")


def access_modes(spec: Object, path: str, found: Found) -> None:
    modes = spec.get("accessModes") or ()
    for mode in modes:
        if mode not in ACCESS_MODES:
            found.append(errors.field_not_supported(path, mode, ACCESS_MODES))
    others = [mode for mode in modes if mode in ACCESS_MODES and mode != "ReadWriteOncePod"]
    if "ReadWriteOncePod" in modes and others:
        text = "may not use ReadWriteOncePod with other access modes"
        found.append(errors.field_forbidden(path, text))


def positive_amount(text: object, path: str, found: Found) -> None:
    if quantity.parse(str(text)) <= 0:
        found.append(errors.field_invalid(path, text, "must be greater than zero"))


def validate(spec: Object, path: str, found: Found) -> None:
    if not spec.get("accessModes"):
        found.append(errors.field_required(f"{path}.accessModes", "at least 1 access mode is required"))
    common.label_selector(spec.get("selector"), f"{path}.selector", found)
    access_modes(spec, f"{path}.accessModes", found)
    size = ((spec.get("resources") or {}).get("requests") or {}).get("storage")
    if size is None:
        found.append(errors.field_required(f"{path}.resources[storage]"))
    else:
        positive_amount(size, f"{path}.resources[storage]", found)
    if spec.get("storageClassName"):
        common.subdomain(spec["storageClassName"], f"{path}.storageClassName", found)
    common.optional_one_of(spec.get("volumeMode"), VOLUME_MODES, f"{path}.volumeMode", found)
    _data_sources(spec, path, found)
    if spec.get("volumeAttributesClassName"):
        common.subdomain(spec["volumeAttributesClassName"], f"{path}.volumeAttributesClassName", found)


def _data_sources(spec: Object, path: str, found: Found) -> None:
    source, reference = spec.get("dataSource"), spec.get("dataSourceRef")
    for field, part in (("dataSource", source), ("dataSourceRef", reference)):
        if part is not None:
            _data_source(part, f"{path}.{field}", found)
    if source is None or reference is None:
        return
    if reference.get("namespace"):
        text = "may not be specified when dataSourceRef.namespace is specified"
        found.append(errors.field_invalid(path, {}, text))
    elif any(
        (source.get(field) or "") != (reference.get(field) or "") for field in ("apiGroup", "kind", "name")
    ):
        # Upstream passes a field path as the value, which prints as an empty object.
        found.append(errors.field_invalid(path, {}, "must match dataSourceRef"))


def _data_source(source: Object, path: str, found: Found) -> None:
    for field in ("name", "kind"):
        if not source.get(field):
            found.append(errors.field_required(f"{path}.{field}"))
    group, kind = source.get("apiGroup") or "", source.get("kind") or ""
    if not group and kind != "PersistentVolumeClaim":
        text = "must be 'PersistentVolumeClaim' when referencing the default apiGroup"
        found.append(errors.field_invalid(path, kind, text))
    if group:
        common.subdomain(group, f"{path}.apiGroup", found)
    if source.get("namespace"):
        common.label(source["namespace"], f"{path}.namespace", found)
