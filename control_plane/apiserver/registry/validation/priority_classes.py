"""Validation of PriorityClasses, including the reserved names and values.

Source: kubernetes/kubernetes pkg/apis/scheduling/validation/validation.go.
"""

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import (
    common,
)
from control_plane.apiserver.registry.validation.common import FieldErrors

HIGHEST_USER_PRIORITY = 1_000_000_000
SYSTEM_PRIORITIES = {"system-cluster-critical": 2_000_000_000, "system-node-critical": 2_000_001_000}


# ---- scheduling, coordination, node


def _system_priority_error(name: str, value: int, is_default: bool) -> str:
    expected_value = SYSTEM_PRIORITIES.get(name)
    if expected_value is None:
        return f"{name} is not a known system priority class"
    if value != expected_value:
        return f"value of {name} PriorityClass must be {expected_value}"
    return f"globalDefault of {name} PriorityClass must be false" if is_default else ""


def validate_priority_class(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    name, value = (obj.get("metadata") or {}).get("name") or "", obj.get("value") or 0
    if name.startswith("system-"):
        problem = _system_priority_error(name, value, bool(obj.get("globalDefault")))
        if problem:
            text = "priority class names with 'system-' prefix are reserved for system use only. error: "
            field_errors.append(errors.field_forbidden("metadata.name", text + problem))
    elif value > HIGHEST_USER_PRIORITY:
        text = f"maximum allowed value of a user defined priority is {HIGHEST_USER_PRIORITY}"
        field_errors.append(errors.field_forbidden("value", text))
    if obj.get("preemptionPolicy") is not None:
        choices = ("PreemptLowerPriority", "Never")
        common.validate_required_enum(obj["preemptionPolicy"], choices, "preemptionPolicy", field_errors)
    return field_errors


def validate_priority_class_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    if (new.get("value") or 0) != (old.get("value") or 0):
        field_errors.append(errors.field_forbidden("value", "may not be changed in an update."))
    if new.get("preemptionPolicy") != old.get("preemptionPolicy"):
        field_errors.append(
            errors.field_invalid("preemptionPolicy", new.get("preemptionPolicy"), common.IMMUTABLE)
        )
    return field_errors
