"""Arithmetic, comparison and equality operators, dispatched on runtime types.

Source: cel-go common/types (int.go, uint.go, double.go, ..., overflow.go), cel-spec's langdef.md.
"""

import math
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from control_plane.lib.cel import limits
from control_plane.lib.cel.errors import CostLimitExceeded, EvaluationError, no_such_overload
from control_plane.lib.cel.functions import LISTS, MAPS
from control_plane.lib.cel.types import Type
from control_plane.lib.cel.values import (
    Domains,
    Duration,
    MapList,
    ObjectValue,
    Opaque,
    Optional,
    SetList,
    Timestamp,
    Uint,
    format_double,
)
lazy from control_plane.lib.cel.functions import type_of

_MIN_INT: Final = -(2**63)
_MAX_INT: Final = 2**63 - 1
_MAX_UINT: Final = 2**64 - 1
_NUMBERS: Final = frozenset((int, float, Uint))
_SCALAR_TYPES: Final = frozenset((str, int, bool, float, bytes, Uint, type(None), Timestamp, Duration))
_ORDERED: Final = frozenset((str, int, bool, bytes, Uint))


def _checked_int(value: int) -> int:
    if not _MIN_INT <= value <= _MAX_INT:
        raise EvaluationError("integer overflow")
    return value


def _checked_uint(value: int) -> Uint:
    if not 0 <= value <= _MAX_UINT:
        raise EvaluationError("unsigned integer overflow")
    return Uint(value)


def add(left: Any, right: Any) -> Any:
    left_type, right_kind = type(left), type(right)
    if left_type is right_kind:
        if left_type is int:
            return _checked_int(left + right)
        if left_type in (str, float, bytes):
            return left + right
        if left_type is Uint:
            return _checked_uint(int(left) + int(right))
        if left_type is Duration:
            return Duration(_checked_int(left.nanoseconds + right.nanoseconds))
    if left_type in LISTS and right_kind in LISTS:
        return _add_lists(left, right)
    if left_type is Timestamp and right_kind is Duration:
        return Timestamp(left.nanoseconds + right.nanoseconds, left.offset)
    if left_type is Duration and right_kind is Timestamp:
        return Timestamp(left.nanoseconds + right.nanoseconds, right.offset)
    raise no_such_overload()


def _add_lists(left: list[Any], right: list[Any]) -> list[Any]:
    """Concatenates lists. Sets drop duplicates, and map lists replace elements with the same key."""
    if len(left) + len(right) > limits.MAX_ELEMENTS:
        raise CostLimitExceeded
    if type(left) is SetList:
        seen = set(map(to_hashable, left))
        added_by_key = {to_hashable(item): item for item in right}
        return SetList([*left, *(item for key, item in added_by_key.items() if key not in seen)])
    if type(left) is MapList:
        merged_by_key = {_map_list_key(item, left.keys): item for item in left}
        merged_by_key.update((_map_list_key(item, left.keys), item) for item in right)
        result = MapList(merged_by_key.values())
        result.keys = left.keys
        return result
    return [*left, *right]


def _map_list_key(item: Any, keys: tuple[str, ...]) -> Any:
    if not isinstance(item, dict):
        return to_hashable(item)
    return tuple(to_hashable(item.get(key)) for key in keys)


def to_hashable(value: Any) -> Any:
    """Something hashable that is equal for equal values, and for them only."""
    value_type = type(value)
    if value_type is str:
        return value
    if value_type is bool or value_type is bytes:
        return (value_type, value)
    if value_type in _NUMBERS:
        # Numbers of all types are equal by value, and not-a-number is equal to nothing.
        return ("number", int(value) if value_type is Uint else value) if value == value else object()
    if value_type in LISTS:
        items = [to_hashable(item) for item in value]
        return ("list", tuple(items) if value_type is list else frozenset(Counter(items).items()))
    if value_type in MAPS:
        return ("map", frozenset((to_hashable(key), to_hashable(item)) for key, item in value.items()))
    if value_type is Optional:
        return ("optional", value.present, to_hashable(value.value) if value.present else None)
    if value_type is Type:
        return ("type", value.runtime_name)
    return (value_type, value)


def subtract(left: Any, right: Any) -> Any:
    left_type, right_kind = type(left), type(right)
    if left_type is right_kind:
        if left_type is int:
            return _checked_int(left - right)
        if left_type is float:
            return left - right
        if left_type is Uint:
            return _checked_uint(int(left) - int(right))
        if left_type is Duration or left_type is Timestamp:
            return Duration(_checked_int(left.nanoseconds - right.nanoseconds))
    if left_type is Timestamp and right_kind is Duration:
        return Timestamp(left.nanoseconds - right.nanoseconds, left.offset)
    raise no_such_overload()


def multiply(left: Any, right: Any) -> Any:
    left_type = type(left)
    if left_type is type(right):
        if left_type is int:
            return _checked_int(left * right)
        if left_type is float:
            return left * right
        if left_type is Uint:
            return _checked_uint(int(left) * int(right))
    raise no_such_overload()


def divide(left: Any, right: Any) -> Any:
    left_type = type(left)
    if left_type is type(right):
        if left_type is float:
            if right == 0:
                if left == 0 or left != left:
                    return math.nan
                return math.copysign(math.inf, left) * math.copysign(1.0, right)
            return left / right
        if left_type is int or left_type is Uint:
            if right == 0:
                raise EvaluationError("division by zero")
            quotient = abs(int(left)) // abs(int(right))
            if left_type is Uint:
                return Uint(quotient)
            return _checked_int(-quotient if (left < 0) != (right < 0) else quotient)
    raise no_such_overload()


def modulo(left: Any, right: Any) -> Any:
    left_type = type(left)
    if left_type is type(right) and (left_type is int or left_type is Uint):
        if right == 0:
            raise EvaluationError("modulus by zero")
        if left_type is int and left == _MIN_INT and right == -1:
            raise EvaluationError("integer overflow")
        remainder = abs(int(left)) % abs(int(right))
        if left_type is Uint:
            return Uint(remainder)
        return -remainder if left < 0 else remainder
    raise no_such_overload()


def negate(value: Any) -> Any:
    if type(value) is int:
        return _checked_int(-value)
    if type(value) is float:
        return -value
    raise no_such_overload()


def logical_not(value: Any) -> Any:
    if value is True:
        return False
    if value is False:
        return True
    raise no_such_overload()


def compare(left: Any, right: Any) -> int:
    """Orders two values, returning -1, 0 or 1."""
    left_type, right_kind = type(left), type(right)
    if left_type is right_kind and left_type in _ORDERED:
        return -1 if left < right else int(left != right)
    if left_type in _NUMBERS and right_kind in _NUMBERS:
        if left != left or right != right:
            raise EvaluationError("NaN values cannot be ordered")
        return -1 if left < right else int(left != right)
    if left_type is right_kind and (left_type is Timestamp or left_type is Duration):
        left_value, right_value = left.nanoseconds, right.nanoseconds
        return -1 if left_value < right_value else int(left_value != right_value)
    if left_type is right_kind and isinstance(left, Opaque) and hasattr(left, "compare"):
        result: int = left.compare(right)
        return result
    raise no_such_overload()


def less(left: Any, right: Any) -> bool:
    if type(left) is type(right) and type(left) in _ORDERED:
        return bool(left < right)
    return compare(left, right) < 0


def less_equals(left: Any, right: Any) -> bool:
    if type(left) is type(right) and type(left) in _ORDERED:
        return bool(left <= right)
    return compare(left, right) <= 0


def greater(left: Any, right: Any) -> bool:
    if type(left) is type(right) and type(left) in _ORDERED:
        return bool(left > right)
    return compare(left, right) > 0


def greater_equals(left: Any, right: Any) -> bool:
    if type(left) is type(right) and type(left) in _ORDERED:
        return bool(left >= right)
    return compare(left, right) >= 0


def equal(left: Any, right: Any) -> bool:
    """Numbers of any type are equal by value; values of different types are not."""
    left_type, right_kind = type(left), type(right)
    if left_type is right_kind and left_type in _SCALAR_TYPES:
        return bool(left == right)
    if left_type in _NUMBERS:
        return right_kind in _NUMBERS and left == right
    if left_type in LISTS:
        return right_kind in LISTS and _equal_lists(left, right)
    if left_type in MAPS:
        return right_kind in MAPS and _equal_maps(left, right)
    if left_type is Optional:
        if right_kind is not Optional or left.present != right.present:
            return False
        return not left.present or equal(left.value, right.value)
    if left_type is right_kind:
        if left_type is Type:
            return bool(left.runtime_name == right.runtime_name)
        return isinstance(left, Opaque) and left == right
    return False


def not_equal(left: Any, right: Any) -> bool:
    return not equal(left, right)


def _equal_lists(left: list[Any], right: list[Any]) -> bool:
    if len(left) != len(right):
        return False
    if type(left) is not list or type(right) is not list:
        return Counter(map(to_hashable, left)) == Counter(map(to_hashable, right))
    return all(map(equal, left, right))


def _equal_maps(left: dict[Any, Any], right: dict[Any, Any]) -> bool:
    if len(left) != len(right):
        return False
    if type(left) is ObjectValue and type(right) is ObjectValue and left.type != right.type:
        return False
    return all(key in right and equal(value, right[key]) for key, value in left.items())


def contains(element: Any, aggregate: Any) -> bool:
    """Implements `element in aggregate`."""
    if type(aggregate) in LISTS:
        if type(element) is str:
            return element in aggregate
        return any(equal(element, item) for item in aggregate)
    if type(aggregate) in MAPS:
        if type(element) is str:
            return element in aggregate
        return any(equal(element, key) for key in aggregate)
    raise no_such_overload()


def index(operand: Any, key: Any) -> Any:
    """Implements `operand[key]`. An operand or key of the wrong type counts as a missing key."""
    found, value = lookup_key(operand, key)
    if found:
        return value
    if type(operand) in LISTS:
        raise EvaluationError(f"index out of bounds: {format_value(key)}")
    raise EvaluationError(f"no such key: {format_value(key)}")


def lookup_key(operand: Any, key: Any) -> tuple[bool, Any]:
    """Looks up a key or index and returns (found, value)."""
    if type(operand) in MAPS:
        if type(key) is str:
            return (True, operand[key]) if key in operand else (type(operand) is Domains, {})
        for candidate, value in operand.items():
            if equal(candidate, key):
                return True, value
        return False, None
    if type(operand) in LISTS:
        position = _to_list_index(key)
        if 0 <= position < len(operand):
            return True, operand[position]
    return False, None


def _to_list_index(key: Any) -> int:
    if type(key) is int or type(key) is Uint:
        return int(key)
    if type(key) is float and key == key and abs(key) != math.inf:
        if key == int(key):
            return int(key)
        raise EvaluationError(f"unsupported index value {format_value(key)} in list")
    raise EvaluationError(f"unsupported index type '{type_of(key).runtime_name}' in list")


def format_value(value: Any) -> str:
    """Formats a value for an error message."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float):
        return format_double(value)
    if isinstance(value, Uint):
        return str(int(value))
    if value is None:
        return "null"
    return value.runtime_name if isinstance(value, Type) else str(value)


OPERATORS: Final[dict[str, Callable[..., Any]]] = {
    "_+_": add,
    "_-_": subtract,
    "_*_": multiply,
    "_/_": divide,
    "_%_": modulo,
    "-_": negate,
    "!_": logical_not,
    "_<_": less,
    "_<=_": less_equals,
    "_>_": greater,
    "_>=_": greater_equals,
    "_==_": equal,
    "_!=_": not_equal,
    "@in": contains,
}
