"""Applies stabilization windows, rate limits and replica bounds to an HPA recommendation.

Source: k8s.io/kubernetes/pkg/controller/podautoscaler/horizontal.go (normalizeDesiredReplicas…); KEP-853.
"""

import math
from collections.abc import Iterable

import msgspec

from control_plane.api import v1

_WITHIN = "DesiredWithinRange", "the desired count is within the acceptable range"
_TOO_MANY = "TooManyReplicas", "the desired replica count is more than the maximum replica count"
_TOO_FEW = "TooFewReplicas", "the desired replica count is less than the minimum replica count"
_UP_LIMIT = "ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate"
_DOWN_LIMIT = "ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate"
_READY = "ReadyForNewScale", "recommended size matches current size"
_UP_STABLE = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
)
_DOWN_STABLE = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
)


class Change(msgspec.Struct, frozen=True):
    """A recommended replica count or the size of a scaling step, at a monotonic time in seconds."""

    at: float
    count: int


class History(msgspec.Struct):
    """The recent recommendations and scaling steps of one HPA."""

    recommendations: list[Change] = []
    added: list[Change] = []
    removed: list[Change] = []


class Bounds(msgspec.Struct, frozen=True):
    """An HPA's ``minReplicas`` and ``maxReplicas``."""

    least: int
    most: int


class Decision(msgspec.Struct, frozen=True):
    """The replica count to set, with the reason and message for AbleToScale and ScalingLimited."""

    replicas: int
    able: tuple[str, str]
    limited: tuple[str, str]
    is_limited: bool


def normalize_desired_replicas(
    current: int,
    proposed: int,
    bounds: Bounds,
    behavior: v1.HorizontalPodAutoscalerBehavior | None,
    history: History,
    now: float,
    window: float,
) -> Decision:
    """Records a recommendation in the history and returns the replica count to set.

    ``window`` is the default scale-down stabilization window in seconds.
    """
    if behavior is None:
        recent_recommendations = [item for item in history.recommendations if item.at > now - window]
        history.recommendations = [*recent_recommendations, Change(now, proposed)]
        stabilized_replicas = max(item.count for item in history.recommendations)
        able_to_scale = _READY if stabilized_replicas == proposed else _DOWN_STABLE
        replicas, limit_condition = _apply_default_limits(current, stabilized_replicas, bounds)
    else:
        up_rules, down_rules = behavior["scaleUp"], behavior["scaleDown"]
        up_window = up_rules.get("stabilizationWindowSeconds") or 0
        down_window = down_rules.get("stabilizationWindowSeconds")
        stabilized_replicas, able_to_scale = _stabilize_recommendation(
            history, current, proposed, up_window, window if down_window is None else down_window, now
        )
        replicas, limit_condition = _apply_behavior_limits(
            current, stabilized_replicas, bounds, up_rules, down_rules, history, now
        )
    return Decision(replicas, able_to_scale, limit_condition, replicas != stabilized_replicas)


def _stabilize_recommendation(
    history: History,
    current_replicas: int,
    proposed_replicas: int,
    up_window: float,
    down_window: float,
    now: float,
) -> tuple[int, tuple[str, str]]:
    """Returns the count closest to the current one that all recent recommendations support.

    Scaling up uses the lowest recommendation within ``up_window`` seconds, and scaling down uses the highest
    within ``down_window``.
    """
    up_recommendations = [item.count for item in history.recommendations if item.at > now - up_window]
    down_recommendations = [item.count for item in history.recommendations if item.at > now - down_window]
    cutoff = now - max(up_window, down_window)
    history.recommendations = [item for item in history.recommendations if item.at > cutoff]
    history.recommendations.append(Change(now, proposed_replicas))
    stabilized_replicas = current_replicas
    stabilized_replicas = max(stabilized_replicas, min([*up_recommendations, proposed_replicas]))
    stabilized_replicas = min(stabilized_replicas, max([*down_recommendations, proposed_replicas]))
    if stabilized_replicas == proposed_replicas:
        return stabilized_replicas, _READY
    return stabilized_replicas, _UP_STABLE if proposed_replicas >= current_replicas else _DOWN_STABLE


def _apply_default_limits(
    current_replicas: int, desired_replicas: int, bounds: Bounds
) -> tuple[int, tuple[str, str]]:
    """Limits an HPA without ``behavior`` to twice its replicas or four, whichever is more."""
    limit = max(2 * current_replicas, 4)
    if desired_replicas < bounds.least:
        return bounds.least, _TOO_FEW
    if desired_replicas > min(bounds.most, limit):
        return min(bounds.most, limit), _UP_LIMIT if bounds.most > limit else _TOO_MANY
    return desired_replicas, _WITHIN


def _apply_behavior_limits(
    current_replicas: int,
    desired_replicas: int,
    bounds: Bounds,
    up_rules: v1.HPAScalingRules,
    down_rules: v1.HPAScalingRules,
    history: History,
    now: float,
) -> tuple[int, tuple[str, str]]:
    if desired_replicas > current_replicas:
        limit = max(current_replicas, _scale_up_limit(current_replicas, up_rules, history, now))
        if desired_replicas > min(bounds.most, limit):
            return min(bounds.most, limit), _UP_LIMIT if bounds.most > limit else _TOO_MANY
    elif desired_replicas < current_replicas:
        limit = min(current_replicas, _scale_down_limit(current_replicas, down_rules, history, now))
        if desired_replicas < max(bounds.least, limit):
            return max(bounds.least, limit), _DOWN_LIMIT if bounds.least < limit else _TOO_FEW
    return desired_replicas, _WITHIN


def _replicas_changed_in_period(changes: Iterable[Change], seconds: float, now: float) -> int:
    return sum(change.count for change in changes if change.at > now - seconds)


def _scale_up_limit(current_replicas: int, rules: v1.HPAScalingRules, history: History, now: float) -> int:
    if rules.get("selectPolicy") == "Disabled":
        return current_replicas
    select_limit = min if rules.get("selectPolicy") == "Min" else max
    limits = []
    for policy in rules["policies"]:
        # Undo recent additions and removals to get the count at the start of the period.
        start = (
            current_replicas
            - _replicas_changed_in_period(history.added, policy["periodSeconds"], now)
            + _replicas_changed_in_period(history.removed, policy["periodSeconds"], now)
        )
        by_percent = math.ceil(start * (1 + policy["value"] / 100))
        limits.append(start + policy["value"] if policy["type"] == "Pods" else by_percent)
    return int(select_limit(limits))


def _scale_down_limit(current_replicas: int, rules: v1.HPAScalingRules, history: History, now: float) -> int:
    if rules.get("selectPolicy") == "Disabled":
        return current_replicas
    select_limit = max if rules.get("selectPolicy") == "Min" else min
    limits = []
    for policy in rules["policies"]:
        start = (
            current_replicas
            + _replicas_changed_in_period(history.removed, policy["periodSeconds"], now)
            - _replicas_changed_in_period(history.added, policy["periodSeconds"], now)
        )
        by_percent = int(start * (1 - policy["value"] / 100))
        limits.append(start - policy["value"] if policy["type"] == "Pods" else by_percent)
    return select_limit(limits)


def record_scale_event(
    history: History, behavior: v1.HorizontalPodAutoscalerBehavior | None, before: int, after: int, now: float
) -> None:
    """Records a scaling step and drops those older than the longest policy period."""
    if behavior is None:
        return
    policies = [
        policy
        for rules in (behavior["scaleUp"], behavior["scaleDown"])
        for policy in rules.get("policies") or ()
    ]
    longest_period = max((policy["periodSeconds"] for policy in policies), default=0)
    history.added = [change for change in history.added if change.at > now - longest_period]
    history.removed = [change for change in history.removed if change.at > now - longest_period]
    (history.added if after > before else history.removed).append(Change(now, abs(after - before)))
