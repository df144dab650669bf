"""Validation of the request policies for a device's consumable capacity.

Source: kubernetes/kubernetes pkg/apis/resource/validation/validation.go (validateRequestPolicy).
"""

from typing import Final

from control_plane.api import errors, quantity
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_MAX_VALUES: Final = 10
_MAX_INT64: Final = 2**63 - 1
_ONE_POLICY: Final = (
    'exactly one policy can be specified, cannot specify "validValues" and "validRange" at the same time'
)
_BOUNDS: Final = ("default", "min", "max", "step")


def validate(capacity: Object, shared: bool, path: str, found: FieldErrors) -> None:
    """Validates a capacity's request policy, which requires a ``shared`` device."""
    policy, total = capacity.get("requestPolicy"), capacity.get("value") or "0"
    if policy is None:
        return
    if not shared:
        found.append(errors.field_forbidden(path, "allowMultipleAllocations must be true"))
        return
    values, span, default = policy.get("validValues"), policy.get("validRange"), policy.get("default")
    if values and span is not None:
        found.append(errors.field_forbidden(path, _ONE_POLICY))
    elif default is None:
        for field in ("validValues", "validRange"):
            if policy.get(field):
                found.append(errors.field_required(f"{path}.default", f"required when {field} is defined"))
    elif values:
        _validate_valid_values(values, default, total, f"{path}.validValues", found)
    elif span is not None:
        _validate_valid_range({**span, "default": default}, total, f"{path}.validRange", found)


def _validate_valid_values(
    values: list[str], default: str, total: str, path: str, field_errors: FieldErrors
) -> None:
    for index in range(1, len(values)):
        if quantity.compare(values[index - 1], values[index]) > 0:
            text = "values must be sorted in ascending order"
            field_errors.append(errors.field_invalid(f"{path}[{index}]", values[index], text))
    if len(values) > _MAX_VALUES:
        field_errors.append(errors.field_too_many(path, len(values), _MAX_VALUES))
    else:
        for index, value in enumerate(values):
            if quantity.compare(value, total) > 0:
                text = f"option is larger than capacity value: {total}"
                field_errors.append(errors.field_invalid(f"{path}[{index}]", value, text))
        for index, value in enumerate(values):
            if any(quantity.compare(value, previous_value) == 0 for previous_value in values[:index]):
                field_errors.append(errors.field_duplicate(f"{path}[{index}]", value))
    if len(values) > _MAX_VALUES or all(quantity.compare(default, value) for value in values):
        text = "default value is not valid according to the requestPolicy"
        field_errors.append(errors.field_invalid(path, default, text))


def _validate_valid_range(bounds: Object, total: str, path: str, field_errors: FieldErrors) -> None:
    default, minimum, maximum, step = (bounds.get(name) for name in _BOUNDS)
    if minimum is None:
        field_errors.append(errors.field_required(f"{path}.min", "required when validRange is defined"))
        return
    for field, value, text, limit in (
        ("min", minimum, "min is larger than capacity value", total),
        ("default", minimum, "default is less than min", default),
        ("max", minimum, "min is larger than max", maximum),
        ("max", maximum, "max is larger than capacity value", total),
        ("default", default, "default is more than max", maximum),
    ):
        if value is not None and limit is not None and quantity.compare(value, limit) > 0:
            # For a default that is too small, upstream's message swaps the two values.
            bad_value, compared_to = (limit, value) if "less" in text else (value, limit)
            field_errors.append(errors.field_invalid(f"{path}.{field}", bad_value, f"{text}: {compared_to}"))
    if not _validate_bounds_fit_int64(bounds, path, field_errors) or step is None:
        return
    width, start = quantity.parse(step), quantity.parse(minimum)
    if width <= 0:
        field_errors.append(errors.field_invalid(f"{path}.step", step, "must be greater than zero"))
        return
    first_step = quantity.add(minimum, step)
    if quantity.compare(first_step, total) > 0:
        text = f"one step {first_step} is larger than capacity value: {total}"
        field_errors.append(errors.field_invalid(f"{path}.step", step, text))
    for value in (default, maximum):
        if value is not None and (quantity.parse(value) - start) % width:
            text = f"value is not a multiple of a given step ({step}) from ({minimum})"
            field_errors.append(errors.field_invalid(f"{path}.step", value, text))


def _validate_bounds_fit_int64(bounds: Object, path: str, field_errors: FieldErrors) -> bool:
    """Whether the bounds fit upstream's integers, in milli-units if any of them is fractional."""
    parsed_bounds = {name: quantity.parse(bounds[name]) for name in _BOUNDS if bounds.get(name) is not None}
    old_error_count = len(field_errors)
    is_fractional = any(value.denominator != 1 for value in parsed_bounds.values())
    for name, value in parsed_bounds.items():
        field_path = f"{path}.{name}"
        if is_fractional and ((value * 1000).denominator != 1 or abs(value * 1000) > _MAX_INT64):
            text = "value cannot be represented as a milli value"
            field_errors.append(errors.field_invalid(field_path, bounds[name], text))
        elif not is_fractional and "step" in parsed_bounds and value < 0:
            field_errors.append(errors.field_invalid(field_path, bounds[name], common.NOT_NEGATIVE))
        elif not is_fractional and "step" in parsed_bounds and value > _MAX_INT64:
            text = f"must not be larger than {_MAX_INT64}"
            field_errors.append(errors.field_invalid(field_path, bounds[name], text))
    return len(field_errors) == old_error_count
