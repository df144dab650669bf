"""Validation of the apps group.

Source: kubernetes/kubernetes pkg/apis/apps/validation/validation.go.
"""

from control_plane.api import errors, internal_types, selectors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, pods, stateful_sets
from control_plane.apiserver.registry.validation.common import FieldErrors


def _validate_selector_and_template(spec: Object, field_errors: FieldErrors) -> None:
    """Requires a non-empty selector that matches the template. An invalid one skips the template."""
    selector = spec.get("selector")
    selector_errors: FieldErrors = []
    if selector is not None:
        common.validate_label_selector(selector, "spec.selector", selector_errors)
        field_errors += selector_errors
        if not selector.get("matchLabels") and not selector.get("matchExpressions"):
            field_errors.append(
                errors.field_invalid("spec.selector", {}, "empty selector is invalid for deployment")
            )
    else:
        field_errors.append(errors.field_required("spec.selector"))
    if selector_errors:
        text = "invalid label selector"
        field_errors.append(internal_types.field_invalid("spec.selector", common.SELECTOR, selector, text))
        return
    # A missing selector matches nothing, so upstream reports the labels too.
    _validate_selector_matches_template(spec, field_errors)
    _validate_pod_template(spec, "ReplicaSet", field_errors)


def _validate_selector_matches_template(spec: Object, field_errors: FieldErrors) -> None:
    labels = ((spec.get("template") or {}).get("metadata") or {}).get("labels")
    if not selectors.from_label_selector(spec.get("selector")).matches(labels):
        text = "`selector` does not match template `labels`"
        field_errors.append(
            errors.field_invalid(
                "spec.template.metadata.labels", labels and dict(sorted(labels.items())), text
            )
        )


def _validate_pod_template(spec: Object, kind: str, field_errors: FieldErrors) -> None:
    """Validates a long-running workload's pod template. ``kind`` appears in error messages."""
    template = spec.get("template") or {}
    pods.validate_pod_template_spec(template, "spec.template", field_errors)
    pod = template.get("spec") or {}
    if pod.get("restartPolicy") != "Always":
        path = "spec.template.spec.restartPolicy"
        field_errors.append(errors.field_not_supported(path, pod.get("restartPolicy") or "", ("Always",)))
    if pod.get("activeDeadlineSeconds") is not None:
        path = "spec.template.spec.activeDeadlineSeconds"
        text = f"activeDeadlineSeconds in {kind} is not Supported"
        field_errors.append(errors.field_forbidden(path, text))


def validate_deployment(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    common.validate_non_negative_fields(spec, ("replicas",), "spec", field_errors)
    _validate_selector_and_template(spec, field_errors)
    strategy = spec.get("strategy") or {}
    strategy_type, rolling_update = strategy.get("type") or "", strategy.get("rollingUpdate")
    if strategy_type == "Recreate":
        if rolling_update is not None:
            text = "may not be specified when strategy `type` is 'Recreate'"
            field_errors.append(errors.field_forbidden("spec.strategy.rollingUpdate", text))
    elif strategy_type == "RollingUpdate":
        if rolling_update is None:
            text = "this should be defaulted and never be nil"
            field_errors.append(errors.field_required("spec.strategy.rollingUpdate", text))
        else:
            max_unavailable, path = rolling_update.get("maxUnavailable"), "spec.strategy.rollingUpdate"
            common.validate_int_or_percent(max_unavailable, f"{path}.maxUnavailable", field_errors)
            common.validate_int_or_percent(rolling_update.get("maxSurge"), f"{path}.maxSurge", field_errors)
            if common.is_zero(max_unavailable) and common.is_zero(rolling_update.get("maxSurge")):
                text = "may not be 0 when `maxSurge` is 0"
                field_errors.append(
                    errors.field_invalid(f"{path}.maxUnavailable", max_unavailable or 0, text)
                )
            common.validate_at_most_100_percent(max_unavailable, f"{path}.maxUnavailable", field_errors)
    else:
        choices = ("Recreate", "RollingUpdate")
        internal_strategy = internal_types.to_internal_type("apps.DeploymentStrategy", strategy)
        field_errors.append(errors.field_not_supported("spec.strategy", internal_strategy, choices))
    common.validate_non_negative_fields(
        spec, ("minReadySeconds", "revisionHistoryLimit"), "spec", field_errors
    )
    deadline = spec.get("progressDeadlineSeconds")
    if deadline is not None:
        path = "spec.progressDeadlineSeconds"
        common.validate_non_negative(deadline, path, field_errors)
        if deadline <= (spec.get("minReadySeconds") or 0):
            field_errors.append(errors.field_invalid(path, deadline, "must be greater than minReadySeconds"))
    return field_errors


def _validate_selector_unchanged(new: Object, old: Object, field_errors: FieldErrors) -> None:
    new_selector, old_selector = ((obj.get("spec") or {}).get("selector") for obj in (new, old))
    common.validate_immutable(new_selector, old_selector, "spec.selector", field_errors, common.SELECTOR)


def validate_deployment_update(new: Object, old: Object) -> list[FieldError]:
    if new.get("spec") == old.get("spec"):
        return []
    field_errors = common.newly_introduced_errors(validate_deployment, new, old)
    _validate_selector_unchanged(new, old, field_errors)
    return field_errors


def validate_replica_set(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    common.validate_non_negative_fields(spec, ("replicas", "minReadySeconds"), "spec", field_errors)
    _validate_selector_and_template(spec, field_errors)
    return field_errors


def validate_replica_set_update(new: Object, old: Object) -> list[FieldError]:
    if new.get("spec") == old.get("spec"):
        return []
    field_errors = common.newly_introduced_errors(validate_replica_set, new, old)
    _validate_selector_unchanged(new, old, field_errors)
    return field_errors


def validate_daemon_set(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    selector, selector_errors = spec.get("selector"), list[FieldError]()
    common.validate_label_selector(selector, "spec.selector", selector_errors)
    field_errors += selector_errors
    if not selector_errors:
        _validate_selector_matches_template(spec, field_errors)
    if selector is not None and not selector.get("matchLabels") and not selector.get("matchExpressions"):
        field_errors.append(
            errors.field_invalid("spec.selector", {}, "empty selector is invalid for daemonset")
        )
    _validate_pod_template(spec, "DaemonSet", field_errors)
    common.validate_non_negative_fields(spec, ("minReadySeconds",), "spec", field_errors)
    strategy, path = spec.get("updateStrategy") or {}, "spec.updateStrategy"
    strategy_type, rolling_update = strategy.get("type") or "", strategy.get("rollingUpdate")
    if strategy_type == "RollingUpdate":
        if rolling_update is None:
            field_errors.append(errors.field_required(f"{path}.rollingUpdate"))
        else:
            _validate_daemon_set_rolling_update(rolling_update, f"{path}.rollingUpdate", field_errors)
    elif strategy_type != "OnDelete":
        choices = ("RollingUpdate", "OnDelete")
        internal_strategy = internal_types.to_internal_type("apps.DaemonSetUpdateStrategy", strategy)
        field_errors.append(errors.field_not_supported(path, internal_strategy, choices))
    common.validate_non_negative_fields(spec, ("revisionHistoryLimit",), "spec", field_errors)
    return field_errors


def _validate_daemon_set_rolling_update(rolling_update: Object, path: str, field_errors: FieldErrors) -> None:
    for check in (common.validate_int_or_percent, common.validate_at_most_100_percent):
        for field in ("maxUnavailable", "maxSurge"):
            check(rolling_update.get(field), f"{path}.{field}", field_errors)
    max_unavailable, max_surge = rolling_update.get("maxUnavailable"), rolling_update.get("maxSurge")
    if not common.is_zero(max_unavailable) and not common.is_zero(max_surge):
        text = "may not be set when maxUnavailable is non-zero"
        field_errors.append(errors.field_invalid(f"{path}.maxSurge", max_surge, text))
    if common.is_zero(max_unavailable) and common.is_zero(max_surge):
        field_errors.append(errors.field_required(f"{path}.maxUnavailable", "cannot be 0 when maxSurge is 0"))


def validate_daemon_set_update(new: Object, old: Object) -> list[FieldError]:
    if new.get("spec") == old.get("spec"):
        return []
    field_errors: FieldErrors = []
    _validate_selector_unchanged(new, old, field_errors)
    return field_errors + common.newly_introduced_errors(validate_daemon_set, new, old)


def validate_controller_revision(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    common.validate_non_negative_fields(obj, ("revision",), "", field_errors)
    data = obj.get("data")
    if data is None:
        field_errors.append(errors.field_required("data", "data is mandatory"))
    elif not isinstance(data, dict):
        field_errors.append(errors.field_required("data", "data must be a valid JSON object"))
    return field_errors


def validate_controller_revision_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    common.validate_non_negative_fields(new, ("revision",), "", field_errors)
    common.validate_immutable(new.get("data"), old.get("data"), "data", field_errors)
    return field_errors


# ---- status


def _validate_status_counts(
    new: Object, old: Object, names: tuple[str, ...], parts: tuple[str, ...]
) -> list[FieldError]:
    """Requires ``names`` to be non-negative and ``parts`` not to exceed ``status.replicas``."""
    field_errors: FieldErrors = []
    status = new.get("status") or {}
    common.validate_non_negative_fields(
        status, ("observedGeneration", "collisionCount", *names), "status", field_errors
    )
    total = status.get("replicas") or 0
    for field in parts:
        if (status.get(field) or 0) > total:
            text = "cannot be greater than status.replicas"
            field_errors.append(errors.field_invalid(f"status.{field}", status.get(field) or 0, text))
    old_count = (old.get("status") or {}).get("collisionCount")
    new_count = status.get("collisionCount")
    if old_count is not None and (new_count is None or new_count < old_count):
        field_errors.append(
            errors.field_invalid("status.collisionCount", new_count or 0, "cannot be decremented")
        )
    return field_errors


def _validate_available_replicas(new: Object, text: str) -> list[FieldError]:
    status = new.get("status") or {}
    available_replicas = status.get("availableReplicas") or 0
    if available_replicas > (status.get("readyReplicas") or 0):
        return [errors.field_invalid("status.availableReplicas", available_replicas, text)]
    return []


_EXCEEDS_READY_MESSAGE = "cannot be greater than readyReplicas"


def validate_deployment_status_update(new: Object, old: Object) -> list[FieldError]:
    parts = ("updatedReplicas", "readyReplicas", "availableReplicas")
    return _validate_status_counts(
        new, old, ("replicas", *parts, "unavailableReplicas", "terminatingReplicas"), parts
    ) + _validate_available_replicas(new, _EXCEEDS_READY_MESSAGE)


def validate_replica_set_status_update(new: Object, old: Object) -> list[FieldError]:
    parts = ("fullyLabeledReplicas", "readyReplicas", "availableReplicas")
    return _validate_status_counts(
        new, old, ("replicas", *parts, "terminatingReplicas"), parts
    ) + _validate_available_replicas(new, _EXCEEDS_READY_MESSAGE)


def validate_stateful_set_status_update(new: Object, old: Object) -> list[FieldError]:
    parts = ("readyReplicas", "currentReplicas", "updatedReplicas", "availableReplicas")
    text = "cannot be greater than status.readyReplicas"
    return _validate_status_counts(new, old, ("replicas", *parts), parts) + _validate_available_replicas(
        new, text
    )


def validate_daemon_set_status_update(new: Object, old: Object) -> list[FieldError]:
    names = (
        "currentNumberScheduled",
        "numberMisscheduled",
        "desiredNumberScheduled",
        "numberReady",
        "updatedNumberScheduled",
        "numberAvailable",
        "numberUnavailable",
    )
    return _validate_status_counts(new, old, names, ())


validate_stateful_set = stateful_sets.validate_stateful_set
validate_stateful_set_update = stateful_sets.validate_stateful_set_update
