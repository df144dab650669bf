"""Validation of updates to pod annotations that have a special meaning.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePodSpecificAnnotationUpdates).
"""

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, pods, security
from control_plane.apiserver.registry.validation.common import FieldErrors


def _validate_annotations(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    annotations = (obj.get("metadata") or {}).get("annotations")
    if annotations:
        pods.validate_pod_specific_annotations(
            annotations, obj.get("spec") or {}, "metadata.annotations", field_errors
        )
    return field_errors


def validate_update(new: Object, old: Object) -> list[FieldError]:
    """Validates changed annotations. The mirror pod and AppArmor annotations are immutable."""
    new_annotations = (new.get("metadata") or {}).get("annotations") or {}
    old_annotations = (old.get("metadata") or {}).get("annotations") or {}
    if new_annotations == old_annotations:
        return []
    field_errors: FieldErrors = []
    for key in sorted({*new_annotations, *old_annotations}):
        if new_annotations.get(key) == old_annotations.get(key):
            continue
        path = f"metadata.annotations[{key}]"
        verb = "remove or update" if key in old_annotations else "add"
        if key.startswith(security.APPARMOR_CONTAINER):
            field_errors.append(errors.field_forbidden(path, f"may not {verb} AppArmor annotations"))
        elif key == pods.MIRROR:
            field_errors.append(errors.field_forbidden(path, f"may not {verb} mirror pod annotation"))
    return field_errors + common.newly_introduced_errors(_validate_annotations, new, old)
