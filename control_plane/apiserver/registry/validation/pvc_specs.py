"""Validation of PVC specs, including those in pod and StatefulSet templates.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePersistentVolumeClaimSpec).
"""

from typing import Final

from control_plane.api import errors, quantity
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

ACCESS_MODES: Final = ("ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod")
VOLUME_MODES: Final = ("Block", "Filesystem")


def validate_access_modes(spec: Object, path: str, field_errors: FieldErrors) -> None:
    modes = spec.get("accessModes") or ()
    for mode in modes:
        if mode not in ACCESS_MODES:
            field_errors.append(errors.field_not_supported(path, mode, ACCESS_MODES))
    other_modes = [mode for mode in modes if mode in ACCESS_MODES and mode != "ReadWriteOncePod"]
    if "ReadWriteOncePod" in modes and other_modes:
        text = "may not use ReadWriteOncePod with other access modes"
        field_errors.append(errors.field_forbidden(path, text))


def validate_positive_quantity(text: object, path: str, field_errors: FieldErrors) -> None:
    if quantity.parse(str(text)) <= 0:
        field_errors.append(errors.field_invalid(path, text, "must be greater than zero"))


def validate(spec: Object, path: str, field_errors: FieldErrors) -> None:
    if not spec.get("accessModes"):
        field_errors.append(
            errors.field_required(f"{path}.accessModes", "at least 1 access mode is required")
        )
    common.validate_label_selector(spec.get("selector"), f"{path}.selector", field_errors)
    validate_access_modes(spec, f"{path}.accessModes", field_errors)
    size = ((spec.get("resources") or {}).get("requests") or {}).get("storage")
    if size is None:
        field_errors.append(errors.field_required(f"{path}.resources[storage]"))
    else:
        validate_positive_quantity(size, f"{path}.resources[storage]", field_errors)
    if spec.get("storageClassName"):
        common.validate_dns_subdomain(spec["storageClassName"], f"{path}.storageClassName", field_errors)
    common.validate_optional_enum(spec.get("volumeMode"), VOLUME_MODES, f"{path}.volumeMode", field_errors)
    _validate_data_sources(spec, path, field_errors)
    if spec.get("volumeAttributesClassName"):
        common.validate_dns_subdomain(
            spec["volumeAttributesClassName"], f"{path}.volumeAttributesClassName", field_errors
        )


def _validate_data_sources(spec: Object, path: str, field_errors: FieldErrors) -> None:
    source, reference = spec.get("dataSource"), spec.get("dataSourceRef")
    for field, data_source in (("dataSource", source), ("dataSourceRef", reference)):
        if data_source is not None:
            _validate_data_source(data_source, f"{path}.{field}", field_errors)
    if source is None or reference is None:
        return
    if reference.get("namespace"):
        text = "may not be specified when dataSourceRef.namespace is specified"
        field_errors.append(errors.field_invalid(path, {}, text))
    elif any(
        (source.get(field) or "") != (reference.get(field) or "") for field in ("apiGroup", "kind", "name")
    ):
        # Upstream passes a field path as the value, which prints as an empty object.
        field_errors.append(errors.field_invalid(path, {}, "must match dataSourceRef"))


def _validate_data_source(source: Object, path: str, field_errors: FieldErrors) -> None:
    for field in ("name", "kind"):
        if not source.get(field):
            field_errors.append(errors.field_required(f"{path}.{field}"))
    group, kind = source.get("apiGroup") or "", source.get("kind") or ""
    if not group and kind != "PersistentVolumeClaim":
        text = "must be 'PersistentVolumeClaim' when referencing the default apiGroup"
        field_errors.append(errors.field_invalid(path, kind, text))
    if group:
        common.validate_dns_subdomain(group, f"{path}.apiGroup", field_errors)
    if source.get("namespace"):
        common.validate_dns_label(source["namespace"], f"{path}.namespace", field_errors)
