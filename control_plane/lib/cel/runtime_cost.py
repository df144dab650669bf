"""The runtime cost of calls, computed from their arguments and result.

Source: cel-go interpreter/runtimecost.go, k8s.io/apiserver/pkg/cel/library/cost.go.
"""

import math
from collections.abc import Callable, Sequence
from typing import Any, Final

from control_plane.lib.cel import limits
from control_plane.lib.cel.functions import LISTS, MAPS
from control_plane.lib.cel.values import Opaque

type Rule = Callable[[Sequence[Any], Any], int]
_STRING_COST_FACTOR: Final = limits.STRING_TRAVERSAL_COST_FACTOR
_REGEX_COST_FACTOR: Final = limits.REGEX_STRING_LENGTH_COST_FACTOR
_SIZED_TYPES: Final = frozenset((str, bytes, *LISTS, *MAPS))


def size(value: Any) -> int:
    if type(value) in _SIZED_TYPES:
        return len(value)
    if isinstance(value, Opaque):
        return int(getattr(value, "size", 1))
    return 1


def traversal_cost(value: Any) -> int:
    """Returns the cost of traversing a value recursively."""
    value_type = type(value)
    if value_type is str:
        return int(len(value.encode("utf-8", "surrogatepass")) * _STRING_COST_FACTOR)
    if value_type is bytes:
        return int(len(value) * _STRING_COST_FACTOR)
    if value_type in LISTS:
        return sum(map(traversal_cost, value))
    if value_type in MAPS:
        return sum(traversal_cost(key) + traversal_cost(item) for key, item in value.items())
    return 1


def scaled_cost(amount: float, factor: float = _STRING_COST_FACTOR) -> int:
    return math.ceil(amount * factor)


def smaller_operand_cost(args: Sequence[Any], result: Any) -> int:
    return scaled_cost(min(size(args[0]), size(args[1])))


def _equality_cost(args: Sequence[Any], result: Any) -> int:
    if isinstance(args[0], Opaque):
        return 1
    return scaled_cost(min(size(args[0]), size(args[1])))


def _first_argument_rule(factor: float) -> Rule:
    return lambda args, result: scaled_cost(size(args[0]), factor)


def _regex_match_cost(args: Sequence[Any], result: Any) -> int:
    return scaled_cost(1 + size(args[0])) * scaled_cost(size(args[1]), _REGEX_COST_FACTOR)


def _selector_cost(args: Sequence[Any], result: Any) -> int:
    length = size(args[1])
    per_requirement_cost = limits.LIST_CREATE_BASE_COST + limits.STRUCT_CREATE_BASE_COST
    return (
        limits.LIST_CREATE_BASE_COST + scaled_cost(length) + scaled_cost(length, 0.5) * per_requirement_cost
    )


def _contains_ip_cost(args: Sequence[Any], result: Any) -> int:
    cost = scaled_cost(2 * size(args[0]))
    return cost + scaled_cost(size(args[1])) if isinstance(args[1], str) else cost


def _contains_cidr_cost(args: Sequence[Any], result: Any) -> int:
    return _contains_ip_cost(args, result) + scaled_cost(size(args[0])) + 1


def _format_validate_cost(args: Sequence[Any], result: Any) -> int:
    return scaled_cost(1 + size(args[1])) * scaled_cost(args[0].max_regex_size, _REGEX_COST_FACTOR)


def _target_traversal_cost(args: Sequence[Any], result: Any) -> int:
    return traversal_cost(args[0]) if args else 0


def _concatenation_cost(args: Sequence[Any], result: Any) -> int:
    return scaled_cost(size(args[0]) + size(args[1]))


def _new_list_cost(length: int, factor: float = 1.0) -> int:
    return int(length * factor) + 1 + limits.LIST_CREATE_BASE_COST


def _flatten_cost(args: Sequence[Any], result: Any) -> int:
    return _new_list_cost(size(args[0]), args[1] if len(args) > 1 else 1)


def _pairwise_comparison_cost(items: Any) -> int:
    """Returns the cost of comparing all pairs of elements."""
    has_strings = len(items) > 0 and isinstance(items[0], str | bytes)
    return _new_list_cost(len(items) ** 2, 2.0 + _STRING_COST_FACTOR if has_strings else 2.0)


#: By the name of the function.
_BY_FUNCTION: Final[dict[str, Rule]] = {
    "check": lambda args, result: 350_000,
    "fieldSelector": _selector_cost,
    "labelSelector": _selector_cost,
    **dict.fromkeys(("isSorted", "sum", "max", "min", "indexOf", "lastIndexOf"), _target_traversal_cost),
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
        _first_argument_rule(_STRING_COST_FACTOR),
    ),
    **dict.fromkeys(("replace", "split", "ip.isCanonical"), _first_argument_rule(2 * _STRING_COST_FACTOR)),
    "join": lambda args, result: scaled_cost(size(result), 2 * _STRING_COST_FACTOR),
    **dict.fromkeys(
        ("sets.contains", "sets.intersects"), lambda args, result: 1 + size(args[0]) * size(args[1])
    ),
    "sets.equivalent": lambda args, result: 1 + 2 * size(args[0]) * size(args[1]),
    **dict.fromkeys(("slice", "reverse", "lists.range"), lambda args, result: _new_list_cost(size(result))),
    "flatten": _flatten_cost,
    **dict.fromkeys(("distinct", "sort"), lambda args, result: _pairwise_comparison_cost(args[0])),
    "@sortByAssociatedKeys": lambda args, result: _pairwise_comparison_cost(args[1]),
    "find": _regex_match_cost,
    "findAll": _regex_match_cost,
    "containsIP": _contains_ip_cost,
    "containsCIDR": _contains_cidr_cost,
    "validate": _format_validate_cost,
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
        _first_argument_rule(_STRING_COST_FACTOR),
    ),
    **dict.fromkeys(
        ("starts_with_string", "ends_with_string"), lambda args, result: scaled_cost(size(args[1]))
    ),
    "in_list": lambda args, result: size(args[1]),
    **dict.fromkeys(
        (
            f"{comparison}_{type_name}"
            for comparison in ("less", "less_equals", "greater", "greater_equals")
            for type_name in ("string", "bytes")
        ),
        smaller_operand_cost,
    ),
    "equals": _equality_cost,
    "not_equals": smaller_operand_cost,
    "add_string": _concatenation_cost,
    "add_bytes": _concatenation_cost,
    "matches": _regex_match_cost,
    "matches_string": _regex_match_cost,
    "contains_string": lambda args, result: scaled_cost(size(args[0])) * scaled_cost(size(args[1])),
}


def cost_rule_for(function: str, overloads: Sequence[str]) -> Rule | None:
    """Returns a call's cost rule, or None for a cost of one. Ambiguous calls are matched by name only."""
    if function == "ip":
        return None if list(overloads) == ["cidr_ip"] else _first_argument_rule(_STRING_COST_FACTOR)
    return _BY_FUNCTION.get(function) or (_BY_OVERLOAD.get(overloads[0]) if len(overloads) == 1 else None)
