"""Validation of PodDisruptionBudgets, Leases and RuntimeClasses.

Source: kubernetes/kubernetes pkg/apis/{policy,scheduling,coordination,node}/validation/validation.go.
"""

from control_plane.api import errors, internal_types
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import (
    common,
    conditions,
    objectmeta,
    rbac,
    resources,
    scheduling,
)
from control_plane.apiserver.registry.validation.common import FieldErrors

validate_role = rbac.validate_role
validate_cluster_role = rbac.validate_cluster_role
validate_role_binding = rbac.validate_role_binding
validate_role_binding_update = rbac.validate_role_binding_update
validate_cluster_role_binding = rbac.validate_cluster_role_binding
validate_cluster_role_binding_update = rbac.validate_cluster_role_binding_update
_LEASE_STRATEGY = "OldestEmulationVersion"


def validate_pdb(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    min_available, max_unavailable = spec.get("minAvailable"), spec.get("maxUnavailable")
    if min_available is not None and max_unavailable is not None:
        text = "minAvailable and maxUnavailable cannot be both set"
        field_errors.append(
            internal_types.field_invalid("spec", "policy.PodDisruptionBudgetSpec", spec, text)
        )
    for name, value in (("minAvailable", min_available), ("maxUnavailable", max_unavailable)):
        if value is not None:
            common.validate_int_or_percent(value, f"spec.{name}", field_errors)
            common.validate_at_most_100_percent(value, f"spec.{name}", field_errors)
    common.validate_label_selector(spec.get("selector"), "spec.selector", field_errors)
    choices = ("AlwaysAllow", "IfHealthyBudget")
    policy = spec.get("unhealthyPodEvictionPolicy")
    common.validate_optional_enum(policy, choices, "spec.unhealthyPodEvictionPolicy", field_errors)
    return field_errors


def validate_pdb_status_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    status = new.get("status") or {}
    conditions.validate_conditions(status.get("conditions"), "status.conditions", field_errors)
    counts = ("disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods")
    common.validate_non_negative_fields(status, counts, "status", field_errors)
    return field_errors


def validate_lease(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    duration = spec.get("leaseDurationSeconds")
    if duration is not None and duration <= 0:
        field_errors.append(
            errors.field_invalid("spec.leaseDurationSeconds", duration, "must be greater than 0")
        )
    common.validate_non_negative_fields(spec, ("leaseTransitions",), "spec", field_errors)
    strategy = spec.get("strategy")
    if strategy is not None and "/" in strategy:
        common.validate_qualified_name(strategy, "spec.strategy", field_errors)
    elif strategy is not None and strategy != _LEASE_STRATEGY:
        # The path is doubled upstream as well.
        field_errors.append(
            errors.field_not_supported("spec.strategy.strategy", strategy, (_LEASE_STRATEGY,))
        )
    if spec.get("preferredHolder") and not strategy:
        text = "may only be specified if `strategy` is defined"
        field_errors.append(errors.field_forbidden("spec.preferredHolder", text))
    return field_errors


def validate_runtime_class(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    handler = obj.get("handler") or ""
    if handler:
        common.validate_dns_label(handler, "handler", field_errors)
    else:
        field_errors.append(errors.field_required("handler"))
    overhead, placement = obj.get("overhead") or {}, obj.get("scheduling") or {}
    resources.validate_resources({"limits": overhead.get("podFixed")}, (), "overhead", field_errors)
    objectmeta.validate_labels(placement.get("nodeSelector"), "scheduling.nodeSelector", field_errors)
    tolerations = placement.get("tolerations") or []
    scheduling.validate_tolerations(tolerations, "scheduling.tolerations", field_errors)
    seen: set[tuple[str, ...]] = set()
    for index, toleration in enumerate(tolerations):
        key = tuple(toleration.get(name) or "" for name in ("key", "operator", "value", "effect"))
        if key in seen:
            internal_value = internal_types.to_internal_type("core.Toleration", toleration)
            field_errors.append(errors.field_duplicate(f"scheduling.tolerations[{index}]", internal_value))
        seen.add(key)
    return field_errors


def validate_runtime_class_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    common.validate_immutable(new.get("handler"), old.get("handler"), "handler", field_errors)
    return field_errors + validate_runtime_class(new)
