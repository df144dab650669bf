"""Validates numbers. As upstream does, it rejects every value if a bound does not fit the type and format.

Source: k8s.io/kube-openapi pkg/validation/validate (validator.go, values.go).
"""

from collections.abc import Callable
from typing import Any, Final

from control_plane.api import errors, go_numbers
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import schemas

type Check = Callable[[Any, str, list[FieldError], Any], int]

_INT32: Final = range(-(1 << 31), 1 << 31)
_INT64: Final = range(-(1 << 63), 1 << 63)
#: The smallest number that rounds to infinity as a 32-bit float.
_FLOAT32_OVERFLOW: Final = float(2**128 - 2**103)
_BOUNDS: Final = {"multipleOf": "MultipleOf", "minimum": "Minimum boundary", "maximum": "Maximum boundary"}


def _fits(value: float, schema_type: str, format_name: str) -> bool:
    if schema_type == "integer":
        return int(value) == value and int(value) in (_INT32 if format_name == "int32" else _INT64)
    return format_name != "float" or abs(value) < _FLOAT32_OVERFLOW


def compile_number_validator(schema: Object, *, fractions: bool) -> Check | None:
    """Compiles the numeric checks, for floats if ``fractions`` is set and otherwise for integers."""
    schema_type, format_name = schema.get("type") or "", schemas.effective_format(schema)
    bounds = _compile_bounds_check(schema)
    unfit_bounds = [
        subject
        for keyword, subject in _BOUNDS.items()
        if schema.get(keyword) is not None and not _fits(float(schema[keyword]), schema_type, format_name)
    ]
    may_overflow = format_name in ("int32", "float") or (fractions and schema_type == "integer")
    if not unfit_bounds and not may_overflow:
        return bounds
    description = f"{schema_type} with format {format_name}" if format_name else "integer (default format)"

    def check(value: Any, path: str, field_errors: list[FieldError], old: Any) -> int:
        for subject in unfit_bounds if _fits(value, schema_type, format_name) else ("Checked", *unfit_bounds):
            detail = f"{subject} value must be of type {description} in {path}"
            field_errors.append(errors.field_invalid("<nil>", "", detail))
        return 0 if bounds is None else bounds(value, path, field_errors, old)

    return check


def _compile_bounds_check(schema: Object) -> Check | None:
    bounds = [schema.get(keyword) for keyword in _BOUNDS]
    if bounds == [None, None, None]:
        return None
    # Upstream truncates the bounds of the type `number` before it compares them with an integer.
    is_truncated = schema.get("type") != "integer"
    integer_bounds = [int(bound) if is_truncated and bound is not None else bound for bound in bounds]
    exclusive_max, exclusive_min = bool(schema.get("exclusiveMaximum")), bool(schema.get("exclusiveMinimum"))

    def check(value: Any, path: str, field_errors: list[FieldError], old: Any) -> int:
        factor, minimum, maximum = integer_bounds if isinstance(value, int) else bounds
        if factor is not None:
            _validate_multiple_of(value, factor, path, field_errors)
        if minimum is not None and (value < minimum or (exclusive_min and value == minimum)):
            comparison = "greater than" if exclusive_min else "greater than or equal to"
            field_errors.append(_bound_error(path, value, comparison, minimum))
        if maximum is not None and (value > maximum or (exclusive_max and value == maximum)):
            comparison = "less than" if exclusive_max else "less than or equal to"
            field_errors.append(_bound_error(path, value, comparison, maximum))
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
    if isinstance(value, int) and factor == int(factor):
        is_multiple = value % int(factor) == 0
    else:
        ratio = value / factor if factor >= 1 else 1 / factor * value
        # Allow for floating-point rounding.
        is_multiple = abs(ratio - round(ratio)) < 1e-9 * max(abs(ratio), 1.0) if abs(ratio) < 2**53 else False
    if not is_multiple:
        detail = f"{path} in body should be a multiple of {go_numbers.format_float(factor)}"
        field_errors.append(errors.field_invalid(_field_path(path), value, detail))
