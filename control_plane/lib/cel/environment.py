"""Where expressions are compiled: the variables and functions they may use.

    environment = Environment.kubernetes().extend({"self": schemas.from_schema(schema)})
    program = environment.compile("self.replicas <= 5", result=types.BOOL)
    program.evaluate({"self": obj}, budget)

Environments and programs never change and may be shared.

Source: k8s.io/apiserver/pkg/cel/environment, cel-go cel/env.go.
"""

from collections.abc import Mapping
from functools import cache

from control_plane.lib.cel import (
    checker,
    cost,
    errors,
    limits,
    parser,
    planner,
    registry,
    schemas,
    syntax,
    types,
)  # fmt: skip
from control_plane.lib.cel.program import Budget, CostEstimate, Program

__all__ = ["Budget", "CostEstimate", "Environment", "Program"]


def _no_struct_types(name: str) -> types.Type | None:
    return None


class Environment:
    """The variables and types that expressions can use.

    ``structs`` looks up constructible object types by name. ``sized_by`` is the schema type that bounds sizes
    in cost estimates. ``bindings`` enables `cel.bind`.
    """

    def __init__(
        self,
        variables: Mapping[str, types.Type],
        structs: checker.StructTypes = _no_struct_types,
        sized_by: types.Type | None = None,
        bindings: bool = False,
    ) -> None:
        self.variable_types = dict(variables)
        self.resolve_struct = structs
        self.size_schema_type = sized_by
        self.allows_cel_bind = bindings

    @staticmethod
    @cache
    def kubernetes_base_environment() -> Environment:
        """Returns upstream's base environment, which has no variables."""
        return Environment({})

    def extend(
        self,
        variables: Mapping[str, types.Type],
        structs: checker.StructTypes | None = None,
        sized_by: types.Type | None = None,
        bindings: bool = False,
    ) -> Environment:
        """Returns a copy with additional variables."""
        merged_variables = {**self.variable_types, **variables}
        return Environment(
            merged_variables,
            structs or self.resolve_struct,
            sized_by or self.size_schema_type,
            bindings or self.allows_cel_bind,
        )

    def compile(
        self,
        source: str,
        *,
        result: types.Type | tuple[types.Type, ...] | None = None,
        from_json: bool = True,
    ) -> Program:
        """Compiles an expression, optionally requiring a ``result`` type.

        Without ``from_json``, the caller converts the bindings with `schemas.json_converter` itself.

        Raises: CompileError.
        """
        root = self.check(source)
        function_registry = registry.kubernetes_registry()
        if result is not None:
            expected_types = (result,) if isinstance(result, types.Type) else result
            if types.DYN not in expected_types and root.type not in expected_types:
                raise _result_type_error(expected_types, root.type)
        try:
            evaluation_plan = planner.plan(root, function_registry, self.variable_types, self.resolve_struct)
        except RecursionError:
            text = f"expression recursion limit exceeded: {limits.RECURSION_LIMIT}"
            raise errors.CompileError(text, (), "internal") from None
        except errors.EvaluationError as error:
            raise errors.CompileError(f"program instantiation failed: {error}", (), "internal") from error
        converters = {}
        for name in evaluation_plan.variables if from_json else ():
            converter = schemas.json_converter(self.variable_types[name])
            if converter is not None:
                converters[name] = converter
        return Program(source, root.type, evaluation_plan, converters, lambda: self.estimate_cost(root))

    def check(self, source: str) -> syntax.Node:
        """Parses and type-checks an expression.

        Raises: CompileError.
        """
        root = parser.parse(source, bindings=self.allows_cel_bind)
        checker.check(source, root, registry.kubernetes_registry(), self.variable_types, self.resolve_struct)
        return root

    def estimate_cost(self, root: syntax.Node) -> CostEstimate:
        return CostEstimate(*cost.estimate_cost(root, self.size_schema_type))


def _result_type_error(
    expected_types: tuple[types.Type, ...], actual_type: types.Type
) -> errors.CompileError:
    *names, actual_name = (
        str(type_) if type_.kind != "null" else type_.runtime_name for type_ in (*expected_types, actual_type)
    )
    choices = names[0] if len(names) == 1 else f"one of [{' '.join(names)}]"
    return errors.CompileError(f"must evaluate to {choices} but got {actual_name}", (), "result")
