"""The runtime cost of calls, computed from their arguments and result.

Source: cel-go interpreter/runtimecost.go, k8s.io/apiserver/pkg/cel/library/cost.go.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, Final

from control_plane.lib.cel import limits
from control_plane.lib.cel.functions import LISTS, MAPS
from control_plane.lib.cel.values import Opaque

Rule = Callable[[Sequence[Any], Any], int]
_TEXT: Final = limits.STRING_TRAVERSAL_COST_FACTOR
_REGEX: Final = limits.REGEX_STRING_LENGTH_COST_FACTOR
_SIZED: Final = frozenset((str, bytes, *LISTS, *MAPS))


def size(value: Any) -> int:
    if type(value) in _SIZED:
        return len(value)
    if isinstance(value, Opaque):
        return int(getattr(value, "size", 1))
    return 1


def traversal(value: Any) -> int:
    """Returns the cost of traversing a value recursively."""
    kind = type(value)
    if kind is str:
        return int(len(value.encode("utf-8", "surrogatepass")) * _TEXT)
    if kind is bytes:
        return int(len(value) * _TEXT)
    if kind in LISTS:
        return sum(map(traversal, value))
    if kind in MAPS:
        return sum(traversal(key) + traversal(item) for key, item in value.items())
    return 1


def scaled(amount: float, factor: float = _TEXT) -> int:
    return math.ceil(amount * factor)


def smaller(args: Sequence[Any], result: Any) -> int:
    return scaled(min(size(args[0]), size(args[1])))


def _equality(args: Sequence[Any], result: Any) -> int:
    if isinstance(args[0], Opaque):
        return 1
    return scaled(min(size(args[0]), size(args[1])))


def _first(factor: float) -> Rule:
    return lambda args, result: scaled(size(args[0]), factor)


def _match(args: Sequence[Any], result: Any) -> int:
    return scaled(1 + size(args[0])) * scaled(size(args[1]), _REGEX)


def _selector(args: Sequence[Any], result: Any) -> int:
    length = size(args[1])
    per_requirement = limits.LIST_CREATE_BASE_COST + limits.STRUCT_CREATE_BASE_COST
    return limits.LIST_CREATE_BASE_COST + scaled(length) + scaled(length, 0.5) * per_requirement


def _contains_ip(args: Sequence[Any], result: Any) -> int:
    cost = scaled(2 * size(args[0]))
    return cost + scaled(size(args[1])) if isinstance(args[1], str) else cost


def _contains_cidr(args: Sequence[Any], result: Any) -> int:
    return _contains_ip(args, result) + scaled(size(args[0])) + 1


def _validate(args: Sequence[Any], result: Any) -> int:
    return scaled(1 + size(args[1])) * scaled(args[0].max_regex_size, _REGEX)


def _traversed(args: Sequence[Any], result: Any) -> int:
    return traversal(args[0]) if args else 0


def _added(args: Sequence[Any], result: Any) -> int:
    return scaled(size(args[0]) + size(args[1]))


def _new_list(length: int, factor: float = 1.0) -> int:
    return int(length * factor) + 1 + limits.LIST_CREATE_BASE_COST


def _flattened(args: Sequence[Any], result: Any) -> int:
    return _new_list(size(args[0]), args[1] if len(args) > 1 else 1)


def _compared(items: Any) -> int:
    """Returns the cost of comparing all pairs of elements."""
    texts = len(items) > 0 and isinstance(items[0], str | bytes)
    return _new_list(len(items) ** 2, 2.0 + _TEXT if texts else 2.0)


#: By the name of the function.
_BY_FUNCTION: Final[dict[str, Rule]] = {
    "check": lambda args, result: 350_000,
    "fieldSelector": _selector,
    "labelSelector": _selector,
    **dict.fromkeys(("isSorted", "sum", "max", "min", "indexOf", "lastIndexOf"), _traversed),
    **dict.fromkeys(
        (
            "url",
            "lowerAscii",
            "upperAscii",
            "substring",
            "trim",
            "jsonpatch.escapeKey",
            "cidr",
            "isIP",
            "isCIDR",
            "quantity",
            "isQuantity",
            "semver",
            "isSemver",
        ),
        _first(_TEXT),
    ),
    **dict.fromkeys(("replace", "split", "ip.isCanonical"), _first(2 * _TEXT)),
    "join": lambda args, result: scaled(size(result), 2 * _TEXT),
    **dict.fromkeys(
        ("sets.contains", "sets.intersects"), lambda args, result: 1 + size(args[0]) * size(args[1])
    ),
    "sets.equivalent": lambda args, result: 1 + 2 * size(args[0]) * size(args[1]),
    **dict.fromkeys(("slice", "reverse", "lists.range"), lambda args, result: _new_list(size(result))),
    "flatten": _flattened,
    **dict.fromkeys(("distinct", "sort"), lambda args, result: _compared(args[0])),
    "@sortByAssociatedKeys": lambda args, result: _compared(args[1]),
    "find": _match,
    "findAll": _match,
    "containsIP": _contains_ip,
    "containsCIDR": _contains_cidr,
    "validate": _validate,
}
#: By the id of the one overload that a call resolved to.
_BY_OVERLOAD: Final[dict[str, Rule]] = {
    **dict.fromkeys(
        (
            "string_to_bytes",
            "bytes_to_string",
            "strings_quote",
            "string_format",
        ),
        _first(_TEXT),
    ),
    **dict.fromkeys(("starts_with_string", "ends_with_string"), lambda args, result: scaled(size(args[1]))),
    "in_list": lambda args, result: size(args[1]),
    **dict.fromkeys(
        (
            f"{order}_{kind}"
            for order in ("less", "less_equals", "greater", "greater_equals")
            for kind in ("string", "bytes")
        ),
        smaller,
    ),
    "equals": _equality,
    "not_equals": smaller,
    "add_string": _added,
    "add_bytes": _added,
    "matches": _match,
    "matches_string": _match,
    "contains_string": lambda args, result: scaled(size(args[0])) * scaled(size(args[1])),
}


def rule(function: str, overloads: Sequence[str]) -> Rule | None:
    """Returns a call's cost rule, or None for a cost of one. Ambiguous calls are matched by name only."""
    if function == "ip":
        return None if list(overloads) == ["cidr_ip"] else _first(_TEXT)
    return _BY_FUNCTION.get(function) or (_BY_OVERLOAD.get(overloads[0]) if len(overloads) == 1 else None)
