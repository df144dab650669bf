"""Expands macros into comprehensions, presence tests and bindings.

Source: cel-go parser/macro.go, cel/library.go (optionals), ext/comprehensions.go, ext/bindings.go,
ext/lists.go.
"""

from collections.abc import Callable
from typing import Final

from control_plane.lib.cel import syntax
from control_plane.lib.cel.syntax import (
    ACCUMULATOR,
    Call,
    Comprehension,
    Ident,
    ListNode,
    Literal,
    MapNode,
    Node,
)

type NodeFactory = Callable[[], Node]
_UNUSED: Final = "#unused"


class MacroError(Exception):
    """A macro has an invalid argument at this source offset."""

    def __init__(self, offset: int, message: str) -> None:
        super().__init__(message)
        self.offset = offset


def expand_macro(
    offset: int, name: str, target: Node | None, args: list[Node], *, bindings: bool
) -> Node | None:
    """Expands a macro call, or returns None for an ordinary call.

    Raises: MacroError.
    """
    if target is None:
        if name == "has" and len(args) == 1:
            return _expand_has(offset, args[0])
        return None
    if bindings and name == "bind" and isinstance(target, Ident) and target.name == "cel" and len(args) == 3:
        variable = _variable_name(args[0], "cel.bind() variable names must be simple identifiers")
        return _build_bind(offset, variable, args[1], args[2])
    macro = _RECEIVER_MACROS.get((name, len(args)))
    return macro(offset, target, args) if macro is not None else None


def _expand_has(offset: int, arg: Node) -> Node:
    if not isinstance(arg, syntax.Select):
        raise MacroError(arg.offset, "invalid argument to has() macro")
    return syntax.Select(offset, arg.operand, arg.field, test_only=True)


def _variable_name(arg: Node, message: str) -> str:
    if not isinstance(arg, Ident) or arg.name.startswith("."):
        raise MacroError(arg.offset, message)
    return arg.name


def _two_variable_names(args: list[Node]) -> tuple[str, str]:
    first_name = _variable_name(args[0], "argument must be a simple name")
    second_name = _variable_name(args[1], "argument must be a simple name")
    if first_name == second_name:
        raise MacroError(args[1].offset, f"duplicate variable name: {second_name}")
    return first_name, second_name


def _build_bind(offset: int, variable: str, init: Node, result: Node) -> Node:
    return Comprehension(
        offset, "bind", ListNode(offset, []), _UNUSED, "", variable, init,
        Literal(offset, False), Ident(offset, variable), result,
    )  # fmt: skip


class _ComprehensionBuilder:
    """Builds a comprehension whose nodes all have the macro call's source offset."""

    def __init__(self, offset: int, range_: Node, var: str, var2: str = "") -> None:
        self.offset = offset
        self.iter_range = range_
        self.iter_var = var
        self.iter_var2 = var2

    def accumulator(self) -> Node:
        return Ident(self.offset, ACCUMULATOR)

    def literal(self, value: object) -> Node:
        return Literal(self.offset, value)

    def call(self, function: str, *args: Node) -> Node:
        return Call(self.offset, function, None, list(args))

    def build_comprehension(
        self, shape: str, init: Node, condition: Node, step: Node, result: Node | None = None
    ) -> Node:
        return Comprehension(
            self.offset, shape, self.iter_range, self.iter_var, self.iter_var2, ACCUMULATOR, init,
            condition, step,
            result or self.accumulator(),
        )  # fmt: skip

    def build_all_macro(self, predicate: Node) -> Node:
        condition = self.call("@not_strictly_false", self.accumulator())
        return self.build_comprehension(
            "all", self.literal(True), condition, self.call("_&&_", self.accumulator(), predicate)
        )

    def build_exists_macro(self, predicate: Node) -> Node:
        condition = self.call("@not_strictly_false", self.call("!_", self.accumulator()))
        return self.build_comprehension(
            "exists", self.literal(False), condition, self.call("_||_", self.accumulator(), predicate)
        )

    def build_exists_one_macro(self, predicate: Node) -> Node:
        step = self.call(
            "_?_:_", predicate, self.call("_+_", self.accumulator(), self.literal(1)), self.accumulator()
        )
        result = self.call("_==_", self.accumulator(), self.literal(1))
        return self.build_comprehension("exists_one", self.literal(0), self.literal(True), step, result)

    def build_list_transform(self, predicate: Node | None, element: Node) -> Node:
        """A list of `element` for each that satisfies `predicate`."""
        step = self.call("_+_", self.accumulator(), ListNode(self.offset, [element]))
        if predicate is not None:
            step = self.call("_?_:_", predicate, step, self.accumulator())
        return self.build_comprehension("collect", ListNode(self.offset, []), self.literal(True), step)

    def build_map_transform(self, predicate: Node | None, *entry: Node) -> Node:
        """A map with an entry for each; `entry` is key and value, or one map."""
        step = self.call("cel.@mapInsert", self.accumulator(), *entry)
        if predicate is not None:
            step = self.call("_?_:_", predicate, step, self.accumulator())
        return self.build_comprehension("insert", MapNode(self.offset, []), self.literal(True), step)


type _Macro = Callable[[int, Node, list[Node]], Node]
_NOT_SIMPLE: Final = "argument must be a simple name"
_NOT_IDENTIFIER: Final = "argument is not an identifier"


def _one_variable_macro(build: Callable[[_ComprehensionBuilder, list[Node]], Node], message: str) -> _Macro:
    def expand_call(offset: int, target: Node, args: list[Node]) -> Node:
        return build(_ComprehensionBuilder(offset, target, _variable_name(args[0], message)), args[1:])

    return expand_call


def _two_variable_macro(build: Callable[[_ComprehensionBuilder, list[Node]], Node]) -> _Macro:
    def expand_call(offset: int, target: Node, args: list[Node]) -> Node:
        return build(_ComprehensionBuilder(offset, target, *_two_variable_names(args)), args[2:])

    return expand_call


def _expand_filter(offset: int, target: Node, args: list[Node]) -> Node:
    loop = _ComprehensionBuilder(offset, target, _variable_name(args[0], _NOT_IDENTIFIER))
    return loop.build_list_transform(args[1], args[0])


def _expand_opt_map(offset: int, target: Node, args: list[Node]) -> Node:
    variable = _variable_name(args[0], "optMap() variable name must be a simple identifier")
    bind_expr = _build_bind(offset, variable, Call(offset, "value", target, []), args[1])
    return _build_if_has_value(offset, target, Call(offset, "optional.of", None, [bind_expr]))


def _expand_opt_flat_map(offset: int, target: Node, args: list[Node]) -> Node:
    variable = _variable_name(args[0], "optFlatMap() variable name must be a simple identifier")
    return _build_if_has_value(
        offset, target, _build_bind(offset, variable, Call(offset, "value", target, []), args[1])
    )


def _build_if_has_value(offset: int, target: Node, body: Node) -> Node:
    has_value = Call(offset, "hasValue", target, [])
    return Call(offset, "_?_:_", None, [has_value, body, Call(offset, "optional.none", None, [])])


def _expand_sort_by(offset: int, target: Node, args: list[Node]) -> Node:
    variable = _variable_name(args[0], "argument must be a simple name")
    # Names with an "@" cannot clash with user variables.
    name = "@__sortBy_input__"
    keys = _ComprehensionBuilder(offset, Ident(offset, name), variable).build_list_transform(None, args[1])
    sort_call = Call(offset, "@sortByAssociatedKeys", Ident(offset, name), [keys])
    return _build_bind(offset, name, target, sort_call)


_exists_one = _one_variable_macro(lambda loop, args: loop.build_exists_one_macro(args[0]), _NOT_SIMPLE)
_exists_one2 = _two_variable_macro(lambda loop, args: loop.build_exists_one_macro(args[0]))
_RECEIVER_MACROS: Final[dict[tuple[str, int], _Macro]] = {
    ("all", 2): _one_variable_macro(lambda loop, args: loop.build_all_macro(args[0]), _NOT_SIMPLE),
    ("exists", 2): _one_variable_macro(lambda loop, args: loop.build_exists_macro(args[0]), _NOT_SIMPLE),
    ("exists_one", 2): _exists_one,
    ("existsOne", 2): _exists_one,
    ("map", 2): _one_variable_macro(
        lambda loop, args: loop.build_list_transform(None, args[0]), _NOT_IDENTIFIER
    ),
    ("map", 3): _one_variable_macro(
        lambda loop, args: loop.build_list_transform(args[0], args[1]), _NOT_IDENTIFIER
    ),
    ("filter", 2): _expand_filter,
    ("all", 3): _two_variable_macro(lambda loop, args: loop.build_all_macro(args[0])),
    ("exists", 3): _two_variable_macro(lambda loop, args: loop.build_exists_macro(args[0])),
    ("exists_one", 3): _exists_one2,
    ("existsOne", 3): _exists_one2,
    ("transformList", 3): _two_variable_macro(lambda loop, args: loop.build_list_transform(None, args[0])),
    ("transformList", 4): _two_variable_macro(lambda loop, args: loop.build_list_transform(args[0], args[1])),
    ("transformMap", 3): _two_variable_macro(
        lambda loop, args: loop.build_map_transform(None, Ident(loop.offset, loop.iter_var), args[0])
    ),
    ("transformMap", 4): _two_variable_macro(
        lambda loop, args: loop.build_map_transform(args[0], Ident(loop.offset, loop.iter_var), args[1])
    ),
    ("transformMapEntry", 3): _two_variable_macro(lambda loop, args: loop.build_map_transform(None, args[0])),
    ("transformMapEntry", 4): _two_variable_macro(
        lambda loop, args: loop.build_map_transform(args[0], args[1])
    ),
    ("optMap", 2): _expand_opt_map,
    ("optFlatMap", 2): _expand_opt_flat_map,
    ("sortBy", 2): _expand_sort_by,
}
