"""Static cost estimates for Kubernetes' library functions.

Source: k8s.io/apiserver/pkg/cel/library/cost.go, cel-go ext/sets.go, ext/lists.go.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from control_plane.lib.cel import limits, syntax
from control_plane.lib.cel.ranges import MOST, ONE, ZERO, Estimate, Range
from control_plane.lib.cel.types import Type

_TEXT: Final = limits.STRING_TRAVERSAL_COST_FACTOR
_REGEX: Final = limits.REGEX_STRING_LENGTH_COST_FACTOR
_LIST_COST: Final = Range(limits.LIST_CREATE_BASE_COST, limits.LIST_CREATE_BASE_COST)
#: The longest regular expression behind a named format.
MAX_FORMAT_REGEX_SIZE: Final = 128
MAX_FORMAT_SIZE: Final = 64


class Part(NamedTuple):
    """A call's target or argument with its size. ``element`` is a list's element type, or None."""

    node: syntax.Node
    size: Range
    element: Type | None
    element_size: Range


#: Estimates a call from its overload, target and arguments, or returns None to use the standard rules.
Rule = Callable[[str, Part | None, Sequence[Part]], Estimate | None]


def _fixed(cost: Range) -> Rule:
    return lambda overload, target, args: Estimate(cost)


def _selector(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    length = args[0].size
    per_requirement = float(limits.LIST_CREATE_BASE_COST + limits.STRUCT_CREATE_BASE_COST)
    requirements = length.scaled(0.5).scaled(per_requirement)
    return Estimate(_LIST_COST.plus(length.scaled(_TEXT)).plus(requirements))


def _each(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    """Estimates a function that traverses a list or string."""
    if target is None:
        return None
    if target.element is None:
        return Estimate(target.size.scaled(_TEXT))
    cost = ONE
    if target.element.kind in ("string", "bytes"):
        cost = cost.plus(target.element_size.scaled(_TEXT))
    return Estimate(target.size.times(cost))


def _argument(factor: float, *, with_size: bool = False) -> Rule:
    def cost(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
        if not args:
            return None
        return Estimate(args[0].size.scaled(factor), args[0].size if with_size else None)

    return cost


def _target(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    return None if target is None else Estimate(target.size.scaled(_TEXT), target.size)


def _replace(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    if target is None or len(args) < 2:
        return None
    size, old, new = target.size, args[0].size, args[1].size
    if old.min == 0:
        most, kept_most = min(size.max + 1, MOST), size.max
    elif new.max <= old.min:
        most, kept_most = 0, size.max
    else:
        most, kept_most = -(-size.max // old.min), 0
    if old.max == 0:
        least, kept_least = size.min + 1, size.min
    elif old.max <= new.min:
        least, kept_least = 0, size.min
    else:
        least, kept_least = -(-size.min // old.max), 0
    made = Range(least, most).times(new).plus(Range(kept_least, kept_most))
    return Estimate(size.scaled(2 * _TEXT), made)


def _split(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    if target is None:
        return None
    most = target.size.max
    if len(args) > 1 and isinstance(args[1].node, syntax.Literal) and isinstance(args[1].node.value, int):
        most = args[1].node.value & MOST
    return Estimate(target.size.scaled(2 * _TEXT), Range(0, most))


def _join(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    if target is None:
        return None
    count = target.size
    size = ZERO if target.element is None else count.times(target.element_size)
    if args:
        between = Range(max(count.min - 1, 0), max(count.max - 1, 0))
        size = size.plus(args[0].size.times(between))
    return Estimate(size.scaled(_TEXT), size)


def _find(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    if target is None or not args:
        return None
    pattern = args[0].size.scaled(_REGEX)
    cost = target.size.plus(ONE).scaled(_TEXT).times(pattern)
    return Estimate(cost, Range(0, target.size.max))


def _ip(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    if overload == "cidr_ip":
        return Estimate(ONE)
    return _argument(_TEXT)(overload, target, args)


def _contains(nested: bool) -> Rule:
    address = Range(4, 16)

    def cost(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
        result = address.plus(address).scaled(_TEXT)
        if nested:
            result = result.plus(address.scaled(_TEXT)).plus(ONE)
        if overload.endswith("_string"):
            result = result.plus(args[0].size.scaled(_TEXT))
        return Estimate(result)

    return cost


def _validate(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    return Estimate(args[0].size.scaled(_TEXT).scaled(MAX_FORMAT_REGEX_SIZE * _REGEX))


def _equality(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    left, right = (arg.node.type for arg in args)
    if left != right or left.kind not in ("opaque", "struct"):
        return None
    if left.name == "kubernetes.NamedFormat":
        return Estimate(Range(1, MAX_FORMAT_SIZE).scaled(_TEXT))
    if left.name == "kubernetes.URL":
        # Only the right operand's size counts, and an unknown size counts as 1.
        most = args[1].size.max
        return Estimate(Range(1, 1 if most == MOST else most).scaled(_TEXT))
    if left.name in _CONSTANT_EQUALITY:
        return Estimate(ONE)
    return None


# --- cel-go's own libraries: sizes of lists they make, and a call's cost of 1 ---


def _sets(factor: float) -> Rule:
    def cost(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
        return Estimate(args[0].size.times(args[1].size).scaled(factor).plus(ONE))

    return cost


def _new_list(size: Range, factor: float = 1.0) -> Estimate:
    return Estimate(size.scaled(factor).plus(ONE).plus(_LIST_COST), size)


def _number(part: Part, otherwise: int) -> int:
    node = part.node
    if isinstance(node, syntax.Literal) and type(node.value) is int:
        return max(node.value, 0)
    return otherwise


def _slice(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    if target is None:
        return None
    count = (_number(args[1], target.size.max) - _number(args[0], 0)) & MOST
    return _new_list(Range(count, count))


def _range(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    count = _number(args[0], MOST)
    return _new_list(Range(count, count))


def _reverse(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    return None if target is None else _new_list(target.size)


def _flatten(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    depth = _number(args[0], MOST) if args else 1
    return None if target is None else _new_list(target.size, float(depth))


def _distinct(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    return None if target is None else _new_list(target.size.times(target.size), 2.0)


def _sort(overload: str, target: Part | None, args: Sequence[Part]) -> Estimate | None:
    """Estimates sorting a list, optionally by the keys in the argument."""
    keys = args[0] if args else target
    if keys is None:
        return None
    texts = overload.startswith(("list_string_", "list_bytes_"))
    return _new_list(keys.size.times(keys.size), 2.0 + _TEXT if texts else 2.0)


_CONSTANT_EQUALITY: Final = frozenset(
    ("net.IP", "net.CIDR", "kubernetes.Quantity", "kubernetes.Semver",
     "kubernetes.authorization.Authorizer", "kubernetes.authorization.PathCheck",
     "kubernetes.authorization.GroupCheck", "kubernetes.authorization.ResourceCheck",
     "kubernetes.authorization.Decision")
)  # fmt: skip
_NOMINAL: Final = (
    "serviceAccount", "path", "group", "resource", "subresource", "namespace", "name", "allowed", "reason",
    "error", "errored", "masked", "prefixLength", "family", "isUnspecified", "isLoopback",
    "isLinkLocalMulticast", "isLinkLocalUnicast", "isGlobalUnicast", "format.named", "sign", "asInteger",
    "isInteger", "asApproximateFloat", "isGreaterThan", "isLessThan", "compareTo", "add", "sub", "major",
    "minor", "patch", "getScheme", "getHostname", "getHost", "getPort", "getEscapedPath", "getQuery",
)  # fmt: skip
RULES: Final[dict[str, Rule]] = {
    "check": _fixed(Range(350_000, 350_000)),
    **dict.fromkeys(_NOMINAL, _fixed(ONE)),
    **dict.fromkeys(("fieldSelector", "labelSelector"), _selector),
    **dict.fromkeys(("isSorted", "sum", "max", "min", "indexOf", "lastIndexOf"), _each),
    **dict.fromkeys(("url", "jsonpatch.escapeKey"), _argument(_TEXT, with_size=True)),
    **dict.fromkeys(
        ("cidr", "isIP", "isCIDR", "quantity", "isQuantity", "semver", "isSemver"), _argument(_TEXT)
    ),
    **dict.fromkeys(("lowerAscii", "upperAscii", "substring", "trim"), _target),
    "ip.isCanonical": _argument(2 * _TEXT),
    "replace": _replace,
    "split": _split,
    "join": _join,
    **dict.fromkeys(("sets.contains", "sets.intersects"), _sets(1.0)),
    "sets.equivalent": _sets(2.0),
    "slice": _slice,
    "lists.range": _range,
    "reverse": _reverse,
    "flatten": _flatten,
    "distinct": _distinct,
    **dict.fromkeys(("sort", "@sortByAssociatedKeys"), _sort),
    "find": _find,
    "findAll": _find,
    "ip": _ip,
    "containsIP": _contains(False),
    "containsCIDR": _contains(True),
    "validate": _validate,
    "_==_": _equality,
}
