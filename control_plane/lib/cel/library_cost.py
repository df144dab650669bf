"""Static cost estimates for Kubernetes' library functions.

Source: k8s.io/apiserver/pkg/cel/library/cost.go, cel-go ext/sets.go, ext/lists.go.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from control_plane.lib.cel import limits, syntax
from control_plane.lib.cel.ranges import MAX_VALUE, ONE, ZERO, Estimate, Range
from control_plane.lib.cel.types import Type

_STRING_COST_FACTOR: Final = limits.STRING_TRAVERSAL_COST_FACTOR
_REGEX_COST_FACTOR: Final = limits.REGEX_STRING_LENGTH_COST_FACTOR
_LIST_COST: Final = Range(limits.LIST_CREATE_BASE_COST, limits.LIST_CREATE_BASE_COST)
#: The longest regular expression behind a named format.
MAX_FORMAT_REGEX_SIZE: Final = 128
MAX_FORMAT_SIZE: Final = 64


class Operand(NamedTuple):
    """A call's target or argument with its size. ``element`` is a list's element type, or None."""

    node: syntax.Node
    size: Range
    element: Type | None
    element_size: Range


#: Estimates a call from its overload, target and arguments, or returns None to use the standard rules.
type Rule = Callable[[str, Operand | None, Sequence[Operand]], Estimate | None]


def _fixed_cost_rule(cost: Range) -> Rule:
    return lambda overload, target, args: Estimate(cost)


def _estimate_selector(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    length = args[0].size
    per_requirement_cost = float(limits.LIST_CREATE_BASE_COST + limits.STRUCT_CREATE_BASE_COST)
    requirements = length.scaled(0.5).scaled(per_requirement_cost)
    return Estimate(_LIST_COST.plus(length.scaled(_STRING_COST_FACTOR)).plus(requirements))


def _estimate_traversal(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    """Estimates a function that traverses a list or string."""
    if target is None:
        return None
    if target.element is None:
        return Estimate(target.size.scaled(_STRING_COST_FACTOR))
    cost = ONE
    if target.element.kind in ("string", "bytes"):
        cost = cost.plus(target.element_size.scaled(_STRING_COST_FACTOR))
    return Estimate(target.size.times(cost))


def _argument_size_rule(factor: float, *, with_size: bool = False) -> Rule:
    def estimate_by_argument_size(
        overload: str, target: Operand | None, args: Sequence[Operand]
    ) -> Estimate | None:
        if not args:
            return None
        return Estimate(args[0].size.scaled(factor), args[0].size if with_size else None)

    return estimate_by_argument_size


def _estimate_target_traversal(
    overload: str, target: Operand | None, args: Sequence[Operand]
) -> Estimate | None:
    return None if target is None else Estimate(target.size.scaled(_STRING_COST_FACTOR), target.size)


def _estimate_url_part(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    return Estimate(ONE, None if target is None else target.size)


def _estimate_replace(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    if target is None or len(args) < 2:
        return None
    size, old, new = target.size, args[0].size, args[1].size
    if old.min == 0:
        max_count, max_retained = min(size.max + 1, MAX_VALUE), size.max
    elif new.max <= old.min:
        max_count, max_retained = 0, size.max
    else:
        max_count, max_retained = -(-size.max // old.min), 0
    if old.max == 0:
        min_count, min_retained = size.min + 1, size.min
    elif old.max <= new.min:
        min_count, min_retained = 0, size.min
    else:
        min_count, min_retained = -(-size.min // old.max), 0
    result_size = Range(min_count, max_count).times(new).plus(Range(min_retained, max_retained))
    return Estimate(size.scaled(2 * _STRING_COST_FACTOR), result_size)


def _estimate_split(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    if target is None:
        return None
    max_count = target.size.max
    if len(args) > 1 and isinstance(args[1].node, syntax.Literal) and isinstance(args[1].node.value, int):
        max_count = args[1].node.value & MAX_VALUE
    return Estimate(target.size.scaled(2 * _STRING_COST_FACTOR), Range(0, max_count))


def _estimate_join(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    if target is None:
        return None
    count = target.size
    size = ZERO if target.element is None else count.times(target.element_size)
    if args:
        separators = Range(max(count.min - 1, 0), max(count.max - 1, 0))
        size = size.plus(args[0].size.times(separators))
    return Estimate(size.scaled(_STRING_COST_FACTOR), size)


def _estimate_find(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    if target is None or not args:
        return None
    pattern = args[0].size.scaled(_REGEX_COST_FACTOR)
    cost = target.size.plus(ONE).scaled(_STRING_COST_FACTOR).times(pattern)
    return Estimate(cost, Range(0, target.size.max))


def _estimate_ip(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    if overload == "cidr_ip":
        return Estimate(ONE)
    return _argument_size_rule(_STRING_COST_FACTOR)(overload, target, args)


def _cidr_contains_rule(takes_cidr: bool) -> Rule:
    address = Range(4, 16)

    def estimate_cidr_contains(
        overload: str, target: Operand | None, args: Sequence[Operand]
    ) -> Estimate | None:
        result = address.plus(address).scaled(_STRING_COST_FACTOR)
        if takes_cidr:
            result = result.plus(address.scaled(_STRING_COST_FACTOR)).plus(ONE)
        if overload.endswith("_string"):
            result = result.plus(args[0].size.scaled(_STRING_COST_FACTOR))
        return Estimate(result)

    return estimate_cidr_contains


def _estimate_format_validate(
    overload: str, target: Operand | None, args: Sequence[Operand]
) -> Estimate | None:
    return Estimate(
        args[0].size.scaled(_STRING_COST_FACTOR).scaled(MAX_FORMAT_REGEX_SIZE * _REGEX_COST_FACTOR)
    )


def _estimate_equality(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    left, right = (arg.node.type for arg in args)
    if left != right or left.kind not in ("opaque", "struct"):
        return None
    if left.name == "kubernetes.NamedFormat":
        return Estimate(Range(1, MAX_FORMAT_SIZE).scaled(_STRING_COST_FACTOR))
    if left.name == "kubernetes.URL":
        # Only the right operand's size counts, and an unknown size counts as 1.
        max_size = args[1].size.max
        return Estimate(Range(1, 1 if max_size == MAX_VALUE else max_size).scaled(_STRING_COST_FACTOR))
    if left.name in _CONSTANT_EQUALITY:
        return Estimate(ONE)
    return None


# --- cel-go's own libraries: sizes of lists they make, and a call's cost of 1 ---


def _set_operation_rule(factor: float) -> Rule:
    def estimate_set_operation(
        overload: str, target: Operand | None, args: Sequence[Operand]
    ) -> Estimate | None:
        return Estimate(args[0].size.times(args[1].size).scaled(factor).plus(ONE))

    return estimate_set_operation


def _estimate_new_list(size: Range, factor: float = 1.0) -> Estimate:
    return Estimate(size.scaled(factor).plus(ONE).plus(_LIST_COST), size)


def _int_literal_or_default(part: Operand, default: int) -> int:
    node = part.node
    if isinstance(node, syntax.Literal) and type(node.value) is int:
        return max(node.value, 0)
    return default


def _estimate_slice(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    if target is None:
        return None
    count = (
        _int_literal_or_default(args[1], target.size.max) - _int_literal_or_default(args[0], 0)
    ) & MAX_VALUE
    return _estimate_new_list(Range(count, count))


def _estimate_range(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    count = _int_literal_or_default(args[0], MAX_VALUE)
    return _estimate_new_list(Range(count, count))


def _estimate_reverse(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    return None if target is None else _estimate_new_list(target.size)


def _estimate_flatten(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    depth = _int_literal_or_default(args[0], MAX_VALUE) if args else 1
    return None if target is None else _estimate_new_list(target.size, float(depth))


def _estimate_distinct(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    return None if target is None else _estimate_new_list(target.size.times(target.size), 2.0)


def _estimate_sort(overload: str, target: Operand | None, args: Sequence[Operand]) -> Estimate | None:
    """Estimates sorting a list, optionally by the keys in the argument."""
    keys = args[0] if args else target
    if keys is None:
        return None
    has_string_items = overload.startswith(("list_string_", "list_bytes_"))
    return _estimate_new_list(
        keys.size.times(keys.size), 2.0 + _STRING_COST_FACTOR if has_string_items else 2.0
    )


_CONSTANT_EQUALITY: Final = frozenset(
    ("net.IP", "net.CIDR", "kubernetes.Quantity", "kubernetes.Semver",
     "kubernetes.authorization.Authorizer", "kubernetes.authorization.PathCheck",
     "kubernetes.authorization.GroupCheck", "kubernetes.authorization.ResourceCheck",
     "kubernetes.authorization.Decision")
)  # fmt: skip
_NOMINAL_COST_FUNCTIONS: Final = (
    "serviceAccount", "path", "group", "resource", "subresource", "namespace", "name", "allowed", "reason",
    "error", "errored", "masked", "prefixLength", "family", "isUnspecified", "isLoopback",
    "isLinkLocalMulticast", "isLinkLocalUnicast", "isGlobalUnicast", "format.named", "sign", "asInteger",
    "isInteger", "asApproximateFloat", "isGreaterThan", "isLessThan", "compareTo", "add", "sub", "major",
    "minor", "patch",
)  # fmt: skip
_URL_PART_FUNCTIONS: Final = ("getScheme", "getHostname", "getHost", "getPort", "getEscapedPath", "getQuery")
RULES: Final[dict[str, Rule]] = {
    "check": _fixed_cost_rule(Range(350_000, 350_000)),
    **dict.fromkeys(_NOMINAL_COST_FUNCTIONS, _fixed_cost_rule(ONE)),
    **dict.fromkeys(_URL_PART_FUNCTIONS, _estimate_url_part),
    **dict.fromkeys(("fieldSelector", "labelSelector"), _estimate_selector),
    **dict.fromkeys(("isSorted", "sum", "max", "min", "indexOf", "lastIndexOf"), _estimate_traversal),
    **dict.fromkeys(("url", "jsonpatch.escapeKey"), _argument_size_rule(_STRING_COST_FACTOR, with_size=True)),
    **dict.fromkeys(
        ("cidr", "isIP", "isCIDR", "quantity", "isQuantity", "semver", "isSemver"),
        _argument_size_rule(_STRING_COST_FACTOR),
    ),
    **dict.fromkeys(("lowerAscii", "upperAscii", "substring", "trim"), _estimate_target_traversal),
    "ip.isCanonical": _argument_size_rule(2 * _STRING_COST_FACTOR),
    "replace": _estimate_replace,
    "split": _estimate_split,
    "join": _estimate_join,
    **dict.fromkeys(("sets.contains", "sets.intersects"), _set_operation_rule(1.0)),
    "sets.equivalent": _set_operation_rule(2.0),
    "slice": _estimate_slice,
    "lists.range": _estimate_range,
    "reverse": _estimate_reverse,
    "flatten": _estimate_flatten,
    "distinct": _estimate_distinct,
    **dict.fromkeys(("sort", "@sortByAssociatedKeys"), _estimate_sort),
    "find": _estimate_find,
    "findAll": _estimate_find,
    "ip": _estimate_ip,
    "containsIP": _cidr_contains_rule(False),
    "containsCIDR": _cidr_contains_rule(True),
    "validate": _estimate_format_validate,
    "_==_": _estimate_equality,
}
