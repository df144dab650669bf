"""Validation of limit ranges.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateLimitRange).
"""

from typing import Final

from control_plane.api import errors, quantity, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import resource_names
from control_plane.apiserver.registry.validation.common import FieldErrors

_TYPES: Final = ("Container", "Pod", "PersistentVolumeClaim")
#: The lower and upper field, the field to blame, the value to show and the message.
_ORDER: Final = (
    ("min", "max", "min", "min", "min value {} is greater than max value {}"),
    (
        "min",
        "defaultRequest",
        "defaultRequest",
        "defaultRequest",
        "min value {} is greater than default request value {}",
    ),
    (
        "defaultRequest",
        "max",
        "defaultRequest",
        "defaultRequest",
        "default request value {} is greater than max value {}",
    ),
    (
        "defaultRequest",
        "default",
        "defaultRequest",
        "defaultRequest",
        "default request value {} is greater than default limit value {}",
    ),
    ("min", "default", "default", "min", "min value {} is greater than default value {}"),
    ("default", "max", "default", "max", "default value {} is greater than max value {}"),
)
#: Above this value, upstream compares whole units.
_MAX_MILLI: Final = (2**63 - 1) // 1000


def validate_limit_range(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    seen: set[str] = set()
    for index, item in enumerate((obj.get("spec") or {}).get("limits") or ()):
        path, limit_type = f"spec.limits[{index}]", item.get("type") or ""
        _validate_limit_type(limit_type, f"{path}.type", field_errors)
        if limit_type in seen:
            field_errors.append(errors.field_duplicate(f"{path}.type", limit_type))
        seen.add(limit_type)
        _validate_limit_item(item, limit_type, path, field_errors)
    return field_errors


def _validate_limit_type(limit_type: str, path: str, field_errors: FieldErrors) -> None:
    problems = validation_names.is_qualified_name(limit_type)
    if not problems and "/" not in limit_type and limit_type not in _TYPES:
        problems = ["must be a standard limit type or fully qualified"]
    for message in problems:
        field_errors.append(errors.field_invalid(path, limit_type, message))


def _validate_limit_item(item: Object, limit_type: str, path: str, field_errors: FieldErrors) -> None:
    problems = (
        resource_names.container_name_errors
        if limit_type in ("Pod", "Container")
        else resource_names.name_errors
    )
    amounts: dict[str, dict[str, str]] = {}
    for field in ("max", "min", "default", "defaultRequest", "maxLimitRequestRatio"):
        quantities = item.get(field) or {}
        if field == "maxLimitRequestRatio" and limit_type == "PersistentVolumeClaim":
            _validate_storage_bound_is_set(amounts, path, field_errors)
        if quantities and limit_type == "Pod" and field in ("default", "defaultRequest"):
            text = "may not be specified when `type` is 'Pod'"
            field_errors.append(errors.field_forbidden(f"{path}.{field}", text))
            continue
        for name in quantities:
            for message in problems(name):
                field_errors.append(errors.field_invalid(f"{path}.{field}[{name}]", name, message))
        amounts[field] = quantities
    for name in dict.fromkeys(name for quantities in amounts.values() for name in quantities):
        _validate_resource_bounds(
            name,
            {field: quantities[name] for field, quantities in amounts.items() if name in quantities},
            path,
            field_errors,
        )


def _validate_storage_bound_is_set(
    amounts: dict[str, dict[str, str]], path: str, field_errors: FieldErrors
) -> None:
    if "storage" not in amounts["min"] and "storage" not in amounts["max"]:
        text = "either minimum or maximum storage value is required, but neither was provided"
        field_errors.append(errors.field_required(f"{path}.limits", text))


def _validate_resource_bounds(
    name: str, amounts: dict[str, str], path: str, field_errors: FieldErrors
) -> None:
    """Checks that one resource's minimum, maximum, defaults and ratio are consistent."""
    for lower_key, upper_key, field, value_field, text in _ORDER:
        if (
            lower_key in amounts
            and upper_key in amounts
            and quantity.compare(amounts[lower_key], amounts[upper_key]) > 0
        ):
            detail = text.format(amounts[lower_key], amounts[upper_key])
            field_errors.append(errors.field_invalid(f"{path}.{field}[{name}]", amounts[value_field], detail))
    if "maxLimitRequestRatio" in amounts:
        _validate_limit_request_ratio(amounts, f"{path}.maxLimitRequestRatio[{name}]", field_errors)
    default, request = amounts.get("default"), amounts.get("defaultRequest")
    if default is None or request is None or resource_names.is_overcommit_allowed(name):
        return
    if quantity.compare(default, request):
        detail = f"default value {default} must equal to defaultRequest value {request} in {name}"
        field_errors.append(errors.field_invalid(f"{path}.defaultRequest[{name}]", request, detail))


def _validate_limit_request_ratio(amounts: dict[str, str], path: str, field_errors: FieldErrors) -> None:
    ratio = amounts["maxLimitRequestRatio"]
    if quantity.parse(ratio) < 1:
        field_errors.append(errors.field_invalid(path, ratio, f"ratio {ratio} is less than 1"))
    if "min" not in amounts or "max" not in amounts:
        return
    quantities = (ratio, amounts["min"], amounts["max"])
    value, minimum, maximum = map(quantity.value, quantities)
    if max(value, minimum, maximum) < _MAX_MILLI:
        value, minimum, maximum = map(quantity.milli_value, quantities)
        limit, ratio_value = maximum / minimum if minimum else float("inf"), value / 1000
    else:
        limit, ratio_value = maximum / minimum if minimum else float("inf"), float(value)
    if ratio_value > limit:
        detail = f"ratio {ratio} is greater than max/min = {limit:f}"
        field_errors.append(errors.field_invalid(path, ratio, detail))
