"""Validation of PodDisruptionBudgets, Leases and RuntimeClasses.

Source: kubernetes/kubernetes pkg/apis/{policy,scheduling,coordination,node}/validation/validation.go.
"""

from __future__ import annotations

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
from control_plane.apiserver.registry.validation.common import Found

role = rbac.role
cluster_role = rbac.cluster_role
role_binding = rbac.role_binding
role_binding_update = rbac.role_binding_update
cluster_role_binding = rbac.cluster_role_binding
cluster_role_binding_update = rbac.cluster_role_binding_update
_LEASE_STRATEGY = "OldestEmulationVersion"


def disruption_budget(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    least, most = spec.get("minAvailable"), spec.get("maxUnavailable")
    if least is not None and most is not None:
        text = "minAvailable and maxUnavailable cannot be both set"
        found.append(internal_types.invalid("spec", "policy.PodDisruptionBudgetSpec", spec, text))
    for name, value in (("minAvailable", least), ("maxUnavailable", most)):
        if value is not None:
            common.count_or_percent(value, f"spec.{name}", found)
            common.at_most_all(value, f"spec.{name}", found)
    common.label_selector(spec.get("selector"), "spec.selector", found)
    choices = ("AlwaysAllow", "IfHealthyBudget")
    policy = spec.get("unhealthyPodEvictionPolicy")
    common.optional_one_of(policy, choices, "spec.unhealthyPodEvictionPolicy", found)
    return found


def disruption_budget_status_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    status = new.get("status") or {}
    conditions.conditions(status.get("conditions"), "status.conditions", found)
    counts = ("disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods")
    common.not_negative_fields(status, counts, "status", found)
    return found


def lease(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    duration = spec.get("leaseDurationSeconds")
    if duration is not None and duration <= 0:
        found.append(errors.field_invalid("spec.leaseDurationSeconds", duration, "must be greater than 0"))
    common.not_negative_fields(spec, ("leaseTransitions",), "spec", found)
    strategy = spec.get("strategy")
    if strategy is not None and "/" in strategy:
        common.qualified_name(strategy, "spec.strategy", found)
    elif strategy is not None and strategy != _LEASE_STRATEGY:
        # The path is doubled upstream as well.
        found.append(errors.field_not_supported("spec.strategy.strategy", strategy, (_LEASE_STRATEGY,)))
    if spec.get("preferredHolder") and not strategy:
        text = "may only be specified if `strategy` is defined"
        found.append(errors.field_forbidden("spec.preferredHolder", text))
    return found


def runtime_class(obj: Object) -> list[FieldError]:
    found: Found = []
    handler = obj.get("handler") or ""
    if handler:
        common.label(handler, "handler", found)
    else:
        found.append(errors.field_required("handler"))
    overhead, placement = obj.get("overhead") or {}, obj.get("scheduling") or {}
    resources.validate_resources({"limits": overhead.get("podFixed")}, (), "overhead", found)
    objectmeta.validate_labels(placement.get("nodeSelector"), "scheduling.nodeSelector", found)
    tolerations = placement.get("tolerations") or []
    scheduling.validate_tolerations(tolerations, "scheduling.tolerations", found)
    seen: set[tuple[str, ...]] = set()
    for index, toleration in enumerate(tolerations):
        key = tuple(toleration.get(name) or "" for name in ("key", "operator", "value", "effect"))
        if key in seen:
            shown = internal_types.to_internal("core.Toleration", toleration)
            found.append(errors.field_duplicate(f"scheduling.tolerations[{index}]", shown))
        seen.add(key)
    return found


def runtime_class_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    common.immutable(new.get("handler"), old.get("handler"), "handler", found)
    return found + runtime_class(new)
