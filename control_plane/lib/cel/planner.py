"""Compiles a type-checked tree to Python closures.

Source: cel-go interpreter/{planner,interpretable,attributes,decorators,runtimecost}.go.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from control_plane.lib.cel import functions, limits, loops, operators, runtime_cost, steps, syntax, types
from control_plane.lib.cel.errors import EvaluationError, no_such_overload
from control_plane.lib.cel.steps import Constant, Frame, Step
from control_plane.lib.cel.values import ObjectValue

_CONVERSIONS: Final = frozenset(
    ("type", "bool", "bytes", "double", "duration", "dyn", "int", "string", "timestamp", "uint")
)


class PlannedExpression:
    """A compiled expression, with its number of local slots and the variables that it reads."""

    __slots__ = ("slot_count", "step", "variables")

    def __init__(self, step: Step, slots: int, variables: frozenset[str]) -> None:
        self.step = step
        self.slot_count = slots
        self.variables = variables


type StructTypes = Callable[[str], types.Type | None]


def plan(
    root: syntax.Node, registry: functions.Registry, declared: Mapping[str, types.Type], structs: StructTypes
) -> PlannedExpression:
    planner = _Planner(registry, declared, structs)
    step = planner.plan(root)
    return PlannedExpression(step, planner.slot_count, frozenset(planner.variables))


class _Planner:
    def __init__(
        self, registry: functions.Registry, declared: Mapping[str, types.Type], structs: StructTypes
    ) -> None:
        self.function_registry = registry
        self.variable_types = declared
        self.struct_types = structs
        self.scopes: list[dict[str, int]] = []
        self.slot_count = 0
        self.variables: set[str] = set()
        self.steps_by_node_id: dict[int, Step] = {}
        #: Steps that follow a path of fields from a variable.
        self.paths_by_step: dict[Step, steps.Path] = {}

    def allocate_slot(self) -> int:
        self.slot_count += 1
        return self.slot_count - 1

    def plan(self, node: syntax.Node) -> Step:
        # A node that macros reuse is planned once. That is safe because it is never re-entered.
        step = self.steps_by_node_id.get(id(node))
        if step is None:
            step = self.steps_by_node_id[id(node)] = self.plan_uncached(node)
        return step

    def plan_uncached(self, node: syntax.Node) -> Step:
        match node:
            case syntax.Literal():
                return Constant(node.value)
            case syntax.Ident():
                return self.plan_ident(node.name)
            case syntax.Select():
                return self.plan_select(node)
            case syntax.Call():
                return self.plan_call(node)
            case syntax.ListNode():
                return self.plan_list(node)
            case syntax.MapNode():
                return self.plan_map(node)
            case syntax.Struct():
                return self.plan_struct(node)
            case syntax.Comprehension():
                return self.plan_comprehension(node)
        raise TypeError(type(node).__name__)

    # --- names and fields ---

    def plan_ident(self, name: str) -> Step:
        if name.startswith("."):
            name = name[1:]
        else:
            for scope in reversed(self.scopes):
                if name in scope:
                    return self.plan_path(steps.Path(steps.make_local(scope[name]), scope[name]))
        if name not in self.variable_types:
            return Constant(self.function_registry.types_by_name.get(name) or self.struct_types(name))
        self.variables.add(name)
        return self.plan_path(steps.Path(steps.make_variable(name), name))

    def plan_path(self, path: steps.Path) -> Step:
        step = steps.make_path(path)
        self.paths_by_step[step] = path
        return step

    def plan_select(self, node: syntax.Select) -> Step:
        if node.resolved_name is not None:
            return self.plan_ident(node.resolved_name)
        operand = self.plan(node.operand)
        key = node.key
        extra_cost = 0 if _is_attribute(node.operand) else 1
        if node.test_only:
            return steps.make_has(operand, key, extra_cost)
        path = self.paths_by_step.get(operand)
        if path is not None:
            slow_step = steps.make_select(path.slow, key, 1)
            return self.plan_path(steps.Path(slow_step, path.root, (*path.keys, key)))
        return steps.make_select(operand, key, 1 + extra_cost)

    # --- calls ---

    def plan_call(self, node: syntax.Call) -> Step:
        name = node.function
        if name in ("_&&_", "_||_"):
            terms = [self.plan(term) for term in _flatten_operands(node, name)]
            return steps.make_and(terms) if name == "_&&_" else steps.make_or(terms)
        if name == "_?_:_":
            condition, if_true, if_false = map(self.plan, node.args)
            cost_refunds = [1 if _starts_at_variable(arg) else 0 for arg in node.args[1:]]
            return steps.make_conditional(condition, if_true, if_false, cost_refunds[0], cost_refunds[1])
        if name in ("_[_]", "_[?_]", "_?._"):
            return self.plan_index(node)
        parts = node.args if node.target is None else [node.target, *node.args]
        args = [self.plan(child) for child in parts]
        if name in ("or", "orValue") and node.target is not None:
            return steps.make_optional_or(args[0], args[1], name == "orValue")
        if name == "@in" and node.overloads == ["in_list"] and isinstance(args[1], Constant):
            return steps.make_member_of(args[0], args[1].value)
        cost = runtime_cost.cost_rule_for(name, node.overloads)
        operation = operators.OPERATORS.get(name)
        if operation is not None:
            if name in ("_==_", "_!=_"):
                cost = runtime_cost.cost_rule_for(name, ["equals" if name == "_==_" else "not_equals"])
                assert cost is not None
                return steps.make_equality(args[0], args[1], cost, wanted=name == "_==_")
            return steps.make_operation(operation, args, cost)
        implementation = self.overload_dispatcher(node, parts)
        if name == "matches" and isinstance(args[1], Constant) and isinstance(args[1].value, str):
            implementation = steps.make_compiled_match(args[1].value)
        if name in _CONVERSIONS and isinstance(args[0], Constant):
            # An invalid constant conversion is reported at compile time.
            return Constant(implementation(args[0].value))
        return steps.make_operation(implementation, args, cost)

    def overload_dispatcher(
        self, node: syntax.Call, parts: Sequence[syntax.Node]
    ) -> functions.Implementation:
        """Chooses among the overloads that fit by the Python types of the arguments."""
        matching_overloads = [
            overload
            for overload in self.function_registry.overloads_by_name[node.function]
            if overload.id in node.overloads
        ]
        candidates = [
            ([functions.python_types(arg) for arg in overload.args], overload.implementation)
            for overload in matching_overloads
        ]
        if len(candidates) == 1:
            accepted_types, implementation = candidates[0]
            return steps.make_type_guarded(accepted_types, implementation)

        def dispatch(*args: Any) -> Any:
            for accepted_types, implementation in candidates:
                if all(
                    not allowed_types or type(value) in allowed_types
                    for allowed_types, value in zip(accepted_types, args, strict=True)
                ):
                    return implementation(*args)
            raise no_such_overload()

        return dispatch

    def plan_index(self, node: syntax.Call) -> Step:
        operand, key = self.plan(node.args[0]), self.plan(node.args[1])
        cost = 1 + (0 if _is_attribute(node.args[0]) else 1)
        if _starts_at_variable(node.args[1]):
            cost -= 1
        if node.function == "_?._":
            field = node.args[1]
            assert isinstance(field, syntax.Literal)
            target = node.args[0].type
            if target.is_optional:
                target = target.parameters[0]
            key = Constant(target.json_field_names.get(field.value, field.value))
        if node.function == "_[_]":
            return steps.make_index(operand, key, cost)
        return steps.make_optional_index(operand, key, cost)

    # --- constructors ---

    def plan_list(self, node: syntax.ListNode) -> Step:
        elements = [self.plan(element) for element in node.elements]
        if not node.optional_indices:
            if all(isinstance(step, Constant) for step in elements):
                return Constant([step.value for step in elements if isinstance(step, Constant)])
            return steps.make_list(elements)
        return steps.make_optional_list(
            [(step, index in node.optional_indices) for index, step in enumerate(elements)]
        )

    def plan_map(self, node: syntax.MapNode) -> Step:
        entries = [(self.plan(entry.key), self.plan(entry.value), entry.optional) for entry in node.entries]
        step = steps.make_map(entries)
        if all(
            isinstance(key, Constant) and isinstance(value, Constant) and not is_optional
            for key, value, is_optional in entries
        ):
            try:
                return Constant(step(Frame({}, 0, limits.PER_CALL_LIMIT)))
            except EvaluationError:
                return step
        return step

    def plan_struct(self, node: syntax.Struct) -> Step:
        fields = [
            (node.type.json_field_names.get(field.name, field.name), self.plan(field.value), field.optional)
            for field in node.fields
        ]
        type_ = node.type

        def build_struct(frame: Frame) -> Any:
            field_values: dict[str, Any] = {}
            for name, step, is_optional in fields:
                value = step(frame)
                if is_optional:
                    value = steps.require_optional_entry(name, value)
                    if not value.present:
                        continue
                    value = value.value
                field_values[name] = value
            frame.cost += limits.STRUCT_CREATE_BASE_COST
            return ObjectValue(type_, field_values)

        return build_struct

    # --- loops ---

    def plan_comprehension(self, node: syntax.Comprehension) -> Step:
        if node.macro_shape == "bind":
            init = self.plan(node.accu_init)
            slot = self.allocate_slot()
            self.scopes.append({node.accu_var: slot})
            result = self.plan(node.result)
            self.scopes.pop()
            return loops.build_bind_step(init, slot, result)
        items = loops.build_iteration_step(self.plan(node.iter_range), bool(node.iter_var2))
        slots = (self.allocate_slot(), self.allocate_slot()) if node.iter_var2 else (self.allocate_slot(),)
        names = (node.iter_var, node.iter_var2) if node.iter_var2 else (node.iter_var,)
        self.scopes.append(dict(zip(names, slots, strict=True)))
        try:
            return self.plan_macro_loop(node, items, slots)
        finally:
            self.scopes.pop()

    def plan_macro_loop(self, node: syntax.Comprehension, items: Step, slots: tuple[int, ...]) -> Step:
        step = node.loop_step
        assert isinstance(step, syntax.Call)
        if node.macro_shape in ("all", "exists"):
            return loops.build_quantifier_step(
                items, slots, self.plan(step.args[1]), node.macro_shape == "exists"
            )
        predicate = None
        if step.function == "_?_:_":
            predicate = self.plan(step.args[0])
            inner_call = step.args[1]
            assert isinstance(inner_call, syntax.Call)
            step = inner_call
        if node.macro_shape == "exists_one":
            assert predicate is not None
            return loops.build_exists_one_step(items, slots, predicate)
        if node.macro_shape == "collect":
            element = step.args[1]
            assert isinstance(element, syntax.ListNode)
            return loops.build_list_comprehension(items, slots, predicate, self.plan(element.elements[0]))
        entry = [self.plan(child) for child in step.args[1:]]
        return loops.build_map_comprehension(items, slots, predicate, entry)


def _flatten_operands(node: syntax.Call, name: str) -> Iterable[syntax.Node]:
    for arg in node.args:
        if isinstance(arg, syntax.Call) and arg.function == name:
            yield from _flatten_operands(arg, name)
        else:
            yield arg


def _is_attribute(node: syntax.Node) -> bool:
    """Whether selecting from the node extends a path. Starting a new path costs one unit."""
    if isinstance(node, syntax.Call):
        return node.function in ("_[_]", "_[?_]", "_?._", "_?_:_")
    return isinstance(node, syntax.Ident | syntax.Select)


def _starts_at_variable(node: syntax.Node) -> bool:
    """Whether a node is a path from a variable. As an index or a branch its variable is not counted."""
    while True:
        match node:
            case syntax.Ident():
                return True
            case syntax.Select() if not node.test_only:
                node = node.operand
            case syntax.Call(function="_[_]" | "_[?_]" | "_?._"):
                node = node.args[0]
            case _:
                return False
