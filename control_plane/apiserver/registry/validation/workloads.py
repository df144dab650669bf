"""Validation of the apps group.

Source: kubernetes/kubernetes pkg/apis/apps/validation/validation.go.
"""

from __future__ import annotations

from control_plane.api import errors, internal_types, selectors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, pods, stateful_sets
from control_plane.apiserver.registry.validation.common import Found


def _selector_and_template(spec: Object, found: Found) -> None:
    """Requires a non-empty selector that matches the template. An invalid one skips the template."""
    selector = spec.get("selector")
    faults: Found = []
    if selector is not None:
        common.label_selector(selector, "spec.selector", faults)
        found += faults
        if not selector.get("matchLabels") and not selector.get("matchExpressions"):
            found.append(
                errors.field_invalid("spec.selector", {}, "empty selector is invalid for deployment")
            )
    else:
        found.append(errors.field_required("spec.selector"))
    if faults:
        text = "invalid label selector"
        found.append(internal_types.invalid("spec.selector", common.SELECTOR, selector, text))
        return
    # A missing selector matches nothing, so upstream reports the labels too.
    _matching(spec, found)
    _template(spec, "ReplicaSet", found)


def _matching(spec: Object, found: Found) -> None:
    labels = ((spec.get("template") or {}).get("metadata") or {}).get("labels")
    if not selectors.from_object(spec.get("selector")).matches(labels):
        text = "`selector` does not match template `labels`"
        found.append(
            errors.field_invalid(
                "spec.template.metadata.labels", labels and dict(sorted(labels.items())), text
            )
        )


def _template(spec: Object, what: str, found: Found) -> None:
    """Validates a long-running workload's pod template. ``what`` is the kind in error messages."""
    template = spec.get("template") or {}
    pods.validate_template(template, "spec.template", found)
    pod = template.get("spec") or {}
    if pod.get("restartPolicy") != "Always":
        path = "spec.template.spec.restartPolicy"
        found.append(errors.field_not_supported(path, pod.get("restartPolicy") or "", ("Always",)))
    if pod.get("activeDeadlineSeconds") is not None:
        path = "spec.template.spec.activeDeadlineSeconds"
        text = f"activeDeadlineSeconds in {what} is not Supported"
        found.append(errors.field_forbidden(path, text))


def deployment(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    common.not_negative_fields(spec, ("replicas",), "spec", found)
    _selector_and_template(spec, found)
    strategy = spec.get("strategy") or {}
    kind, rolling = strategy.get("type") or "", strategy.get("rollingUpdate")
    if kind == "Recreate":
        if rolling is not None:
            text = "may not be specified when strategy `type` is 'Recreate'"
            found.append(errors.field_forbidden("spec.strategy.rollingUpdate", text))
    elif kind == "RollingUpdate":
        if rolling is None:
            text = "this should be defaulted and never be nil"
            found.append(errors.field_required("spec.strategy.rollingUpdate", text))
        else:
            unavailable, path = rolling.get("maxUnavailable"), "spec.strategy.rollingUpdate"
            common.count_or_percent(unavailable, f"{path}.maxUnavailable", found)
            common.count_or_percent(rolling.get("maxSurge"), f"{path}.maxSurge", found)
            if common.is_zero(unavailable) and common.is_zero(rolling.get("maxSurge")):
                text = "may not be 0 when `maxSurge` is 0"
                found.append(errors.field_invalid(f"{path}.maxUnavailable", unavailable or 0, text))
            common.at_most_all(unavailable, f"{path}.maxUnavailable", found)
    else:
        choices = ("Recreate", "RollingUpdate")
        shown = internal_types.to_internal("apps.DeploymentStrategy", strategy)
        found.append(errors.field_not_supported("spec.strategy", shown, choices))
    common.not_negative_fields(spec, ("minReadySeconds", "revisionHistoryLimit"), "spec", found)
    deadline = spec.get("progressDeadlineSeconds")
    if deadline is not None:
        path = "spec.progressDeadlineSeconds"
        common.not_negative(deadline, path, found)
        if deadline <= (spec.get("minReadySeconds") or 0):
            found.append(errors.field_invalid(path, deadline, "must be greater than minReadySeconds"))
    return found


def _check_selector_unchanged(new: Object, old: Object, found: Found) -> None:
    after, before = ((obj.get("spec") or {}).get("selector") for obj in (new, old))
    common.immutable(after, before, "spec.selector", found, common.SELECTOR)


def deployment_update(new: Object, old: Object) -> list[FieldError]:
    if new.get("spec") == old.get("spec"):
        return []
    found = common.only_new(deployment, new, old)
    _check_selector_unchanged(new, old, found)
    return found


def replica_set(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    common.not_negative_fields(spec, ("replicas", "minReadySeconds"), "spec", found)
    _selector_and_template(spec, found)
    return found


def replica_set_update(new: Object, old: Object) -> list[FieldError]:
    if new.get("spec") == old.get("spec"):
        return []
    found = common.only_new(replica_set, new, old)
    _check_selector_unchanged(new, old, found)
    return found


def daemon_set(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    selector, faults = spec.get("selector"), list[FieldError]()
    common.label_selector(selector, "spec.selector", faults)
    found += faults
    if not faults:
        _matching(spec, found)
    if selector is not None and not selector.get("matchLabels") and not selector.get("matchExpressions"):
        found.append(errors.field_invalid("spec.selector", {}, "empty selector is invalid for daemonset"))
    _template(spec, "DaemonSet", found)
    common.not_negative_fields(spec, ("minReadySeconds",), "spec", found)
    strategy, path = spec.get("updateStrategy") or {}, "spec.updateStrategy"
    kind, rolling = strategy.get("type") or "", strategy.get("rollingUpdate")
    if kind == "RollingUpdate":
        if rolling is None:
            found.append(errors.field_required(f"{path}.rollingUpdate"))
        else:
            _rolling_daemons(rolling, f"{path}.rollingUpdate", found)
    elif kind != "OnDelete":
        choices = ("RollingUpdate", "OnDelete")
        shown = internal_types.to_internal("apps.DaemonSetUpdateStrategy", strategy)
        found.append(errors.field_not_supported(path, shown, choices))
    common.not_negative_fields(spec, ("revisionHistoryLimit",), "spec", found)
    return found


def _rolling_daemons(rolling: Object, path: str, found: Found) -> None:
    for check in (common.count_or_percent, common.at_most_all):
        for field in ("maxUnavailable", "maxSurge"):
            check(rolling.get(field), f"{path}.{field}", found)
    unavailable, surge = rolling.get("maxUnavailable"), rolling.get("maxSurge")
    if not common.is_zero(unavailable) and not common.is_zero(surge):
        text = "may not be set when maxUnavailable is non-zero"
        found.append(errors.field_invalid(f"{path}.maxSurge", surge, text))
    if common.is_zero(unavailable) and common.is_zero(surge):
        found.append(errors.field_required(f"{path}.maxUnavailable", "cannot be 0 when maxSurge is 0"))


def daemon_set_update(new: Object, old: Object) -> list[FieldError]:
    if new.get("spec") == old.get("spec"):
        return []
    found: Found = []
    _check_selector_unchanged(new, old, found)
    return found + common.only_new(daemon_set, new, old)


def controller_revision(obj: Object) -> list[FieldError]:
    found: Found = []
    common.not_negative_fields(obj, ("revision",), "", found)
    data = obj.get("data")
    if data is None:
        found.append(errors.field_required("data", "data is mandatory"))
    elif not isinstance(data, dict):
        found.append(errors.field_required("data", "data must be a valid JSON object"))
    return found


def controller_revision_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    common.not_negative_fields(new, ("revision",), "", found)
    common.immutable(new.get("data"), old.get("data"), "data", found)
    return found


# ---- status


def _counts(new: Object, old: Object, names: tuple[str, ...], parts: tuple[str, ...]) -> list[FieldError]:
    """Requires ``names`` to be non-negative and ``parts`` not to exceed ``status.replicas``."""
    found: Found = []
    status = new.get("status") or {}
    common.not_negative_fields(status, ("observedGeneration", "collisionCount", *names), "status", found)
    total = status.get("replicas") or 0
    for field in parts:
        if (status.get(field) or 0) > total:
            text = "cannot be greater than status.replicas"
            found.append(errors.field_invalid(f"status.{field}", status.get(field) or 0, text))
    before = (old.get("status") or {}).get("collisionCount")
    now = status.get("collisionCount")
    if before is not None and (now is None or now < before):
        found.append(errors.field_invalid("status.collisionCount", now or 0, "cannot be decremented"))
    return found


def _available(new: Object, text: str) -> list[FieldError]:
    status = new.get("status") or {}
    available = status.get("availableReplicas") or 0
    if available > (status.get("readyReplicas") or 0):
        return [errors.field_invalid("status.availableReplicas", available, text)]
    return []


_READY = "cannot be greater than readyReplicas"


def deployment_status_update(new: Object, old: Object) -> list[FieldError]:
    parts = ("updatedReplicas", "readyReplicas", "availableReplicas")
    return _counts(
        new, old, ("replicas", *parts, "unavailableReplicas", "terminatingReplicas"), parts
    ) + _available(new, _READY)


def replica_set_status_update(new: Object, old: Object) -> list[FieldError]:
    parts = ("fullyLabeledReplicas", "readyReplicas", "availableReplicas")
    return _counts(new, old, ("replicas", *parts, "terminatingReplicas"), parts) + _available(new, _READY)


def stateful_set_status_update(new: Object, old: Object) -> list[FieldError]:
    parts = ("readyReplicas", "currentReplicas", "updatedReplicas", "availableReplicas")
    text = "cannot be greater than status.readyReplicas"
    return _counts(new, old, ("replicas", *parts), parts) + _available(new, text)


def daemon_set_status_update(new: Object, old: Object) -> list[FieldError]:
    names = (
        "currentNumberScheduled",
        "numberMisscheduled",
        "desiredNumberScheduled",
        "numberReady",
        "updatedNumberScheduled",
        "numberAvailable",
        "numberUnavailable",
    )
    return _counts(new, old, names, ())


stateful_set = stateful_sets.stateful_set
stateful_set_update = stateful_sets.stateful_set_update
