"""Statically estimates the minimum and maximum cost of an expression.

Sizes come from literals, calls and the schema. Unknown sizes are unbounded. The estimates decide which CRDs
are accepted, so every rule matches upstream, even where it seems odd.

Source: cel-go checker/cost.go.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from control_plane.lib.cel import library_cost, limits, paths, syntax
from control_plane.lib.cel.library_cost import Part
from control_plane.lib.cel.paths import NOWHERE, Path
from control_plane.lib.cel.ranges import MOST, ONE, UNBOUNDED, ZERO, Estimate, Range
from control_plane.lib.cel.types import Type

_TEXT: Final = limits.STRING_TRAVERSAL_COST_FACTOR
_REGEX: Final = limits.REGEX_STRING_LENGTH_COST_FACTOR
_LIST_COST: Final = Range(limits.LIST_CREATE_BASE_COST, limits.LIST_CREATE_BASE_COST)
_MAP_COST: Final = Range(limits.MAP_CREATE_BASE_COST, limits.MAP_CREATE_BASE_COST)
_STRUCT_COST: Final = Range(limits.STRUCT_CREATE_BASE_COST, limits.STRUCT_CREATE_BASE_COST)
_SCALARS: Final = frozenset(("bool", "double", "duration", "int", "timestamp", "uint"))
_COMPARISONS: Final = frozenset(
    ("equals", "not_equals", "less_string", "less_equals_string", "greater_string", "greater_equals_string",
     "less_bytes", "less_equals_bytes", "greater_bytes", "greater_equals_bytes")
)  # fmt: skip


def estimate(root: syntax.Node, sized_by: Type | None = None) -> Range:
    """Estimates a checked tree's cost. ``sized_by`` is the schema type that bounds value sizes."""
    return Coster(sized_by).cost(root)


class _Entries(NamedTuple):
    """The sizes of the keys (or indices) and values in a list or map that the expression builds."""

    is_list: bool
    key: Range
    value: Range

    def union(self, other: _Entries) -> _Entries:
        return _Entries(self.is_list, self.key.union(other.key), self.value.union(other.value))


class _Local(NamedTuple):
    """The known path and size of a loop or binding variable."""

    path: Path
    size: Range | None = None
    entries: _Entries | None = None


class Coster:
    """Walks a tree, adding up costs and tracking value sizes."""

    def __init__(self, sized_by: Type | None) -> None:
        self.sized_by = sized_by
        self.paths: dict[int, Path] = {}
        self.sizes: dict[int, Range] = {}
        self.entries: dict[int, _Entries] = {}
        self.locals: dict[str, list[_Local]] = {}
        #: Macros reuse nodes within one scope. Without this cache, nesting them would take exponential time.
        self.known_costs: dict[int, Range] = {}

    def cost(self, node: syntax.Node) -> Range:
        known = self.known_costs.get(id(node))
        if known is None:
            known = self.known_costs[id(node)] = self.reckoned(node)
        return known

    def reckoned(self, node: syntax.Node) -> Range:
        match node:
            case syntax.Ident():
                local = self.local(node)
                self.paths[id(node)] = paths.of_variable(node.name) if local is None else local.path
                return ONE
            case syntax.Select():
                return self.select(node)
            case syntax.Call():
                return self.call(node)
            case syntax.ListNode():
                return self.list_node(node)
            case syntax.MapNode():
                return self.map_node(node)
            case syntax.Struct():
                return self.total([field.value for field in node.fields]).plus(_STRUCT_COST)
            case syntax.Comprehension():
                return self.bind(node) if node.shape == "bind" else self.comprehension(node)
        return ZERO

    def total(self, nodes: Sequence[syntax.Node]) -> Range:
        result = ZERO
        for node in nodes:
            result = result.plus(self.cost(node))
        return result

    def select(self, node: syntax.Select) -> Range:
        if node.resolved is not None:
            self.paths[id(node)] = paths.of_variable(node.resolved)
            return ONE
        result = self.cost(node.operand)
        if node.test_only:
            return result
        if node.operand.type.kind in ("map", "struct", "param"):
            result = result.plus(ONE)
        self.paths[id(node)] = self.path(node.operand).step(node.field)
        return result

    def call(self, node: syntax.Call) -> Range:
        if node.function == "dyn":
            cost = ONE.plus(self.cost(node.args[0]))
            self.pass_on(node.args[0], node)
            return cost
        args: list[Part] = []
        arg_costs: list[Range] = []
        for arg in node.args:
            arg_costs.append(self.cost(arg))
            args.append(self.part(arg))
        if not node.overloads:
            return ZERO
        result, target = ZERO, None
        if node.target is not None:
            result = self.cost(node.target)
            target = self.part(node.target)
        own = Range(MOST, 0)
        size: Range | None = None
        for overload in node.overloads:
            estimated = self.function(node, overload, target, args, arg_costs)
            own = own.union(estimated.cost)
            if estimated.size is not None:
                size = estimated.size if size is None else size.union(estimated.size)
            if overload in ("index_list", "index_map"):
                entries = self.entries_of(node.args[0])
                size = None if entries is None else entries.value
                step = paths.ITEMS if overload == "index_list" else paths.VALUES
                self.paths[id(node)] = self.path(node.args[0]).step(step)
            if size is None:
                size = self.size(node)
        if size is not None:
            self.sizes[id(node)] = size
        return result.plus(own)

    def list_node(self, node: syntax.ListNode) -> Range:
        result, sizes = _LIST_COST, []
        for element in node.elements:
            result = result.plus(self.cost(element))
            sizes.append(self.size_or_unbounded(element))
        self.entries[id(node)] = _Entries(True, ONE, _span(sizes))
        return result

    def map_node(self, node: syntax.MapNode) -> Range:
        result, keys, values = _MAP_COST, [], []
        for entry in node.entries:
            result = result.plus(self.cost(entry.key)).plus(self.cost(entry.value))
            keys.append(self.size_or_unbounded(entry.key))
            values.append(self.size_or_unbounded(entry.value))
        self.entries[id(node)] = _Entries(False, _span(keys), _span(values))
        return result

    # --- loops and bindings ---

    def bind(self, node: syntax.Comprehension) -> Range:
        result = self.cost(node.range).plus(self.cost(node.accu_init))
        self.push(node.accu, self.known(node.accu_init))
        result = result.plus(self.cost(node.result))
        self.locals[node.accu].pop()
        self.pass_on(node.result, node)
        return result

    def comprehension(self, node: syntax.Comprehension) -> Range:
        result = self.cost(node.range).plus(self.cost(node.accu_init))
        self.push(node.accu, self.known(node.accu_init))
        variables = self.loop_variables(node)
        for name, local in variables:
            self.push(name, local)
        loop = self.cost(node.condition).plus(self.cost(node.step))
        for name, _ in variables:
            self.locals[name].pop()
        result = result.plus(self.cost(node.result))
        self.locals[node.accu].pop()
        rounds = self.size_or_unbounded(node.range)
        if isinstance(node.accu_init, syntax.Literal):
            self.sizes[id(node)] = self.size_or_unbounded(node.accu_init)
        else:
            self.sizes[id(node)] = rounds
            entries = self.entries_of(node.step)
            if entries is not None:
                self.entries[id(node)] = entries
        return result.plus(rounds.times(loop))

    def loop_variables(self, node: syntax.Comprehension) -> list[tuple[str, _Local]]:
        entries, path = self.entries_of(node.range), self.path(node.range)
        is_list = node.range.type.kind == "list" if entries is None else entries.is_list
        key = None if entries is None else entries.key
        value = None if entries is None else entries.value
        if node.var2:
            return [
                (node.var, _Local(path.step(paths.INDICES if is_list else paths.KEYS), key)),
                (node.var2, _Local(path.step(paths.ITEMS if is_list else paths.VALUES), value)),
            ]
        if is_list:
            return [(node.var, _Local(path.step(paths.ITEMS), value))]
        return [(node.var, _Local(path.step(paths.KEYS), key))]

    def push(self, name: str, local: _Local) -> None:
        self.locals.setdefault(name, []).append(local)

    # --- what is known of nodes ---

    def local(self, node: syntax.Node) -> _Local | None:
        if isinstance(node, syntax.Ident):
            found = self.locals.get(node.name)
            if found:
                return found[-1]
        return None

    def path(self, node: syntax.Node) -> Path:
        local = self.local(node)
        return self.paths.get(id(node), NOWHERE) if local is None else local.path

    def size(self, node: syntax.Node) -> Range | None:
        known = self.sizes.get(id(node))
        if known is not None:
            return known
        match node:
            case syntax.Literal():
                length = len(node.value) if isinstance(node.value, str | bytes) else 1
                return Range(length, length)
            case syntax.ListNode():
                return Range(len(node.elements), len(node.elements))
            case syntax.MapNode():
                return Range(len(node.entries), len(node.entries))
        declared = paths.size_at(self.sized_by, self.path(node))
        if declared is not None:
            self.sizes[id(node)] = declared
            return declared
        if _is_scalar(node.type):
            return ONE
        local = self.local(node)
        return None if local is None else local.size

    def size_or_unbounded(self, node: syntax.Node) -> Range:
        return self.size(node) or UNBOUNDED

    def entries_of(self, node: syntax.Node) -> _Entries | None:
        known = self.entries.get(id(node))
        if known is None:
            local = self.local(node)
            known = None if local is None else local.entries
        return known

    def known(self, node: syntax.Node) -> _Local:
        return _Local(self.path(node), self.size(node), self.entries_of(node))

    def pass_on(self, node: syntax.Node, to: syntax.Node) -> None:
        """Copies a node's size estimates to another node with the same value."""
        size, entries = self.size(node), self.entries_of(node)
        if size is not None:
            self.sizes[id(to)] = size
        if entries is not None:
            self.entries[id(to)] = entries

    def part(self, node: syntax.Node) -> Part:
        size = self.size_or_unbounded(node)
        if not node.type.parameters:
            return Part(node, size, None, UNBOUNDED)
        steps = self.path(node).parts
        item = None
        if steps and steps[0] != syntax.ACCUMULATOR:
            item = paths.size_at(self.sized_by, Path([*steps, paths.ITEMS], len(steps) + 1))
        return Part(node, size, node.type.parameters[0], item or UNBOUNDED)

    # --- calls ---

    def function(
        self, node: syntax.Call, overload: str, target: Part | None, args: list[Part], arg_costs: list[Range]
    ) -> Estimate:
        total = ZERO
        for arg_cost in arg_costs:
            total = total.plus(arg_cost)
        library = library_cost.RULES.get(node.function)
        if library is not None:
            estimated = library(overload, target, args)
            if estimated is not None:
                return Estimate(estimated.cost.plus(total), estimated.size)
        if overload in ("logical_or", "logical_and"):
            return Estimate(Range(arg_costs[0].min, total.max))
        if overload == "conditional":
            self.join_entries(node)
            cost = arg_costs[0].plus(arg_costs[1].union(arg_costs[2]))
            return Estimate(cost, args[1].size.union(args[2].size))
        if overload in ("add_string", "add_bytes", "add_list"):
            self.join_entries(node)
        own = _standard(overload, target, args)
        return Estimate(own.cost.plus(total), own.size)

    def join_entries(self, node: syntax.Call) -> None:
        one, other = (self.entries_of(arg) for arg in node.args[-2:])
        if one is not None and other is not None:
            self.entries[id(node)] = one.union(other)


def _span(sizes: Sequence[Range]) -> Range:
    if not sizes:
        return ZERO
    return Range(min(s.min for s in sizes), max(s.max for s in sizes))


def _is_scalar(type_: Type) -> bool:
    return type_.kind in _SCALARS or (type_.is_optional and _is_scalar(type_.parameters[0]))


def _standard(overload: str, target: Part | None, args: list[Part]) -> Estimate:
    """Estimates a standard function, excluding its arguments. Sizes overflow as they do upstream."""
    sizes = [arg.size for arg in args]
    match overload:
        case "string_format" if target is not None:
            return Estimate(target.size.scaled(_TEXT))
        case "string_to_bytes":
            return Estimate(sizes[0].scaled(_TEXT), Range(sizes[0].min, sizes[0].max * 4 & MOST))
        case "bytes_to_string":
            return Estimate(sizes[0].scaled(_TEXT), Range(sizes[0].min // 4, sizes[0].max))
        case "strings_quote":
            return Estimate(sizes[0].scaled(_TEXT), Range(sizes[0].min + 2, sizes[0].max * 2 + 2 & MOST))
        case "starts_with_string" | "ends_with_string":
            return Estimate(sizes[0].scaled(_TEXT))
        case "in_list":
            return Estimate(sizes[1])
        case "matches" | "matches_string":
            text, pattern = (*([target.size] if target is not None else []), *sizes)
            return Estimate(text.plus(ONE).scaled(_TEXT).times(pattern.scaled(_REGEX)))
        case "contains_string" if target is not None:
            return Estimate(target.size.scaled(_TEXT).times(sizes[0].scaled(_TEXT)))
        case "add_list":
            return Estimate(ONE, sizes[0].plus(sizes[1]))
        case "add_string" | "add_bytes":
            size = sizes[0].plus(sizes[1])
            return Estimate(size.scaled(_TEXT), size)
    if overload in _COMPARISONS:
        most = min(sizes[0].max, sizes[1].max)
        return Estimate(Range(min(most, 1), most).scaled(_TEXT))
    return Estimate(ONE)
