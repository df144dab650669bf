"""Validation of StorageVersionMigrations.

Source: kubernetes/kubernetes pkg/apis/storagemigration/validation/validation.go.
"""

import re
from typing import Final

from control_plane.api import errors, meta, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, conditions
from control_plane.apiserver.registry.validation.common import FieldErrors

_RESOURCE_VERSION: Final = re.compile(r"[1-9][0-9]*")


def validate_migration(obj: Object) -> FieldErrors:
    target = (obj.get("spec") or {}).get("resource") or {}
    field_errors: FieldErrors = (
        [] if target.get("resource") else [errors.field_required("spec.resource.resource")]
    )
    for field, check in (
        ("resource", validation_names.is_dns1035_label),
        ("group", validation_names.is_dns1123_subdomain),
    ):
        if target.get(field) and (problems := check(target[field])):
            field_errors.append(
                errors.field_invalid(f"spec.resource.{field}", target[field], ",".join(problems))
            )
    return field_errors


def validate_migration_update(new: Object, old: Object) -> FieldErrors:
    field_errors = validate_migration(new)
    common.validate_immutable(new.get("spec"), old.get("spec"), "spec", field_errors)
    return field_errors


def validate_status_update(new: Object, old: Object) -> FieldErrors:
    """Checks that the resource version and the outcome never change once they are set."""
    field_errors: FieldErrors = []
    status = new.get("status") or {}
    version = status.get("resourceVersion") or ""
    if version and not _RESOURCE_VERSION.fullmatch(version):
        detail = f"resource version is not well formed: {version}"
        field_errors.append(errors.field_invalid("status.resourceVersion", version, detail))
    conditions.validate_conditions(status.get("conditions"), "status.conditions", field_errors)
    if ((old.get("status") or {}).get("resourceVersion") or version) != version:
        field_errors.append(errors.field_invalid("status.resourceVersion", version, "field is immutable"))
    problems = []
    if meta.is_condition_true(new, "Succeeded") and meta.is_condition_true(new, "Failed"):
        problems.append("Both success and failed conditions cannot be true at the same time")
    for condition, name in (("Succeeded", "Success"), ("Failed", "Failed")):
        if meta.is_condition_true(old, condition) and not meta.is_condition_true(new, condition):
            problems.append(f"{name} condition cannot be set to false once it is true")
    return field_errors + [
        errors.field_invalid("status.conditions", status.get("conditions"), problem) for problem in problems
    ]
