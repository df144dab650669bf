"""Lists: Kubernetes' isSorted, sum, min, max, indexOf; cel-go's slice, flatten, distinct, sort, reverse,
range.

Source: k8s.io/apiserver/pkg/cel/library/lists.go, cel-go ext/lists.go (version 3).
"""

import functools
from typing import Any, Final

from control_plane.lib.cel import functions, operators
from control_plane.lib.cel.errors import EvaluationError
from control_plane.lib.cel.types import (
    BOOL,
    BYTES,
    DOUBLE,
    DURATION,
    DYN,
    INT,
    STRING,
    TIMESTAMP,
    UINT,
    list_of,
    type_parameter,
)  # fmt: skip
from control_plane.lib.cel.values import Duration, Timestamp, Uint

_T: Final = type_parameter("T")
_LIST: Final = list_of(_T)
_SUMMABLE: Final = {
    "int": (INT, 0),
    "uint": (UINT, Uint(0)),
    "double": (DOUBLE, 0.0),
    "duration": (DURATION, Duration(0)),
}
_COMPARABLE: Final = {
    "int": INT, "uint": UINT, "double": DOUBLE, "bool": BOOL, "duration": DURATION, "timestamp": TIMESTAMP,
    "string": STRING, "bytes": BYTES,
}  # fmt: skip
_MAX_RANGE: Final = 100_000


def _is_sorted(items: list[Any]) -> bool:
    return all(not operators.greater(items[i], items[i + 1]) for i in range(len(items) - 1))


def _sum(items: list[Any], zero: Any) -> Any:
    total = zero
    for item in items:
        total = operators.add(total, item)
    return total


def _min_or_max_function(name: str, direction: int) -> functions.Implementation:
    def find_min_or_max(items: list[Any]) -> Any:
        if not items:
            raise EvaluationError(f"{name} called on empty list")
        best_item = items[0]
        for item in items[1:]:
            if operators.compare(item, best_item) == direction:
                best_item = item
        return best_item

    return find_min_or_max


def _index_of(items: list[Any], target: Any) -> int:
    for index, item in enumerate(items):
        if operators.equal(item, target):
            return index
    return -1


def _last_index_of(items: list[Any], target: Any) -> int:
    for index in range(len(items) - 1, -1, -1):
        if operators.equal(items[index], target):
            return index
    return -1


def _slice(items: list[Any], start: int, end: int) -> list[Any]:
    if start < 0 or end < 0:
        raise EvaluationError(f"cannot slice({start}, {end}), negative indexes not supported")
    if start > end:
        raise EvaluationError(
            f"cannot slice({start}, {end}), start index must be less than or equal to end index"
        )
    if end > len(items):
        raise EvaluationError(f"cannot slice({start}, {end}), list is length {len(items)}")
    return items[start:end]


def _flatten(items: list[Any], depth: int = 1) -> list[Any]:
    if depth < 0:
        raise EvaluationError("level must be non-negative")
    output: list[Any] = []
    for item in items:
        if type(item) in functions.LISTS and depth > 0:
            output += _flatten(item, depth - 1) if depth > 1 else item
        else:
            output.append(item)
    return output


def _distinct(items: list[Any]) -> list[Any]:
    return list({operators.to_hashable(item): item for item in reversed(items)}.values())[::-1]


def _sort(items: list[Any]) -> list[Any]:
    return _sort_by(items, items)


def _sort_by(items: list[Any], keys: list[Any]) -> list[Any]:
    if not keys:
        return []
    key_type = type(keys[0])
    if functions.type_of(keys[0]).kind not in _COMPARABLE:
        raise EvaluationError("list elements must be comparable")
    if any(type(key) is not key_type for key in keys):
        raise EvaluationError("list elements must have the same type")

    if key_type in (Timestamp, Duration):
        keys = [key.nanoseconds for key in keys]
    elif key_type is float and any(key != key for key in keys):
        raise EvaluationError("NaN values cannot be ordered")
    sorted_indexes = sorted(range(len(items)), key=keys.__getitem__)
    return [items[index] for index in sorted_indexes]


def _range(count: int) -> list[int]:
    if count > _MAX_RANGE:
        raise EvaluationError(f"lists.range() is limited to {_MAX_RANGE} elements")
    return list(range(count))


def register(registry: functions.Registry) -> None:
    add_member = registry.add_member_function
    for name, type_ in _COMPARABLE.items():
        add_member("isSorted", f"list_{name}_is_sorted_bool", (list_of(type_),), BOOL, _is_sorted)
        add_member(
            "min", f"list_{name}_min_{name}", (list_of(type_),), type_, _min_or_max_function("min", -1)
        )
        add_member("max", f"list_{name}_max_{name}", (list_of(type_),), type_, _min_or_max_function("max", 1))
    for name, (type_, zero_value) in _SUMMABLE.items():
        add_member(
            "sum",
            f"list_{name}_sum_{name}",
            (list_of(type_),),
            type_,
            functools.partial(_sum, zero=zero_value),
        )
    add_member("indexOf", "list_a_index_of_int", (_LIST, _T), INT, _index_of)
    add_member("lastIndexOf", "list_a_last_index_of_int", (_LIST, _T), INT, _last_index_of)
    add_member("slice", "list_slice", (_LIST, INT, INT), _LIST, _slice)
    add_member("flatten", "list_flatten", (list_of(_LIST),), _LIST, _flatten)
    add_member("flatten", "list_flatten_int", (list_of(DYN), INT), list_of(DYN), _flatten)
    for name, type_ in _COMPARABLE.items():
        add_member("sort", f"list_{name}_sort", (list_of(type_),), list_of(type_), _sort)
        add_member(
            "@sortByAssociatedKeys",
            f"list_{name}_sortByAssociatedKeys",
            (_LIST, list_of(type_)),
            _LIST,
            _sort_by,
        )
    add_member("distinct", "list_distinct", (_LIST,), _LIST, _distinct)
    add_member("reverse", "list_reverse", (_LIST,), _LIST, lambda items: items[::-1])
    registry.add("lists.range", "lists_range", (INT,), list_of(INT), _range)
