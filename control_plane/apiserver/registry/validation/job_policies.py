"""Validation of a Job's pod failure policy, success policy and per-index limits.

Source: kubernetes/kubernetes pkg/apis/batch/validation/validation.go (validatePodFailurePolicy,
validateSuccessPolicy, validateJobSpec).
"""

from typing import Final

from control_plane.api import errors, internal_types
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_MAX_RULES: Final = 20
_MAX_EXIT_CODES: Final = 255
_MAX_PARALLELISM: Final = 100_000
_COMPLETIONS_SOFT_LIMIT: Final = 100_000
_HIGH_COMPLETIONS_LIMIT: Final = 10_000


def validate_per_index_limits(spec: Object, path: str, field_errors: FieldErrors) -> None:
    """Checks ``backoffLimitPerIndex`` and ``maxFailedIndexes`` against completions and parallelism."""
    per_index_limit, max_failed = spec.get("backoffLimitPerIndex"), spec.get("maxFailedIndexes")
    completions, parallelism = spec.get("completions"), spec.get("parallelism") or 0
    mode = spec.get("completionMode")
    if mode in (None, "NonIndexed"):
        if per_index_limit is not None:
            text = "requires indexed completion mode"
            field_errors.append(errors.field_invalid(f"{path}.backoffLimitPerIndex", per_index_limit, text))
        if max_failed is not None:
            text = "requires indexed completion mode"
            field_errors.append(errors.field_invalid(f"{path}.maxFailedIndexes", max_failed, text))
    if mode != "Indexed":
        return
    if completions is None:
        field_errors.append(errors.field_required(f"{path}.completions", "when completion mode is Indexed"))
    if parallelism > _MAX_PARALLELISM:
        text = f"must be less than or equal to {_MAX_PARALLELISM} when completion mode is Indexed"
        field_errors.append(errors.field_invalid(f"{path}.parallelism", parallelism, text))
    if completions is None:
        return
    field_path = f"{path}.maxFailedIndexes"
    if max_failed is not None:
        if max_failed > completions:
            field_errors.append(
                errors.field_invalid(field_path, max_failed, "must be less than or equal to completions")
            )
        if max_failed > _COMPLETIONS_SOFT_LIMIT:
            field_errors.append(
                errors.field_invalid(
                    field_path, max_failed, f"must be less than or equal to {_COMPLETIONS_SOFT_LIMIT}"
                )
            )
    if completions > _COMPLETIONS_SOFT_LIMIT and per_index_limit is not None:
        limit_context = (
            f"when completions are above {_COMPLETIONS_SOFT_LIMIT} and used with backoff limit per index"
        )
        if max_failed is None:
            text = f"must be specified when completions is above {_COMPLETIONS_SOFT_LIMIT}"
            field_errors.append(errors.field_required(field_path, text))
        elif max_failed > _HIGH_COMPLETIONS_LIMIT:
            text = f"must be less than or equal to {_HIGH_COMPLETIONS_LIMIT} {limit_context}"
            field_errors.append(errors.field_invalid(field_path, max_failed, text))
        if parallelism > _HIGH_COMPLETIONS_LIMIT:
            text = f"must be less than or equal to {_HIGH_COMPLETIONS_LIMIT} {limit_context}"
            field_errors.append(errors.field_invalid(f"{path}.parallelism", parallelism, text))


def validate_managed_by(spec: Object, path: str, field_errors: FieldErrors) -> None:
    name = spec.get("managedBy")
    if name is None:
        return
    common.validate_domain_prefixed_path(name, f"{path}.managedBy", field_errors)
    if len(name) > 63:
        field_errors.append(errors.field_too_long(f"{path}.managedBy", 63))


def validate_pod_replacement_policy(spec: Object, path: str, field_errors: FieldErrors) -> None:
    """Validates ``podReplacementPolicy``, which must be Failed if there is a pod failure policy."""
    choices = ("Failed",) if spec.get("podFailurePolicy") is not None else ("Failed", "TerminatingOrFailed")
    common.validate_optional_enum(
        spec.get("podReplacementPolicy"), choices, f"{path}.podReplacementPolicy", field_errors
    )


# ---- failure


def validate_pod_failure_policy(spec: Object, path: str, field_errors: FieldErrors) -> None:
    policy = spec.get("podFailurePolicy")
    if policy is None:
        return
    pod = (spec.get("template") or {}).get("spec") or {}
    rules = policy.get("rules") or ()
    rules_path = f"{path}.podFailurePolicy.rules"
    if len(rules) > _MAX_RULES:
        field_errors.append(errors.field_too_many(rules_path, len(rules), _MAX_RULES))
    names = {
        container.get("name")
        for field in ("initContainers", "containers")
        for container in pod.get(field) or ()
    }
    for index, rule in enumerate(rules):
        _validate_pod_failure_rule(
            rule, names, spec.get("backoffLimitPerIndex") is not None, f"{rules_path}[{index}]", field_errors
        )


def _validate_pod_failure_rule(
    rule: Object, names: set[str | None], has_index_limit: bool, path: str, field_errors: FieldErrors
) -> None:
    action = rule.get("action") or ""
    choices = ("Count", "FailIndex", "FailJob", "Ignore")
    if not action:
        choices_text = " ".join(f'"{choice}"' for choice in choices)
        field_errors.append(errors.field_required(f"{path}.action", f"valid values: [{choices_text}]"))
    elif action == "FailIndex" and not has_index_limit:
        text = "requires the backoffLimitPerIndex to be set"
        field_errors.append(errors.field_invalid(f"{path}.action", action, text))
    elif action not in choices:
        field_errors.append(errors.field_not_supported(f"{path}.action", action, choices))
    on_exit_codes, conditions = rule.get("onExitCodes"), rule.get("onPodConditions") or ()
    if on_exit_codes is not None:
        _validate_on_exit_codes(on_exit_codes, names, f"{path}.onExitCodes", field_errors)
    if len(conditions) > _MAX_RULES:
        field_errors.append(errors.field_too_many(f"{path}.onPodConditions", len(conditions), _MAX_RULES))
    for index, pattern in enumerate(conditions):
        _validate_pod_condition_pattern(pattern, f"{path}.onPodConditions[{index}]", field_errors)
    if on_exit_codes is not None and conditions:
        text = "specifying both OnExitCodes and OnPodConditions is not supported"
        field_errors.append(errors.FieldError("FieldValueInvalid", path, f"Invalid value: {text}"))
    elif on_exit_codes is None and not conditions:
        text = "specifying one of OnExitCodes and OnPodConditions is required"
        field_errors.append(errors.FieldError("FieldValueInvalid", path, f"Invalid value: {text}"))


def _validate_on_exit_codes(
    on_exit_codes: Object, names: set[str | None], path: str, field_errors: FieldErrors
) -> None:
    operator, values = on_exit_codes.get("operator") or "", on_exit_codes.get("values") or []
    if not operator:
        field_errors.append(errors.field_required(f"{path}.operator", 'valid values: ["In" "NotIn"]'))
    elif operator not in ("In", "NotIn"):
        field_errors.append(errors.field_not_supported(f"{path}.operator", operator, ("In", "NotIn")))
    name = on_exit_codes.get("containerName")
    if name is not None and name not in names:
        text = "must be one of the container or initContainer names in the pod template"
        field_errors.append(errors.field_invalid(f"{path}.containerName", name, text))
    field_path = f"{path}.values"
    if not values:
        field_errors.append(errors.field_invalid(field_path, None, "at least one value is required"))
    elif len(values) > _MAX_EXIT_CODES:
        field_errors.append(errors.field_too_many(field_path, len(values), _MAX_EXIT_CODES))
    seen: set[int] = set()
    for index, value in enumerate(values):
        if operator == "In" and value == 0:
            field_errors.append(
                errors.field_invalid(f"{field_path}[{index}]", 0, "must not be 0 for the In operator")
            )
        if value in seen:
            field_errors.append(errors.field_duplicate(f"{field_path}[{index}]", value))
        seen.add(value)
    if values != sorted(values):
        field_errors.append(errors.field_invalid(field_path, values, "must be ordered"))


def _validate_pod_condition_pattern(pattern: Object, path: str, field_errors: FieldErrors) -> None:
    condition_type, status = pattern.get("type") or "", pattern.get("status") or ""
    common.validate_qualified_name(condition_type, f"{path}.type", field_errors)
    if not status:
        field_errors.append(
            errors.field_required(f"{path}.status", 'valid values: ["False" "True" "Unknown"]')
        )
    elif status not in ("False", "True", "Unknown"):
        field_errors.append(
            errors.field_not_supported(f"{path}.status", status, ("False", "True", "Unknown"))
        )


# ---- success


def validate_success_policy(spec: Object, path: str, field_errors: FieldErrors) -> None:
    policy = spec.get("successPolicy")
    if policy is None:
        return
    policy_path = f"{path}.successPolicy"
    if spec.get("completionMode") != "Indexed":
        text = "requires indexed completion mode"
        field_errors.append(internal_types.field_invalid(policy_path, "batch.SuccessPolicy", policy, text))
        return
    rules = policy.get("rules") or ()
    if not rules:
        text = "at least one rules must be specified when the successPolicy is specified"
        field_errors.append(errors.field_required(f"{policy_path}.rules", text))
    if len(rules) > _MAX_RULES:
        field_errors.append(errors.field_too_many(f"{policy_path}.rules", len(rules), _MAX_RULES))
    for index, rule in enumerate(rules):
        _validate_success_rule(
            rule, spec.get("completions") or 0, f"{policy_path}.rules[{index}]", field_errors
        )


def _validate_success_rule(rule: Object, completions: int, path: str, field_errors: FieldErrors) -> None:
    count, indexes = rule.get("succeededCount"), rule.get("succeededIndexes")
    if count is None and indexes is None:
        text = "at least one of succeededCount or succeededIndexes must be specified"
        field_errors.append(errors.field_required(path, text))
    total = 0
    if indexes is not None:
        if len(indexes) > 64 * 1024:
            field_errors.append(errors.field_too_long(f"{path}.succeededIndexes", 64 * 1024))
        else:
            total, problem = _count_indexes(indexes, completions)
            if problem:
                text = f"error parsing succeededIndexes: {problem}"
                field_errors.append(errors.field_invalid(f"{path}.succeededIndexes", indexes, text))
    if count is None:
        return
    field_path = f"{path}.succeededCount"
    common.validate_non_negative(count, field_path, field_errors)
    if count > completions:
        text = f"must be less than or equal to {completions} (the number of specified completions)"
        field_errors.append(errors.field_invalid(field_path, count, text))
    if indexes is not None and count > total:
        text = (
            f"must be less than or equal to {total} (the number of indexes in the specified "
            "succeededIndexes field)"
        )
        field_errors.append(errors.field_invalid(field_path, count, text))


def _count_indexes(text: str, completions: int) -> tuple[int, str]:
    """Returns the number of indexes in a list such as ``1,3-5``, and any error."""
    spans, problem = parse_index_ranges(text, completions)
    return sum(high - low + 1 for low, high in spans), problem


def parse_index_ranges(text: str, completions: int) -> tuple[list[tuple[int, int]], str]:
    """Parses a list such as ``1,3-5`` into inclusive ranges, or returns an error and no ranges."""
    spans: list[tuple[int, int]] = []
    for index_range in text.split(",") if text else ():
        limits = index_range.split("-")
        if len(limits) > 2:
            problem = (
                "violates the requirement that an index interval can have at most two parts separated by '-'"
            )
            return [], f'the fragment "{index_range}" {problem}'
        numbers = []
        for limit in limits:
            number = common.parse_non_negative_int(limit)
            if number is None:
                return [], f'cannot convert string to integer for index: "{limit}"'
            if number >= completions:
                return [], f'too large index: "{limit}"'
            numbers.append(number)
        low, high = numbers[0], numbers[-1]
        if len(numbers) == 2 and low >= high:
            return [], f"non-increasing order, previous: {low}, current: {high}"
        if spans and spans[-1][1] >= low:
            return [], f"non-increasing order, previous: {spans[-1][1]}, current: {low}"
        spans.append((low, high))
    return spans, ""
