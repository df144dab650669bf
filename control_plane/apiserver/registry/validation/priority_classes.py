"""Validation of PriorityClasses, including the reserved names and values.

Source: kubernetes/kubernetes pkg/apis/scheduling/validation/validation.go.
"""

from __future__ import annotations

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import (
    common,
)
from control_plane.apiserver.registry.validation.common import Found

HIGHEST_USER_PRIORITY = 1_000_000_000
SYSTEM_PRIORITIES = {"system-cluster-critical": 2_000_000_000, "system-node-critical": 2_000_001_000}


# ---- scheduling, coordination, node


def _system_priority_problem(name: str, value: int, is_default: bool) -> str:
    known = SYSTEM_PRIORITIES.get(name)
    if known is None:
        return f"{name} is not a known system priority class"
    if value != known:
        return f"value of {name} PriorityClass must be {known}"
    return f"globalDefault of {name} PriorityClass must be false" if is_default else ""


def priority_class(obj: Object) -> list[FieldError]:
    found: Found = []
    name, value = (obj.get("metadata") or {}).get("name") or "", obj.get("value") or 0
    if name.startswith("system-"):
        problem = _system_priority_problem(name, value, bool(obj.get("globalDefault")))
        if problem:
            text = "priority class names with 'system-' prefix are reserved for system use only. error: "
            found.append(errors.field_forbidden("metadata.name", text + problem))
    elif value > HIGHEST_USER_PRIORITY:
        text = f"maximum allowed value of a user defined priority is {HIGHEST_USER_PRIORITY}"
        found.append(errors.field_forbidden("value", text))
    if obj.get("preemptionPolicy") is not None:
        choices = ("PreemptLowerPriority", "Never")
        common.one_of(obj["preemptionPolicy"], choices, "preemptionPolicy", found)
    return found


def priority_class_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    if (new.get("value") or 0) != (old.get("value") or 0):
        found.append(errors.field_forbidden("value", "may not be changed in an update."))
    if new.get("preemptionPolicy") != old.get("preemptionPolicy"):
        found.append(errors.field_invalid("preemptionPolicy", new.get("preemptionPolicy"), common.IMMUTABLE))
    return found
