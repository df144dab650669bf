"""Validation of PodGroups and Workloads.

Source: k8s.io/api/scheduling/v1beta1/types.go (the fields' declarative rules),
kubernetes/pkg/apis/scheduling/validation.
"""

from collections.abc import Sequence
from typing import Final

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, conditions
from control_plane.apiserver.registry.validation.common import FieldErrors

_MAX_TEMPLATES: Final = 8
_HIGHEST_PRIORITY: Final = 1_000_000_000


def validate_pod_group(obj: Object) -> FieldErrors:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    _validate_scheduling_fields(spec, "spec", field_errors)
    reference = spec.get("workloadRef")
    if reference is not None:
        for name in ("workloadName", "templateName"):
            if not reference.get(name):
                field_errors.append(errors.field_required(f"spec.workloadRef.{name}"))
        if reference.get("workloadName"):
            common.validate_dns_subdomain(
                reference["workloadName"], "spec.workloadRef.workloadName", field_errors
            )
        if reference.get("templateName"):
            common.validate_dns_label(
                reference["templateName"], "spec.workloadRef.templateName", field_errors
            )
    return field_errors


def validate_pod_group_update(new: Object, old: Object) -> FieldErrors:
    field_errors = validate_pod_group(new)
    _validate_immutable_fields(new.get("spec") or {}, old.get("spec") or {}, "spec", field_errors)
    return field_errors


def validate_pod_group_status_update(new: Object, old: Object) -> FieldErrors:
    field_errors: FieldErrors = []
    conditions.validate_conditions(
        (new.get("status") or {}).get("conditions"), "status.conditions", field_errors
    )
    return field_errors


def validate_workload(obj: Object) -> FieldErrors:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    controller = spec.get("controllerRef")
    if controller is not None:
        common.validate_path_segments(controller, ("kind", "name"), "spec.controllerRef", field_errors)
        if controller.get("apiGroup"):
            common.validate_dns_subdomain(controller["apiGroup"], "spec.controllerRef.apiGroup", field_errors)
    templates = spec.get("podGroupTemplates") or []
    field_path = "spec.podGroupTemplates"
    if not templates:
        field_errors.append(errors.field_required(field_path))
    if len(templates) > _MAX_TEMPLATES:
        field_errors.append(errors.field_too_many(field_path, len(templates), _MAX_TEMPLATES))
    names = []
    for index, template in enumerate(templates):
        name = template.get("name") or ""
        if not name:
            field_errors.append(errors.field_required(f"{field_path}[{index}].name"))
        else:
            common.validate_dns_label(name, f"{field_path}[{index}].name", field_errors)
        if name in names:
            field_errors.append(errors.field_duplicate(f"{field_path}[{index}]", name))
        names.append(name)
        _validate_scheduling_fields(template, f"{field_path}[{index}]", field_errors)
    return field_errors


def validate_workload_update(new: Object, old: Object) -> FieldErrors:
    field_errors = validate_workload(new)
    new_spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    common.validate_immutable_field(new_spec, old_spec, "controllerRef", "spec", field_errors)
    templates = {item.get("name"): item for item in old_spec.get("podGroupTemplates") or ()}
    new_templates = new_spec.get("podGroupTemplates") or []
    if {item.get("name") for item in new_templates} != set(templates):
        field_errors.append(
            errors.field_forbidden("spec.podGroupTemplates", "items may not be added or removed")
        )
        return field_errors
    for index, item in enumerate(new_templates):
        _validate_immutable_fields(
            item, templates[item.get("name")], f"spec.podGroupTemplates[{index}]", field_errors
        )
    return field_errors


def _validate_exactly_one_of(
    parent: Object, names: Sequence[str], path: str, field_errors: FieldErrors
) -> None:
    set_fields = [name for name in names if parent.get(name) is not None]
    if len(set_fields) != 1:
        choices = ", ".join(f"`{name}`" for name in names)
        bad_value = "{" + ", ".join(set_fields) + "}" if set_fields else ""
        field_errors.append(errors.field_invalid(path, bad_value, f"must specify exactly one of: {choices}"))


def _validate_scheduling_fields(spec: Object, path: str, field_errors: FieldErrors) -> None:
    """Validates the fields that PodGroups and their templates share."""
    policy = spec.get("schedulingPolicy") or {}
    _validate_exactly_one_of(policy, ("basic", "gang"), f"{path}.schedulingPolicy", field_errors)
    gang = policy.get("gang")
    if gang is not None and int(gang.get("minCount") or 0) < 1:
        field_path = f"{path}.schedulingPolicy.gang.minCount"
        field_errors.append(
            errors.field_invalid(field_path, gang.get("minCount") or 0, "must be greater than or equal to 1")
        )
    if spec.get("disruptionMode") is not None:
        _validate_exactly_one_of(
            spec["disruptionMode"], ("single", "all"), f"{path}.disruptionMode", field_errors
        )
    if spec.get("priorityClassName"):
        common.validate_dns_subdomain(spec["priorityClassName"], f"{path}.priorityClassName", field_errors)
    priority = spec.get("priority")
    if priority is not None and priority > _HIGHEST_PRIORITY:
        text = f"must be less than or equal to {_HIGHEST_PRIORITY}"
        field_errors.append(errors.field_invalid(f"{path}.priority", priority, text))


def _validate_immutable_fields(new: Object, old: Object, path: str, field_errors: FieldErrors) -> None:
    """Rejects changes to anything but a gang's ``minCount``."""
    for name in {*new, *old} - {"schedulingPolicy"}:
        common.validate_immutable_field(new, old, name, path, field_errors)
    new_policy, old_policy = (spec.get("schedulingPolicy") or {} for spec in (new, old))
    if (new_policy.get("gang") is None) != (old_policy.get("gang") is None):
        field_errors.append(errors.field_invalid(f"{path}.schedulingPolicy", new_policy, common.IMMUTABLE))
