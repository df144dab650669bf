"""Statically estimates the minimum and maximum cost of an expression.

Sizes come from literals, calls and the schema. Unknown sizes are unbounded. The estimates decide which CRDs
are accepted, so every rule matches upstream, even where it seems odd.

Source: cel-go checker/cost.go.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from control_plane.lib.cel import library_cost, limits, paths, syntax
from control_plane.lib.cel.library_cost import Operand
from control_plane.lib.cel.paths import EMPTY_PATH, Path
from control_plane.lib.cel.ranges import MAX_VALUE, ONE, UNBOUNDED, ZERO, Estimate, Range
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


def estimate_cost(root: syntax.Node, sized_by: Type | None = None) -> Range:
    """Estimates a checked tree's cost. ``sized_by`` is the schema type that bounds value sizes."""
    return CostEstimator(sized_by).cached_cost(root)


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


class CostEstimator:
    """Walks a tree, adding up costs and tracking value sizes."""

    def __init__(self, sized_by: Type | None) -> None:
        self.size_schema_type = sized_by
        self.paths_by_node: dict[int, Path] = {}
        self.sizes_by_node: dict[int, Range] = {}
        self.entry_sizes_by_node: dict[int, _Entries] = {}
        self.local_variables: dict[str, list[_Local]] = {}
        #: Macros reuse nodes within one scope. Without this cache, nesting them would take exponential time.
        self.costs_by_node: dict[int, Range] = {}

    def cached_cost(self, node: syntax.Node) -> Range:
        cached_cost = self.costs_by_node.get(id(node))
        if cached_cost is None:
            cached_cost = self.costs_by_node[id(node)] = self.compute_cost(node)
        return cached_cost

    def compute_cost(self, node: syntax.Node) -> Range:
        match node:
            case syntax.Ident():
                local_variable = self.lookup_local(node)
                self.paths_by_node[id(node)] = (
                    paths.variable_path(node.name) if local_variable is None else local_variable.path
                )
                return ONE
            case syntax.Select():
                return self.select_cost(node)
            case syntax.Call():
                return self.call_cost(node)
            case syntax.ListNode():
                return self.list_cost(node)
            case syntax.MapNode():
                return self.map_cost(node)
            case syntax.Struct():
                return self.total_cost([field.value for field in node.fields]).plus(_STRUCT_COST)
            case syntax.Comprehension():
                return self.bind_cost(node) if node.macro_shape == "bind" else self.comprehension_cost(node)
        return ZERO

    def total_cost(self, nodes: Sequence[syntax.Node]) -> Range:
        result = ZERO
        for node in nodes:
            result = result.plus(self.cached_cost(node))
        return result

    def select_cost(self, node: syntax.Select) -> Range:
        if node.resolved_name is not None:
            self.paths_by_node[id(node)] = paths.variable_path(node.resolved_name)
            return ONE
        result = self.cached_cost(node.operand)
        if node.test_only:
            return result
        if node.operand.type.kind in ("map", "struct", "param"):
            result = result.plus(ONE)
        self.paths_by_node[id(node)] = self.path_of(node.operand).child(node.field)
        return result

    def call_cost(self, node: syntax.Call) -> Range:
        if node.function == "dyn":
            cost = ONE.plus(self.cached_cost(node.args[0]))
            self.copy_size_estimates(node.args[0], node)
            return cost
        args: list[Operand] = []
        arg_costs: list[Range] = []
        for arg in node.args:
            arg_costs.append(self.cached_cost(arg))
            args.append(self.operand_estimate(arg))
        if not node.overloads:
            return ZERO
        result, target = ZERO, None
        if node.target is not None:
            result = self.cached_cost(node.target)
            target = self.operand_estimate(node.target)
        overload_cost = Range(MAX_VALUE, 0)
        size: Range | None = None
        for overload in node.overloads:
            estimated_cost = self.estimate_function(node, overload, target, args, arg_costs)
            overload_cost = overload_cost.union(estimated_cost.cost)
            if estimated_cost.size is not None:
                size = estimated_cost.size if size is None else size.union(estimated_cost.size)
            if overload in ("index_list", "index_map"):
                entries = self.entry_sizes_of(node.args[0])
                size = None if entries is None else entries.value
                step = paths.ITEMS if overload == "index_list" else paths.VALUES
                self.paths_by_node[id(node)] = self.path_of(node.args[0]).child(step)
            if size is None:
                size = self.size_of(node)
        if size is not None:
            self.sizes_by_node[id(node)] = size
        return result.plus(overload_cost)

    def list_cost(self, node: syntax.ListNode) -> Range:
        result, sizes = _LIST_COST, []
        for element in node.elements:
            result = result.plus(self.cached_cost(element))
            sizes.append(self.size_or_unbounded(element))
        self.entry_sizes_by_node[id(node)] = _Entries(True, ONE, _union_of_ranges(sizes))
        return result

    def map_cost(self, node: syntax.MapNode) -> Range:
        result, keys, values = _MAP_COST, [], []
        for entry in node.entries:
            result = result.plus(self.cached_cost(entry.key)).plus(self.cached_cost(entry.value))
            keys.append(self.size_or_unbounded(entry.key))
            values.append(self.size_or_unbounded(entry.value))
        self.entry_sizes_by_node[id(node)] = _Entries(False, _union_of_ranges(keys), _union_of_ranges(values))
        return result

    # --- loops and bindings ---

    def bind_cost(self, node: syntax.Comprehension) -> Range:
        result = self.cached_cost(node.iter_range).plus(self.cached_cost(node.accu_init))
        self.push_local(node.accu_var, self.local_from_node(node.accu_init))
        result = result.plus(self.cached_cost(node.result))
        self.local_variables[node.accu_var].pop()
        self.copy_size_estimates(node.result, node)
        return result

    def comprehension_cost(self, node: syntax.Comprehension) -> Range:
        result = self.cached_cost(node.iter_range).plus(self.cached_cost(node.accu_init))
        self.push_local(node.accu_var, self.local_from_node(node.accu_init))
        variables = self.loop_variables(node)
        for name, local_variable in variables:
            self.push_local(name, local_variable)
        loop = self.cached_cost(node.loop_condition).plus(self.cached_cost(node.loop_step))
        for name, _ in variables:
            self.local_variables[name].pop()
        result = result.plus(self.cached_cost(node.result))
        self.local_variables[node.accu_var].pop()
        iterations = self.size_or_unbounded(node.iter_range)
        if isinstance(node.accu_init, syntax.Literal):
            self.sizes_by_node[id(node)] = self.size_or_unbounded(node.accu_init)
        else:
            self.sizes_by_node[id(node)] = iterations
            entries = self.entry_sizes_of(node.loop_step)
            if entries is not None:
                self.entry_sizes_by_node[id(node)] = entries
        return result.plus(iterations.times(loop))

    def loop_variables(self, node: syntax.Comprehension) -> list[tuple[str, _Local]]:
        entries, path = self.entry_sizes_of(node.iter_range), self.path_of(node.iter_range)
        is_list = node.iter_range.type.kind == "list" if entries is None else entries.is_list
        key = None if entries is None else entries.key
        value = None if entries is None else entries.value
        if node.iter_var2:
            return [
                (node.iter_var, _Local(path.child(paths.INDICES if is_list else paths.KEYS), key)),
                (node.iter_var2, _Local(path.child(paths.ITEMS if is_list else paths.VALUES), value)),
            ]
        if is_list:
            return [(node.iter_var, _Local(path.child(paths.ITEMS), value))]
        return [(node.iter_var, _Local(path.child(paths.KEYS), key))]

    def push_local(self, name: str, local: _Local) -> None:
        self.local_variables.setdefault(name, []).append(local)

    # --- what is known of nodes ---

    def lookup_local(self, node: syntax.Node) -> _Local | None:
        if isinstance(node, syntax.Ident):
            stack = self.local_variables.get(node.name)
            if stack:
                return stack[-1]
        return None

    def path_of(self, node: syntax.Node) -> Path:
        local_variable = self.lookup_local(node)
        return self.paths_by_node.get(id(node), EMPTY_PATH) if local_variable is None else local_variable.path

    def size_of(self, node: syntax.Node) -> Range | None:
        cached_size = self.sizes_by_node.get(id(node))
        if cached_size is not None:
            return cached_size
        match node:
            case syntax.Literal():
                length = len(node.value) if isinstance(node.value, str | bytes) else 1
                return Range(length, length)
            case syntax.ListNode():
                return Range(len(node.elements), len(node.elements))
            case syntax.MapNode():
                return Range(len(node.entries), len(node.entries))
        declared_size = paths.size_at(self.size_schema_type, self.path_of(node))
        if declared_size is not None:
            self.sizes_by_node[id(node)] = declared_size
            return declared_size
        if _is_scalar(node.type):
            return ONE
        local_variable = self.lookup_local(node)
        return None if local_variable is None else local_variable.size

    def size_or_unbounded(self, node: syntax.Node) -> Range:
        return self.size_of(node) or UNBOUNDED

    def entry_sizes_of(self, node: syntax.Node) -> _Entries | None:
        cached_sizes = self.entry_sizes_by_node.get(id(node))
        if cached_sizes is None:
            local_variable = self.lookup_local(node)
            cached_sizes = None if local_variable is None else local_variable.entries
        return cached_sizes

    def local_from_node(self, node: syntax.Node) -> _Local:
        return _Local(self.path_of(node), self.size_of(node), self.entry_sizes_of(node))

    def copy_size_estimates(self, node: syntax.Node, target: syntax.Node) -> None:
        """Copies a node's size estimates to another node with the same value."""
        size, entries = self.size_of(node), self.entry_sizes_of(node)
        if size is not None:
            self.sizes_by_node[id(target)] = size
        if entries is not None:
            self.entry_sizes_by_node[id(target)] = entries

    def operand_estimate(self, node: syntax.Node) -> Operand:
        size = self.size_or_unbounded(node)
        if not node.type.parameters:
            return Operand(node, size, None, UNBOUNDED)
        steps = self.path_of(node).parts
        item = None
        if steps and steps[0] != syntax.ACCUMULATOR:
            item = paths.size_at(self.size_schema_type, Path([*steps, paths.ITEMS], len(steps) + 1))
        return Operand(node, size, node.type.parameters[0], item or UNBOUNDED)

    # --- calls ---

    def estimate_function(
        self,
        node: syntax.Call,
        overload: str,
        target: Operand | None,
        args: list[Operand],
        arg_costs: list[Range],
    ) -> Estimate:
        total = ZERO
        for arg_cost in arg_costs:
            total = total.plus(arg_cost)
        library = library_cost.RULES.get(node.function)
        if library is not None:
            estimated_cost = library(overload, target, args)
            if estimated_cost is not None:
                return Estimate(estimated_cost.cost.plus(total), estimated_cost.size)
        if overload in ("logical_or", "logical_and"):
            return Estimate(Range(arg_costs[0].min, total.max))
        if overload == "conditional":
            self.merge_entry_sizes(node)
            cost = arg_costs[0].plus(arg_costs[1].union(arg_costs[2]))
            return Estimate(cost, args[1].size.union(args[2].size))
        if overload in ("add_string", "add_bytes", "add_list"):
            self.merge_entry_sizes(node)
        base_estimate = _estimate_standard_function(overload, target, args)
        return Estimate(base_estimate.cost.plus(total), base_estimate.size)

    def merge_entry_sizes(self, node: syntax.Call) -> None:
        left, right = (self.entry_sizes_of(arg) for arg in node.args[-2:])
        if left is not None and right is not None:
            self.entry_sizes_by_node[id(node)] = left.union(right)


def _union_of_ranges(sizes: Sequence[Range]) -> Range:
    if not sizes:
        return ZERO
    return Range(min(size.min for size in sizes), max(size.max for size in sizes))


def _is_scalar(type_: Type) -> bool:
    return type_.kind in _SCALARS or (type_.is_optional and _is_scalar(type_.parameters[0]))


def _estimate_standard_function(overload: str, target: Operand | None, args: list[Operand]) -> Estimate:
    """Estimates a standard function, excluding its arguments. Sizes overflow as they do upstream."""
    sizes = [arg.size for arg in args]
    match overload:
        case "string_format" if target is not None:
            return Estimate(target.size.scaled(_TEXT))
        case "string_to_bytes":
            return Estimate(sizes[0].scaled(_TEXT), Range(sizes[0].min, sizes[0].max * 4 & MAX_VALUE))
        case "bytes_to_string":
            return Estimate(sizes[0].scaled(_TEXT), Range(sizes[0].min // 4, sizes[0].max))
        case "strings_quote":
            return Estimate(sizes[0].scaled(_TEXT), Range(sizes[0].min + 2, sizes[0].max * 2 + 2 & MAX_VALUE))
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
        max_size = min(sizes[0].max, sizes[1].max)
        return Estimate(Range(min(max_size, 1), max_size).scaled(_TEXT))
    return Estimate(ONE)
