"""Validation of Namespaces, ServiceAccounts and ReplicationControllers.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go, events.go.
"""

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import (
    common,
    endpoint_rules,
    pods,
)
from control_plane.apiserver.registry.validation.common import FieldErrors

# ---- namespaces and nodes


def validate_namespace(obj: Object, *, indexed: bool = False) -> list[FieldError]:
    """Validates ``spec.finalizers``. Only the errors of the finalize subresource are ``indexed``."""
    field_errors: FieldErrors = []
    for index, finalizer in enumerate((obj.get("spec") or {}).get("finalizers") or ()):
        path = f"spec.finalizers[{index}]" if indexed else "spec.finalizers"
        common.validate_qualified_name(finalizer, path, field_errors)
        if "/" not in finalizer and finalizer != "kubernetes":
            text = "name is neither a standard finalizer name nor is it fully qualified"
            field_errors.append(errors.field_invalid(path, finalizer, text))
    return field_errors


def validate_namespace_status_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    phase = (new.get("status") or {}).get("phase")
    is_deleting = bool((new.get("metadata") or {}).get("deletionTimestamp"))
    if not is_deleting and phase != "Active":
        text = "may only be 'Active' if `deletionTimestamp` is empty"
        field_errors.append(errors.field_invalid("status.Phase", phase, text))
    if is_deleting and phase != "Terminating":
        text = "may only be 'Terminating' if `deletionTimestamp` is not empty"
        field_errors.append(errors.field_invalid("status.Phase", phase, text))
    return field_errors


# ---- the rest


validate_endpoints = endpoint_rules.validate_endpoints


def validate_replication_controller(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    common.validate_non_negative_fields(spec, ("minReadySeconds",), "spec", field_errors)
    selector = spec.get("selector") or {}
    if not selector:
        field_errors.append(errors.field_required("spec.selector"))
    common.validate_non_negative_fields(spec, ("replicas",), "spec", field_errors)
    template = spec.get("template")
    if template is None:
        field_errors.append(errors.field_required("spec.template"))
        return field_errors
    labels = (template.get("metadata") or {}).get("labels")
    if any((labels or {}).get(key) != value for key, value in selector.items()):
        text = "`selector` does not match template `labels`"
        field_errors.append(errors.field_invalid("spec.template.metadata.labels", labels, text))
    pods.validate_pod_template_spec(template, "spec.template", field_errors)
    policy = (template.get("spec") or {}).get("restartPolicy") or ""
    if policy != "Always":
        field_errors.append(
            errors.field_not_supported("spec.template.spec.restartPolicy", policy, ("Always",))
        )
    if (template.get("spec") or {}).get("activeDeadlineSeconds") is not None:
        text = "activeDeadlineSeconds in ReplicationController is not Supported"
        field_errors.append(errors.field_forbidden("spec.template.spec.activeDeadlineSeconds", text))
    return field_errors
