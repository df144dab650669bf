"""Validation of updates to pod annotations that have a special meaning.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePodSpecificAnnotationUpdates).
"""

from __future__ import annotations

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, pods, security
from control_plane.apiserver.registry.validation.common import Found


def _at_any_time(obj: Object) -> list[FieldError]:
    found: Found = []
    annotations = (obj.get("metadata") or {}).get("annotations")
    if annotations:
        pods.specific_annotations(annotations, obj.get("spec") or {}, "metadata.annotations", found)
    return found


def validate_update(new: Object, old: Object) -> list[FieldError]:
    """Validates changed annotations. The mirror pod and AppArmor annotations are immutable."""
    after = (new.get("metadata") or {}).get("annotations") or {}
    before = (old.get("metadata") or {}).get("annotations") or {}
    if after == before:
        return []
    found: Found = []
    for key in sorted({*after, *before}):
        if after.get(key) == before.get(key):
            continue
        path = f"metadata.annotations[{key}]"
        verb = "remove or update" if key in before else "add"
        if key.startswith(security.APPARMOR_CONTAINER):
            found.append(errors.field_forbidden(path, f"may not {verb} AppArmor annotations"))
        elif key == pods.MIRROR:
            found.append(errors.field_forbidden(path, f"may not {verb} mirror pod annotation"))
    return found + common.only_new(_at_any_time, new, old)
