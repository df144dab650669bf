"""Validation of horizontal pod autoscalers, in version 2.

Source: kubernetes/kubernetes pkg/apis/autoscaling/validation/validation.go,
pkg/registry/autoscaling/horizontalpodautoscaler/strategy.go.
"""

from __future__ import annotations

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, hpa_metrics
from control_plane.apiserver.registry.validation.common import Found

_MAX_WINDOW_SECONDS = 3600
_MAX_PERIOD_SECONDS = 1800
_SELECT_POLICIES = ("Disabled", "Max", "Min")
_POLICY_TYPES = ("Percent", "Pods")


def autoscaler(obj: Object) -> list[FieldError]:
    return _spec(obj.get("spec") or {}, None)


def autoscaler_update(new: Object, old: Object) -> list[FieldError]:
    before = old.get("spec") or {}
    return common.only_new(lambda obj: _spec(obj.get("spec") or {}, before), new, old)


def autoscaler_status_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    status = new.get("status") or {}
    for index, condition in enumerate(status.get("conditions") or ()):
        common.not_negative_fields(condition, ("observedGeneration",), f"status.conditions[{index}]", found)
    common.not_negative_fields(status, ("currentReplicas", "desiredReplicas"), "status", found)
    return found


def _spec(spec: Object, old: Object | None) -> Found:
    found: Found = []
    least, most = spec.get("minReplicas"), spec.get("maxReplicas") or 0
    if least is not None and most < least:
        text = "must be greater than or equal to `minReplicas`"
        found.append(errors.field_invalid("spec.maxReplicas", most, text))
    target = spec.get("scaleTargetRef") or {}
    _target(target, old.get("scaleTargetRef") or {} if old is not None else None, found)
    listed = spec.get("metrics") or ()
    for index, metric in enumerate(listed):
        hpa_metrics.metric(metric, f"spec.metrics[{index}]", found)
    to_zero = spec.get("minReplicas") == 0
    if to_zero and not any(metric.get("type") in ("Object", "External") for metric in listed):
        text = "must specify at least one Object or External metric to support scaling to zero replicas"
        found.append(errors.field_forbidden("spec.metrics", text))
    behavior = spec.get("behavior") or {}
    for field in ("scaleUp", "scaleDown"):
        if behavior.get(field) is not None:
            _scaling_rules(behavior[field], f"spec.behavior.{field}", found)
    _bounds(spec, found)
    return found


def _bounds(spec: Object, found: Found) -> None:
    """Validates the replica bounds last, because upstream checks them declaratively."""
    common.not_negative_fields(spec, ("minReplicas",), "spec", found)
    most = spec.get("maxReplicas") or 0
    if most == 0:
        found.append(errors.field_required("spec.maxReplicas"))
    elif most < 0:
        text = "must be greater than or equal to 1"
        found.append(errors.field_invalid("spec.maxReplicas", most, text))


def _target(target: Object, old: Object | None, found: Found) -> None:
    """Validates ``scaleTargetRef``. A new one needs an API group, except for ReplicationControllers."""
    path = "spec.scaleTargetRef"
    common.path_segments(target, ("kind", "name"), path, found)
    kept = old is not None and all(target.get(name) == old.get(name) for name in ("apiVersion", "kind"))
    if not kept:
        hpa_metrics.api_version(
            target, path, found, needs_group=target.get("kind") != "ReplicationController"
        )


def _scaling_rules(rules: Object, path: str, found: Found) -> None:
    window = rules.get("stabilizationWindowSeconds")
    if window is not None and not 0 <= window <= _MAX_WINDOW_SECONDS:
        bound = (
            "greater than or equal to zero" if window < 0 else f"less than or equal to {_MAX_WINDOW_SECONDS}"
        )
        found.append(errors.field_invalid(f"{path}.stabilizationWindowSeconds", window, f"must be {bound}"))
    common.optional_one_of(rules.get("selectPolicy"), _SELECT_POLICIES, f"{path}.selectPolicy", found)
    if not rules.get("policies"):
        found.append(errors.field_required(f"{path}.policies", "must specify at least one Policy"))
    for index, policy in enumerate(rules.get("policies") or ()):
        _scaling_policy(policy, f"{path}.policies[{index}]", found)
    if rules.get("tolerance") is not None:
        common.quantity_problem(rules["tolerance"], f"{path}.tolerance", found)


def _scaling_policy(policy: Object, path: str, found: Found) -> None:
    common.optional_one_of(policy.get("type") or "", _POLICY_TYPES, f"{path}.type", found)
    for field in ("value", "periodSeconds"):
        number = policy.get(field) or 0
        if number <= 0:
            found.append(errors.field_invalid(f"{path}.{field}", number, "must be greater than zero"))
    period = policy.get("periodSeconds") or 0
    if period > _MAX_PERIOD_SECONDS:
        text = f"must be less than or equal to {_MAX_PERIOD_SECONDS}"
        found.append(errors.field_invalid(f"{path}.periodSeconds", period, text))
