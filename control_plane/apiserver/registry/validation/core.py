"""Validation of Namespaces, ServiceAccounts and ReplicationControllers.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go, events.go.
"""

from __future__ import annotations

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import (
    common,
    endpoint_rules,
    pods,
)
from control_plane.apiserver.registry.validation.common import Found

# ---- namespaces and nodes


def namespace(obj: Object) -> list[FieldError]:
    found: Found = []
    for finalizer in (obj.get("spec") or {}).get("finalizers") or ():
        common.qualified_name(finalizer, "spec.finalizers", found)
        if "/" not in finalizer and finalizer != "kubernetes":
            text = "name is neither a standard finalizer name nor is it fully qualified"
            found.append(errors.field_invalid("spec.finalizers", finalizer, text))
    return found


def namespace_status_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    phase = (new.get("status") or {}).get("phase")
    deleting = bool((new.get("metadata") or {}).get("deletionTimestamp"))
    if not deleting and phase != "Active":
        text = "may only be 'Active' if `deletionTimestamp` is empty"
        found.append(errors.field_invalid("status.Phase", phase, text))
    if deleting and phase != "Terminating":
        text = "may only be 'Terminating' if `deletionTimestamp` is not empty"
        found.append(errors.field_invalid("status.Phase", phase, text))
    return found


# ---- the rest


def service_account(obj: Object) -> list[FieldError]:
    return []


endpoints = endpoint_rules.endpoints
endpoints_update = endpoint_rules.endpoints_update


def replication_controller(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    common.not_negative_fields(spec, ("minReadySeconds",), "spec", found)
    selector = spec.get("selector") or {}
    if not selector:
        found.append(errors.field_required("spec.selector"))
    common.not_negative_fields(spec, ("replicas",), "spec", found)
    template = spec.get("template")
    if template is None:
        found.append(errors.field_required("spec.template"))
        return found
    labels = (template.get("metadata") or {}).get("labels")
    if any((labels or {}).get(key) != value for key, value in selector.items()):
        text = "`selector` does not match template `labels`"
        found.append(errors.field_invalid("spec.template.metadata.labels", labels, text))
    pods.validate_template(template, "spec.template", found)
    policy = (template.get("spec") or {}).get("restartPolicy") or ""
    if policy != "Always":
        found.append(errors.field_not_supported("spec.template.spec.restartPolicy", policy, ("Always",)))
    if (template.get("spec") or {}).get("activeDeadlineSeconds") is not None:
        text = "activeDeadlineSeconds in ReplicationController is not Supported"
        found.append(errors.field_forbidden("spec.template.spec.activeDeadlineSeconds", text))
    return found
