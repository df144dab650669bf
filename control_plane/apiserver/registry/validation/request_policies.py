"""Validation of the request policies for a device's consumable capacity.

Source: kubernetes/kubernetes pkg/apis/resource/validation/validation.go (validateRequestPolicy).
"""

from __future__ import annotations

from typing import Final

from control_plane.api import errors, quantity
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found

_MAX_VALUES: Final = 10
_MAX_INT64: Final = 2**63 - 1
_ONE_POLICY: Final = (
    'exactly one policy can be specified, cannot specify "validValues" and "validRange" at the same time'
)
_BOUNDS: Final = ("default", "min", "max", "step")


def validate(capacity: Object, shared: bool, path: str, found: Found) -> None:
    """Validates a capacity's request policy, which requires a ``shared`` device."""
    policy, whole = capacity.get("requestPolicy"), capacity.get("value") or "0"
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
        _values(values, default, whole, f"{path}.validValues", found)
    elif span is not None:
        _range({**span, "default": default}, whole, f"{path}.validRange", found)


def _values(values: list[str], default: str, whole: str, path: str, found: Found) -> None:
    for index in range(1, len(values)):
        if quantity.compare(values[index - 1], values[index]) > 0:
            text = "values must be sorted in ascending order"
            found.append(errors.field_invalid(f"{path}[{index}]", values[index], text))
    if len(values) > _MAX_VALUES:
        found.append(errors.field_too_many(path, len(values), _MAX_VALUES))
    else:
        for index, value in enumerate(values):
            if quantity.compare(value, whole) > 0:
                text = f"option is larger than capacity value: {whole}"
                found.append(errors.field_invalid(f"{path}[{index}]", value, text))
        for index, value in enumerate(values):
            if any(quantity.compare(value, other) == 0 for other in values[:index]):
                found.append(errors.field_duplicate(f"{path}[{index}]", value))
    if len(values) > _MAX_VALUES or all(quantity.compare(default, value) for value in values):
        text = "default value is not valid according to the requestPolicy"
        found.append(errors.field_invalid(path, default, text))


def _range(bounds: Object, whole: str, path: str, found: Found) -> None:
    default, least, most, step = (bounds.get(name) for name in _BOUNDS)
    if least is None:
        found.append(errors.field_required(f"{path}.min", "required when validRange is defined"))
        return
    for field, value, text, limit in (
        ("min", least, "min is larger than capacity value", whole),
        ("default", least, "default is less than min", default),
        ("max", least, "min is larger than max", most),
        ("max", most, "max is larger than capacity value", whole),
        ("default", default, "default is more than max", most),
    ):
        if value is not None and limit is not None and quantity.compare(value, limit) > 0:
            # For a default that is too small, upstream's message swaps the two values.
            shown, other = (limit, value) if "less" in text else (value, limit)
            found.append(errors.field_invalid(f"{path}.{field}", shown, f"{text}: {other}"))
    if not _countable(bounds, path, found) or step is None:
        return
    width, start = quantity.parse(step), quantity.parse(least)
    if width <= 0:
        found.append(errors.field_invalid(f"{path}.step", step, "must be greater than zero"))
        return
    first = quantity.add(least, step)
    if quantity.compare(first, whole) > 0:
        text = f"one step {first} is larger than capacity value: {whole}"
        found.append(errors.field_invalid(f"{path}.step", step, text))
    for value in (default, most):
        if value is not None and (quantity.parse(value) - start) % width:
            text = f"value is not a multiple of a given step ({step}) from ({least})"
            found.append(errors.field_invalid(f"{path}.step", value, text))


def _countable(bounds: Object, path: str, found: Found) -> bool:
    """Whether the bounds fit upstream's integers, in milli-units if any of them is fractional."""
    given = {name: quantity.parse(bounds[name]) for name in _BOUNDS if bounds.get(name) is not None}
    before = len(found)
    fractional = any(value.denominator != 1 for value in given.values())
    for name, value in given.items():
        where = f"{path}.{name}"
        if fractional and ((value * 1000).denominator != 1 or abs(value * 1000) > _MAX_INT64):
            text = "value cannot be represented as a milli value"
            found.append(errors.field_invalid(where, bounds[name], text))
        elif not fractional and "step" in given and value < 0:
            found.append(errors.field_invalid(where, bounds[name], common.NOT_NEGATIVE))
        elif not fractional and "step" in given and value > _MAX_INT64:
            text = f"must not be larger than {_MAX_INT64}"
            found.append(errors.field_invalid(where, bounds[name], text))
    return len(found) == before
