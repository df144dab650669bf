"""Validation of PersistentVolumeClaims.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePersistentVolumeClaim).
"""

from __future__ import annotations

from typing import Final

from control_plane.api import errors, internal_types, quantity
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, pvc_specs, resource_names
from control_plane.apiserver.registry.validation.common import Found

_FIXED: Final = (
    "spec is immutable after creation except resources.requests and volumeAttributesClassName "
    "for bound claims"
)
_CLASS: Final = "volume.beta.kubernetes.io/storage-class"


def claim(obj: Object) -> list[FieldError]:
    found: Found = []
    pvc_specs.validate(obj.get("spec") or {}, "spec", found)
    return found


def _annotation(obj: Object) -> str | None:
    found: str | None = ((obj.get("metadata") or {}).get("annotations") or {}).get(_CLASS)
    return found


def _size(obj: Object) -> str | None:
    found: str | None = (((obj.get("spec") or {}).get("resources") or {}).get("requests") or {}).get(
        "storage"
    )
    return found


def claim_update(new: Object, old: Object) -> list[FieldError]:
    found = common.only_new(claim, new, old)
    spec, old_spec = dict(new.get("spec") or {}), dict(old.get("spec") or {})
    if not old_spec.get("volumeName"):
        # It can be set once, when the PVC is bound.
        _take(old_spec, spec, "volumeName")
    _storage_class(new, old, spec, old_spec, found)
    if (new.get("status") or {}).get("phase") == "Bound":
        _take(spec, old_spec, "volumeAttributesClassName")
        spec["resources"] = _with_size(spec.get("resources"), _size(old))
    if _plain(spec) != _plain(old_spec):
        difference = internal_types.difference("core.PersistentVolumeClaimSpec", old_spec, spec)
        found.append(errors.field_forbidden("spec", f"{_FIXED}\n{difference}"))
    _not_smaller(new, old, found)
    if spec.get("volumeMode") != old_spec.get("volumeMode"):
        found.append(errors.field_invalid("volumeMode", spec.get("volumeMode"), common.IMMUTABLE))
    _attributes_class(new, old, found)
    return found


def _take(target: Object, source: Object, field: str) -> None:
    if field in source:
        target[field] = source[field]
    else:
        target.pop(field, None)


def _storage_class(new: Object, old: Object, spec: Object, old_spec: Object, found: Found) -> None:
    """Allows setting an unset storage class, to the legacy annotation's value if there was one."""
    now, before = spec.get("storageClassName"), old_spec.get("storageClassName")
    annotated, was = _annotation(new), _annotation(old)
    if now is not None and before is None and was in (None, now):
        del spec["storageClassName"]
        if was is not None and annotated is None:
            return
    if (annotated or "") != (was or ""):
        where = f"metadata.annotations.{_CLASS}"
        found.append(errors.field_invalid(where, annotated or "", common.IMMUTABLE))


def _with_size(resources: Object | None, size: str | None) -> Object:
    kept = {**(resources or {})}
    if kept.get("requests") is not None and size is not None:
        kept["requests"] = {**kept["requests"], "storage": size}
    return kept


def _plain(spec: Object) -> Object:
    return {key: value for key, value in spec.items() if value not in (None, {}, [])}


def _not_smaller(new: Object, old: Object, found: Found) -> None:
    """Allows reducing the request only while it stays above the capacity, after a failed expansion."""
    size, before = _size(new) or "0", _size(old) or "0"
    there = ((old.get("status") or {}).get("capacity") or {}).get("storage") or "0"
    if quantity.compare(size, before) < 0 and quantity.compare(size, there) <= 0:
        text = "field can not be less than status.capacity"
        found.append(errors.field_forbidden("spec.resources.requests.storage", text))


def _attributes_class(new: Object, old: Object, found: Found) -> None:
    name = (new.get("spec") or {}).get("volumeAttributesClassName")
    if name == (old.get("spec") or {}).get("volumeAttributesClassName") or name:
        return
    if (old.get("status") or {}).get("currentVolumeAttributesClassName") is not None:
        what = "nil" if name is None else "empty string"
        text = f"update to {what} is forbidden when status.currentVolumeAttributesClassName is not nil"
        found.append(errors.field_forbidden("spec.volumeAttributesClassName", text))


_RESIZE_STATUSES: Final = (
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
)


def _resource_key(name: str, path: str, found: Found) -> bool:
    before = len(found)
    common.qualified_name(name, path, found)
    if len(found) == before and resource_names.is_native(name) and name != "storage":
        found.append(errors.field_not_supported(path, name, ("storage",)))
    return len(found) == before


def claim_status_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    status = new.get("status") or {}
    if not (new.get("spec") or {}).get("accessModes"):
        found.append(errors.field_required("Spec.accessModes"))
    for name, text in (status.get("capacity") or {}).items():
        resource_names.basic_amount(text, f"status.capacity[{name}]", found)
    path = "status.allocatedResourceStatuses"
    for name, value in (status.get("allocatedResourceStatuses") or {}).items():
        _resource_key(name, path, found)
        if value not in _RESIZE_STATUSES:
            found.append(errors.field_not_supported(path, name, _RESIZE_STATUSES))
    path = "status.allocatedResources"
    for name, text in (status.get("allocatedResources") or {}).items():
        if _resource_key(name, path, found):
            resource_names.basic_amount(text, f"{path}[{name}]", found)
    return found
