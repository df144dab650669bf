"""Validation of horizontal pod autoscalers, in version 2.

Source: kubernetes/kubernetes pkg/apis/autoscaling/validation/validation.go,
pkg/registry/autoscaling/horizontalpodautoscaler/strategy.go.
"""

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, hpa_metrics
from control_plane.apiserver.registry.validation.common import FieldErrors

_MAX_WINDOW_SECONDS = 3600
_MAX_PERIOD_SECONDS = 1800
_SELECT_POLICIES = ("Disabled", "Max", "Min")
_POLICY_TYPES = ("Percent", "Pods")


def validate_hpa(obj: Object) -> list[FieldError]:
    return _validate_hpa_spec(obj.get("spec") or {}, None)


def validate_hpa_update(new: Object, old: Object) -> list[FieldError]:
    old_spec = old.get("spec") or {}
    return common.newly_introduced_errors(
        lambda obj: _validate_hpa_spec(obj.get("spec") or {}, old_spec), new, old
    )


def validate_hpa_status_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    status = new.get("status") or {}
    for index, condition in enumerate(status.get("conditions") or ()):
        common.validate_non_negative_fields(
            condition, ("observedGeneration",), f"status.conditions[{index}]", field_errors
        )
    common.validate_non_negative_fields(
        status, ("currentReplicas", "desiredReplicas"), "status", field_errors
    )
    return field_errors


def _validate_hpa_spec(spec: Object, old: Object | None) -> FieldErrors:
    field_errors: FieldErrors = []
    min_replicas, max_replicas = spec.get("minReplicas"), spec.get("maxReplicas") or 0
    if min_replicas is not None and max_replicas < min_replicas:
        text = "must be greater than or equal to `minReplicas`"
        field_errors.append(errors.field_invalid("spec.maxReplicas", max_replicas, text))
    target = spec.get("scaleTargetRef") or {}
    _validate_scale_target_ref(
        target, old.get("scaleTargetRef") or {} if old is not None else None, field_errors
    )
    metric_specs = spec.get("metrics") or ()
    for index, metric in enumerate(metric_specs):
        hpa_metrics.validate_metric(metric, f"spec.metrics[{index}]", field_errors)
    scales_to_zero = spec.get("minReplicas") == 0
    if scales_to_zero and not any(metric.get("type") in ("Object", "External") for metric in metric_specs):
        text = "must specify at least one Object or External metric to support scaling to zero replicas"
        field_errors.append(errors.field_forbidden("spec.metrics", text))
    behavior = spec.get("behavior") or {}
    for field in ("scaleUp", "scaleDown"):
        if behavior.get(field) is not None:
            _validate_scaling_rules(behavior[field], f"spec.behavior.{field}", field_errors)
    _validate_replica_bounds(spec, field_errors)
    return field_errors


def _validate_replica_bounds(spec: Object, field_errors: FieldErrors) -> None:
    """Validates the replica bounds last, because upstream checks them declaratively."""
    common.validate_non_negative_fields(spec, ("minReplicas",), "spec", field_errors)
    max_replicas = spec.get("maxReplicas") or 0
    if max_replicas == 0:
        field_errors.append(errors.field_required("spec.maxReplicas"))
    elif max_replicas < 0:
        text = "must be greater than or equal to 1"
        field_errors.append(errors.field_invalid("spec.maxReplicas", max_replicas, text))


def _validate_scale_target_ref(target: Object, old: Object | None, field_errors: FieldErrors) -> None:
    """Validates ``scaleTargetRef``. A new one needs an API group, except for ReplicationControllers."""
    path = "spec.scaleTargetRef"
    common.validate_path_segments(target, ("kind", "name"), path, field_errors)
    is_unchanged = old is not None and all(
        target.get(name) == old.get(name) for name in ("apiVersion", "kind")
    )
    if not is_unchanged:
        hpa_metrics.validate_api_version(
            target, path, field_errors, needs_group=target.get("kind") != "ReplicationController"
        )


def _validate_scaling_rules(rules: Object, path: str, field_errors: FieldErrors) -> None:
    window = rules.get("stabilizationWindowSeconds")
    if window is not None and not 0 <= window <= _MAX_WINDOW_SECONDS:
        bound_text = (
            "greater than or equal to zero" if window < 0 else f"less than or equal to {_MAX_WINDOW_SECONDS}"
        )
        field_errors.append(
            errors.field_invalid(f"{path}.stabilizationWindowSeconds", window, f"must be {bound_text}")
        )
    common.validate_optional_enum(
        rules.get("selectPolicy"), _SELECT_POLICIES, f"{path}.selectPolicy", field_errors
    )
    if not rules.get("policies"):
        field_errors.append(errors.field_required(f"{path}.policies", "must specify at least one Policy"))
    for index, policy in enumerate(rules.get("policies") or ()):
        _validate_scaling_policy(policy, f"{path}.policies[{index}]", field_errors)
    if rules.get("tolerance") is not None:
        common.validate_non_negative_quantity(rules["tolerance"], f"{path}.tolerance", field_errors)


def _validate_scaling_policy(policy: Object, path: str, field_errors: FieldErrors) -> None:
    common.validate_optional_enum(policy.get("type") or "", _POLICY_TYPES, f"{path}.type", field_errors)
    for field in ("value", "periodSeconds"):
        value = policy.get(field) or 0
        if value <= 0:
            field_errors.append(errors.field_invalid(f"{path}.{field}", value, "must be greater than zero"))
    period = policy.get("periodSeconds") or 0
    if period > _MAX_PERIOD_SECONDS:
        text = f"must be less than or equal to {_MAX_PERIOD_SECONDS}"
        field_errors.append(errors.field_invalid(f"{path}.periodSeconds", period, text))
