"""Validates numeric bounds. As upstream does, it truncates a bound before comparing an integer.

Source: k8s.io/kube-openapi pkg/validation/validate (validator.go, values.go).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from control_plane.api import errors, go_numbers
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object

Check = Callable[[Any, str, list[FieldError], Any], int]

_RANGES: Final = {
    "int32": (-(1 << 31), (1 << 31) - 1),
    "uint32": (0, (1 << 32) - 1),
    "uint64": (0, (1 << 64) - 1),
}
_INT64: Final = (-(1 << 63), (1 << 63) - 1)


def _compile_format_range_check(schema: Object, *, fractions: bool) -> Check | None:
    """Compiles the range check of an integer format, or returns None if none is needed."""
    name = schema.get("format") or ""
    if schema.get("type") != "integer" or not (fractions or name in _RANGES):
        return None
    minimum, maximum = _RANGES.get(name, _INT64)
    type_description = f"integer with format {name}" if name else "integer (default format)"

    def check(value: Any, path: str, field_errors: list[FieldError], old: Any) -> int:
        if not minimum <= value <= maximum or int(value) != value:
            detail = f"Checked value must be of type {type_description} in {path}"
            field_errors.append(errors.field_invalid("<nil>", "", detail))
        return 0

    return check


def compile_number_validator(schema: Object, *, fractions: bool) -> Check | None:
    """Compiles the numeric checks, for floats if ``fractions`` is set and otherwise for integers."""
    in_range, bounds = _compile_format_range_check(schema, fractions=fractions), _compile_bounds_check(schema)
    if in_range is None or bounds is None:
        return in_range or bounds

    def check(value: Any, path: str, field_errors: list[FieldError], old: Any) -> int:
        return in_range(value, path, field_errors, old) + bounds(value, path, field_errors, old)

    return check


def _compile_bounds_check(schema: Object) -> Check | None:
    maximum, minimum, factor = schema.get("maximum"), schema.get("minimum"), schema.get("multipleOf")
    if maximum is None and minimum is None and factor is None:
        return None
    exclusive_max, exclusive_min = bool(schema.get("exclusiveMaximum")), bool(schema.get("exclusiveMinimum"))

    def check(value: Any, path: str, field_errors: list[FieldError], old: Any) -> int:
        is_integer = isinstance(value, int)
        if factor is not None:
            _validate_multiple_of(value, int(factor) if is_integer else factor, path, field_errors)
        if minimum is not None:
            bound = int(minimum) if is_integer else minimum
            if value < bound or (exclusive_min and value == bound):
                comparison = "greater than" if exclusive_min else "greater than or equal to"
                field_errors.append(_bound_error(path, value, comparison, bound))
        if maximum is not None:
            bound = int(maximum) if is_integer else maximum
            if value > bound or (exclusive_max and value == bound):
                comparison = "less than" if exclusive_max else "less than or equal to"
                field_errors.append(_bound_error(path, value, comparison, bound))
        return 0

    return check


def _bound_error(path: str, value: Any, comparison: str, bound: float) -> FieldError:
    return errors.field_invalid(
        _field_path(path), value, f"{path} in body should be {comparison} {go_numbers.format_float(bound)}"
    )


def _field_path(path: str) -> str:
    return path.removeprefix(".") or "<nil>"


def _validate_multiple_of(value: Any, factor: float, path: str, field_errors: list[FieldError]) -> None:
    if factor <= 0:
        detail = f"factor MultipleOf declared for {path} must be positive: {go_numbers.format_float(factor)}"
        display_factor = int(factor) if factor == int(factor) else factor
        field_errors.append(errors.field_invalid(_field_path(path), display_factor, detail))
        return
    if isinstance(value, int):
        is_multiple = value % int(factor) == 0
    else:
        ratio = value / factor if factor >= 1 else 1 / factor * value
        # Allow for floating-point rounding.
        is_multiple = abs(ratio - round(ratio)) < 1e-9 * max(abs(ratio), 1.0) if abs(ratio) < 1e300 else True
    if not is_multiple:
        detail = f"{path} in body should be a multiple of {go_numbers.format_float(factor)}"
        field_errors.append(errors.field_invalid(_field_path(path), value, detail))
