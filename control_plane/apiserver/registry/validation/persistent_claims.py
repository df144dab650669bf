"""Validation of PersistentVolumeClaims.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePersistentVolumeClaim).
"""

from typing import Final

from control_plane.api import errors, internal_types, quantity
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, pvc_specs, resource_names
from control_plane.apiserver.registry.validation.common import FieldErrors

_IMMUTABLE_SPEC_MESSAGE: Final = (
    "spec is immutable after creation except resources.requests and volumeAttributesClassName "
    "for bound claims"
)
_STORAGE_CLASS_ANNOTATION: Final = "volume.beta.kubernetes.io/storage-class"


def validate_pvc(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    pvc_specs.validate(obj.get("spec") or {}, "spec", field_errors)
    return field_errors


def _storage_class_annotation(obj: Object) -> str | None:
    class_name: str | None = ((obj.get("metadata") or {}).get("annotations") or {}).get(
        _STORAGE_CLASS_ANNOTATION
    )
    return class_name


def _storage_request(obj: Object) -> str | None:
    size: str | None = (((obj.get("spec") or {}).get("resources") or {}).get("requests") or {}).get("storage")
    return size


def validate_pvc_update(new: Object, old: Object) -> list[FieldError]:
    field_errors = common.newly_introduced_errors(validate_pvc, new, old)
    spec, old_spec = dict(new.get("spec") or {}), dict(old.get("spec") or {})
    if not old_spec.get("volumeName"):
        # It can be set once, when the PVC is bound.
        _copy_field(old_spec, spec, "volumeName")
    _validate_storage_class_update(new, old, spec, old_spec, field_errors)
    if (new.get("status") or {}).get("phase") == "Bound":
        _copy_field(spec, old_spec, "volumeAttributesClassName")
        spec["resources"] = _with_storage_request(spec.get("resources"), _storage_request(old))
    if _without_empty_fields(spec) != _without_empty_fields(old_spec):
        difference = internal_types.unified_diff("core.PersistentVolumeClaimSpec", old_spec, spec)
        field_errors.append(errors.field_forbidden("spec", f"{_IMMUTABLE_SPEC_MESSAGE}\n{difference}"))
    _validate_storage_not_below_capacity(new, old, field_errors)
    if spec.get("volumeMode") != old_spec.get("volumeMode"):
        field_errors.append(errors.field_invalid("volumeMode", spec.get("volumeMode"), common.IMMUTABLE))
    _validate_attributes_class_update(new, old, field_errors)
    return field_errors


def _copy_field(target: Object, source: Object, field: str) -> None:
    if field in source:
        target[field] = source[field]
    else:
        target.pop(field, None)


def _validate_storage_class_update(
    new: Object, old: Object, spec: Object, old_spec: Object, field_errors: FieldErrors
) -> None:
    """Allows setting an unset storage class, to the legacy annotation's value if there was one."""
    new_class, old_class = spec.get("storageClassName"), old_spec.get("storageClassName")
    class_annotation, old_class_annotation = _storage_class_annotation(new), _storage_class_annotation(old)
    if new_class is not None and old_class is None and old_class_annotation in (None, new_class):
        del spec["storageClassName"]
        if old_class_annotation is not None and class_annotation is None:
            return
    if (class_annotation or "") != (old_class_annotation or ""):
        field_path = f"metadata.annotations.{_STORAGE_CLASS_ANNOTATION}"
        field_errors.append(errors.field_invalid(field_path, class_annotation or "", common.IMMUTABLE))


def _with_storage_request(resources: Object | None, size: str | None) -> Object:
    result = {**(resources or {})}
    if result.get("requests") is not None and size is not None:
        result["requests"] = {**result["requests"], "storage": size}
    return result


def _without_empty_fields(spec: Object) -> Object:
    return {key: value for key, value in spec.items() if value not in (None, {}, [])}


def _validate_storage_not_below_capacity(new: Object, old: Object, field_errors: FieldErrors) -> None:
    """Allows reducing the request only while it stays above the capacity, after a failed expansion."""
    size, old_size = _storage_request(new) or "0", _storage_request(old) or "0"
    capacity = ((old.get("status") or {}).get("capacity") or {}).get("storage") or "0"
    if quantity.compare(size, old_size) < 0 and quantity.compare(size, capacity) <= 0:
        text = "field can not be less than status.capacity"
        field_errors.append(errors.field_forbidden("spec.resources.requests.storage", text))


def _validate_attributes_class_update(new: Object, old: Object, field_errors: FieldErrors) -> None:
    name = (new.get("spec") or {}).get("volumeAttributesClassName")
    if name == (old.get("spec") or {}).get("volumeAttributesClassName") or name:
        return
    if (old.get("status") or {}).get("currentVolumeAttributesClassName") is not None:
        empty_value = "nil" if name is None else "empty string"
        text = f"update to {empty_value} is forbidden when status.currentVolumeAttributesClassName is not nil"
        field_errors.append(errors.field_forbidden("spec.volumeAttributesClassName", text))


_RESIZE_STATUSES: Final = (
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
)


def _validate_resource_key(name: str, path: str, field_errors: FieldErrors) -> bool:
    old_error_count = len(field_errors)
    common.validate_qualified_name(name, path, field_errors)
    if len(field_errors) == old_error_count and resource_names.is_native_resource(name) and name != "storage":
        field_errors.append(errors.field_not_supported(path, name, ("storage",)))
    return len(field_errors) == old_error_count


def validate_pvc_status_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    status = new.get("status") or {}
    if not (new.get("spec") or {}).get("accessModes"):
        field_errors.append(errors.field_required("Spec.accessModes"))
    for name, text in (status.get("capacity") or {}).items():
        resource_names.validate_non_negative_quantity(text, f"status.capacity[{name}]", field_errors)
    path = "status.allocatedResourceStatuses"
    for name, value in (status.get("allocatedResourceStatuses") or {}).items():
        _validate_resource_key(name, path, field_errors)
        if value not in _RESIZE_STATUSES:
            field_errors.append(errors.field_not_supported(path, name, _RESIZE_STATUSES))
    path = "status.allocatedResources"
    for name, text in (status.get("allocatedResources") or {}).items():
        if _validate_resource_key(name, path, field_errors):
            resource_names.validate_non_negative_quantity(text, f"{path}[{name}]", field_errors)
    return field_errors
