"""Type-checks a syntax tree and resolves its overloads.

Source: cel-go checker/checker.go, checker/errors.go, and cel/validator.go for literals.
"""

from collections.abc import Callable, Mapping
from typing import Final

from control_plane.lib.cel import errors, functions, lexer, limits, syntax, types, unification
from control_plane.lib.cel.types import Type
lazy from control_plane.lib.cel.library import formatting

#: Finds types of objects that expressions may construct.
type StructTypes = Callable[[str], Type | None]
_FORMATTED: Final = frozenset(("strings.format", "format"))


def check(
    source: str,
    root: syntax.Node,
    registry: functions.Registry,
    variables: Mapping[str, Type],
    structs: StructTypes,
) -> None:
    """Writes types and overloads into the tree. Raises: CompileError."""
    checker = _Checker(registry, variables, structs)
    try:
        checker.check(root)
    except RecursionError:
        checker.report_error(-1, f"expression recursion limit exceeded: {limits.RECURSION_LIMIT}")
    if not checker.type_errors:
        checker.finalize_types(root, False)
    if checker.type_errors:
        lines = lexer.LineIndex(source)
        issues = [lines.issue_at(offset, text) for offset, text in checker.type_errors[: limits.ERROR_LIMIT]]
        raise errors.compile_error(source, issues, "type")


class _Checker:
    def __init__(
        self, registry: functions.Registry, variables: Mapping[str, Type], structs: StructTypes
    ) -> None:
        self.function_registry = registry
        self.variable_types = variables
        self.resolve_struct = structs
        self.scopes: list[dict[str, Type]] = []
        self.type_substitutions: unification.Mapping = {}
        self.next_type_parameter = 0
        self.checked_node_ids: set[int] = set()
        self.finalized_node_ids: set[int] = set()
        self.type_errors: list[tuple[int, str]] = []

    def report_error(self, offset: int, message: str) -> None:
        self.type_errors.append((offset, message))

    def new_type_parameter(self) -> Type:
        self.next_type_parameter += 1
        return types.type_parameter(f"_var{self.next_type_parameter - 1}")

    def substitute_type_parameters(self, type_: Type) -> Type:
        return unification.substitute(self.type_substitutions, type_)

    def is_assignable(self, first: Type, second: Type) -> bool:
        mapping = unification.unify(self.type_substitutions, [first], [second])
        if mapping is None:
            return False
        self.type_substitutions = mapping
        return True

    def lookup_identifier(self, name: str) -> Type | None:
        """A variable's type, or type(T) for the name of a type."""
        if name.startswith("."):
            name = name[1:]
        else:
            for scope in reversed(self.scopes):
                if name in scope:
                    return scope[name]
        resolved_type = self.variable_types.get(name)
        if resolved_type is not None:
            return resolved_type
        named_type = self.function_registry.types_by_name.get(name) or self.resolve_struct(name)
        return None if named_type is None else types.type_of(named_type)

    # --- nodes ---

    def check(self, node: syntax.Node) -> Type:
        # Macros use a part more than once, always in the same scope.
        if id(node) in self.checked_node_ids:
            return node.type
        self.checked_node_ids.add(id(node))
        match node:
            case syntax.Literal():
                node.type = functions.type_of(node.value)
            case syntax.Ident():
                node.type = self.check_ident(node)
            case syntax.Select():
                node.type = self.check_select(node)
            case syntax.Call():
                node.type = self.check_call(node)
            case syntax.ListNode():
                node.type = self.check_list(node)
            case syntax.MapNode():
                node.type = self.check_map(node)
            case syntax.Struct():
                node.type = self.check_struct(node)
            case syntax.Comprehension():
                node.type = self.check_comprehension(node)
        return node.type

    def report_undeclared(self, offset: int, name: str) -> Type:
        self.report_error(offset, f"undeclared reference to '{name.removeprefix('.')}' (in container '')")
        return types.ERROR

    def check_ident(self, node: syntax.Ident) -> Type:
        return self.lookup_identifier(node.name) or self.report_undeclared(node.offset, node.name)

    def check_select(self, node: syntax.Select) -> Type:
        if not node.test_only:
            name = syntax.qualified_name(node)
            resolved_type = self.lookup_identifier(name) if name is not None else None
            if resolved_type is not None:
                node.resolved_name = name
                return resolved_type
        result = self.check_field_selection(node.offset, node.operand, node.field, False)
        node.key = _json_key_for_field(self.substitute_type_parameters(node.operand.type), node.field)
        return types.BOOL if node.test_only else self.substitute_type_parameters(result)

    def check_field_selection(self, offset: int, operand: syntax.Node, field: str, optional: bool) -> Type:
        target = self.substitute_type_parameters(self.check(operand))
        is_optional = target.is_optional
        if is_optional:
            target = target.parameters[0]
        result = types.DYN
        match target.kind:
            case "map":
                result = target.parameters[1]
            case "struct":
                result = self.field_type(offset, target, field)
            case "param":
                self.is_assignable(types.DYN, target)
            case "dyn" | "error":
                pass
            case _:
                self.report_error(offset, f"type '{target}' does not support field selection")
        return types.optional_of(result) if is_optional or optional else result

    def field_type(self, offset: int, target: Type, field: str) -> Type:
        declared_type = None if target.fields is None else target.fields.get(field)
        if declared_type is None:
            self.report_error(offset, f"undefined field '{field}'")
            return types.ERROR
        return declared_type

    def check_call(self, node: syntax.Call) -> Type:
        if node.function == "_?._":
            field = node.args[1]
            assert isinstance(field, syntax.Literal)
            result = self.check_field_selection(node.offset, node.args[0], field.value, True)
            field.type = types.STRING
            node.overloads = ["select_optional_field"]
            return self.substitute_type_parameters(result)
        for arg in node.args:
            self.check(arg)
        if node.target is None:
            name = node.function.removeprefix(".")
            overloads = self.function_registry.overloads_by_name.get(name)
            if overloads is None:
                return self.report_undeclared(node.offset, name)
            node.function = name
            return self.resolve_overloads(node, overloads)
        prefix = syntax.qualified_name(node.target)
        if prefix is not None:
            name = f"{prefix}.{node.function}"
            overloads = self.function_registry.overloads_by_name.get(name)
            if overloads is not None:
                node.function, node.target = name, None
                return self.resolve_overloads(node, overloads)
        self.check(node.target)
        overloads = self.function_registry.overloads_by_name.get(node.function)
        if overloads is None:
            return self.report_undeclared(node.offset, node.function)
        return self.resolve_overloads(node, overloads)

    def resolve_overloads(self, node: syntax.Call, overloads: list[functions.Overload]) -> Type:
        """Finds the matching overloads. The result has their common type, or dyn if they differ."""
        parts = node.args if node.target is None else [node.target, *node.args]
        arg_types = [operand.type for operand in parts]
        if node.function in ("_&&_", "_||_"):
            return self.check_logical_operator(node, parts)
        result: Type | None = None
        node.overloads = []
        for overload in overloads:
            if overload.is_member_function != (node.target is not None) or len(overload.args) != len(
                arg_types
            ):
                continue
            args, declared_type = list(overload.args), overload.result_type
            if overload.is_generic:
                args, declared_type = self.instantiate_overload(overload)
            mapping = unification.unify(self.type_substitutions, arg_types, args)
            if mapping is None:
                continue
            self.type_substitutions = mapping
            node.overloads.append(overload.id)
            declared_type = self.substitute_type_parameters(declared_type)
            if result is None:
                result = declared_type
            elif not result.is_dyn and declared_type != result:
                result = types.DYN
        if result is not None:
            return result
        type_names = [
            str(unification.substitute(self.type_substitutions, arg_type, free_to_dyn=True))
            for arg_type in arg_types
        ]
        if node.target is not None:
            signature = f"{type_names[0]}.({', '.join(type_names[1:])})"
        else:
            signature = f"({', '.join(type_names)})"
        self.report_error(
            node.offset, f"found no matching overload for '{node.function}' applied to '{signature}'"
        )
        return types.ERROR

    def collect_type_parameters(self, type_: Type, names: dict[str, Type]) -> None:
        if type_.kind == "param":
            names.setdefault(type_.name, self.new_type_parameter())
        for inner_type in type_.parameters:
            self.collect_type_parameters(inner_type, names)

    def instantiate_overload(self, overload: functions.Overload) -> tuple[list[Type], Type]:
        names: dict[str, Type] = {}
        for arg in (*overload.args, overload.result_type):
            self.collect_type_parameters(arg, names)
        args = [unification.instantiate(names, arg) for arg in overload.args]
        return args, unification.instantiate(names, overload.result_type)

    def check_logical_operator(self, node: syntax.Call, parts: list[syntax.Node]) -> Type:
        node.overloads = ["logical_and" if node.function == "_&&_" else "logical_or"]
        result = types.BOOL
        for operand in parts:
            if not self.is_assignable(operand.type, types.BOOL):
                self.report_type_mismatch(operand.offset, types.BOOL, operand.type)
                result = types.ERROR
        return result

    def report_type_mismatch(self, offset: int, expected: Type, actual: Type) -> None:
        self.report_error(offset, f"expected type '{expected}' but found '{actual}'")

    def check_list(self, node: syntax.ListNode) -> Type:
        element: Type | None = None
        for index, element_node in enumerate(node.elements):
            element = self.join_types(
                element, self.check_optional_element(element_node, index in node.optional_indices)
            )
        return types.list_of(element or self.new_type_parameter())

    def check_optional_element(self, node: syntax.Node, optional: bool) -> Type:
        """Returns an element's type, unwrapping it if the element is optional."""
        type_ = self.check(node)
        if not optional:
            return type_
        if type_.is_optional:
            return type_.parameters[0]
        if not type_.is_dyn:
            self.report_type_mismatch(node.offset, types.optional_of(type_), type_)
        return type_

    def join_types(self, previous: Type | None, current: Type) -> Type:
        """Returns the common type, or dyn. `validate_homogeneous_literal` reports mixed literals later."""
        if previous is None:
            return current
        return (
            unification.most_general(previous, current)
            if self.is_assignable(previous, current)
            else types.DYN
        )

    def check_map(self, node: syntax.MapNode) -> Type:
        key: Type | None = None
        value: Type | None = None
        for entry in node.entries:
            key = self.join_types(key, self.check(entry.key))
            value = self.join_types(value, self.check_optional_element(entry.value, entry.optional))
        if key is None or value is None:
            key, value = self.new_type_parameter(), self.new_type_parameter()
        return types.map_of(key, value)

    def check_struct(self, node: syntax.Struct) -> Type:
        name = node.name.removeprefix(".")
        resolved_type = self.lookup_identifier(name)
        if resolved_type is None:
            return self.report_undeclared(node.offset, name)
        if resolved_type.kind != "type":
            self.report_error(node.offset, f"'{resolved_type}' is not a type")
            return types.ERROR
        result = resolved_type.parameters[0] if resolved_type.parameters else types.DYN
        if result.kind != "struct":
            self.report_error(node.offset, f"'{result}' is not a message type")
            result = types.ERROR
        for field in node.fields:
            value = self.check_optional_element(field.value, field.optional)
            field_type = self.field_type(field.offset, result, field.name)
            if not self.is_assignable(field_type, value):
                self.report_error(
                    field.offset,
                    f"expected type of field '{field.name}' is '{field_type}' but provided type is '{value}'",
                )
        return result

    def check_comprehension(self, node: syntax.Comprehension) -> Type:
        self.check(node.iter_range)
        accumulator_type = self.check(node.accu_init)
        range_type = self.substitute_type_parameters(node.iter_range.type)
        first_type, second_type = self.loop_variable_types(node, range_type)
        self.scopes.append({node.accu_var: accumulator_type})
        self.scopes.append(
            {node.iter_var: first_type, node.iter_var2: second_type}
            if node.iter_var2
            else {node.iter_var: first_type}
        )
        self.check(node.loop_condition)
        self.expect_type(node.loop_condition, types.BOOL)
        self.check(node.loop_step)
        self.expect_type(node.loop_step, accumulator_type)
        self.scopes.pop()
        result = self.check(node.result)
        self.scopes.pop()
        return self.substitute_type_parameters(result)

    def loop_variable_types(self, node: syntax.Comprehension, range_: Type) -> tuple[Type, Type]:
        match range_.kind:
            case "list":
                element = range_.parameters[0]
                return (types.INT, element) if node.iter_var2 else (element, types.ERROR)
            case "map":
                return range_.parameters[0], range_.parameters[1]
            case "dyn" | "error" | "param" if range_ is not types.ATTRIBUTE:
                self.is_assignable(types.DYN, range_)
                return types.DYN, types.DYN
        self.report_error(
            node.iter_range.offset,
            f"expression of type '{range_}' cannot be range of a comprehension "
            "(must be list, map, or dynamic)",
        )
        return types.ERROR, types.ERROR

    def expect_type(self, node: syntax.Node, type_: Type) -> None:
        if not self.is_assignable(type_, node.type):
            self.report_type_mismatch(node.offset, type_, node.type)

    # --- afterwards ---

    def finalize_types(self, node: syntax.Node, formatted: bool) -> None:
        """Substitutes the final types and validates literals."""
        if id(node) in self.finalized_node_ids:
            return
        self.finalized_node_ids.add(id(node))
        node.type = unification.substitute(self.type_substitutions, node.type, free_to_dyn=True)
        formatted = formatted or (isinstance(node, syntax.Call) and node.function in _FORMATTED)
        for child in syntax.children(node):
            self.finalize_types(child, formatted)
        if isinstance(node, syntax.Call) and node.function == "format":
            self.validate_format_call(node)
        elif isinstance(node, syntax.Call) and node.args:
            argument = node.args[0]
            if isinstance(argument, syntax.Literal):
                self.validate_literal_argument(node, argument)
        elif not formatted:
            if isinstance(node, syntax.ListNode):
                self.validate_homogeneous_literal(
                    [(element, i in node.optional_indices) for i, element in enumerate(node.elements)], True
                )
            elif isinstance(node, syntax.MapNode):
                self.validate_homogeneous_literal([(entry.key, False) for entry in node.entries], False)
                self.validate_homogeneous_literal(
                    [(entry.value, entry.optional) for entry in node.entries], False
                )

    def validate_format_call(self, node: syntax.Call) -> None:
        values = node.args[0] if node.args else None
        if not isinstance(node.target, syntax.Literal) or not isinstance(values, syntax.ListNode):
            return
        element_types = [
            unification.substitute(self.type_substitutions, element.type, free_to_dyn=True)
            for element in values.elements
        ]
        problem = formatting.check_format_string(node.target.value, element_types)
        if problem is not None:
            message, index = problem
            self.report_error(node.offset if index is None else values.elements[index].offset, message)

    def validate_literal_argument(self, node: syntax.Call, argument: syntax.Literal) -> None:
        for overload in self.function_registry.overloads_by_name.get(node.function, ()):
            if node.function in ("timestamp", "duration") and overload.args[0] == argument.type:
                try:
                    overload.implementation(argument.value)
                except errors.EvaluationError:
                    self.report_error(argument.offset, f"invalid {node.function} argument")
            elif node.function == "matches" and isinstance(argument.value, str):
                try:
                    overload.implementation("", argument.value)
                except errors.EvaluationError:
                    self.report_error(argument.offset, "invalid matches argument")
                return

    def validate_homogeneous_literal(self, parts: list[tuple[syntax.Node, bool]], first_only: bool) -> None:
        expected_type: Type | None = None
        for node, is_optional in parts:
            actual_type = unification.substitute(self.type_substitutions, node.type, free_to_dyn=True)
            if is_optional and actual_type.parameters:
                actual_type = actual_type.parameters[0]
            if expected_type is None:
                expected_type = actual_type
            elif not _are_types_equivalent(expected_type, actual_type):
                self.report_type_mismatch(node.offset, expected_type, actual_type)
                if first_only:
                    return


def _are_types_equivalent(first_type: Type, second_type: Type) -> bool:
    if first_type.kind != second_type.kind:
        return False
    if first_type.kind == "struct":
        return first_type.name == second_type.name
    if len(first_type.parameters) != len(second_type.parameters):
        return first_type.kind == "type"
    return first_type.name == second_type.name and all(
        map(_are_types_equivalent, first_type.parameters, second_type.parameters)
    )


def _json_key_for_field(type_: Type, field: str) -> str:
    if type_.is_optional:
        type_ = type_.parameters[0]
    return type_.json_field_names.get(field, field)
