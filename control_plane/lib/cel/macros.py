"""Expands macros into comprehensions, presence tests and bindings.

Source: cel-go parser/macro.go, cel/library.go (optionals), ext/comprehensions.go, ext/bindings.go,
ext/lists.go.
"""

from __future__ import annotations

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

Part = Callable[[], Node]
_UNUSED: Final = "#unused"


class MacroError(Exception):
    """A macro has an invalid argument at this source offset."""

    def __init__(self, offset: int, message: str) -> None:
        super().__init__(message)
        self.offset = offset


def expand(offset: int, name: str, target: Node | None, args: list[Node], *, bindings: bool) -> Node | None:
    """Expands a macro call, or returns None for an ordinary call.

    Raises: MacroError.
    """
    if target is None:
        if name == "has" and len(args) == 1:
            return _has(offset, args[0])
        return None
    if bindings and name == "bind" and isinstance(target, Ident) and target.name == "cel" and len(args) == 3:
        variable = _variable(args[0], "cel.bind() variable names must be simple identifiers")
        return _bind(offset, variable, args[1], args[2])
    macro = _RECEIVER.get((name, len(args)))
    return macro(offset, target, args) if macro is not None else None


def _has(offset: int, arg: Node) -> Node:
    if not isinstance(arg, syntax.Select):
        raise MacroError(arg.offset, "invalid argument to has() macro")
    return syntax.Select(offset, arg.operand, arg.field, test_only=True)


def _variable(arg: Node, message: str) -> str:
    if not isinstance(arg, Ident) or arg.name.startswith("."):
        raise MacroError(arg.offset, message)
    return arg.name


def _two_variables(args: list[Node]) -> tuple[str, str]:
    first = _variable(args[0], "argument must be a simple name")
    second = _variable(args[1], "argument must be a simple name")
    if first == second:
        raise MacroError(args[1].offset, f"duplicate variable name: {second}")
    return first, second


def _bind(offset: int, variable: str, init: Node, result: Node) -> Node:
    return Comprehension(
        offset, "bind", ListNode(offset, []), _UNUSED, "", variable, init,
        Literal(offset, False), Ident(offset, variable), result,
    )  # fmt: skip


class _Loop:
    """Builds a comprehension whose nodes all have the macro call's source offset."""

    def __init__(self, offset: int, range_: Node, var: str, var2: str = "") -> None:
        self.offset = offset
        self.range = range_
        self.var = var
        self.var2 = var2

    def accu(self) -> Node:
        return Ident(self.offset, ACCUMULATOR)

    def literal(self, value: object) -> Node:
        return Literal(self.offset, value)

    def call(self, function: str, *args: Node) -> Node:
        return Call(self.offset, function, None, list(args))

    def make(self, shape: str, init: Node, condition: Node, step: Node, result: Node | None = None) -> Node:
        return Comprehension(
            self.offset, shape, self.range, self.var, self.var2, ACCUMULATOR, init, condition, step,
            result or self.accu(),
        )  # fmt: skip

    def all(self, predicate: Node) -> Node:
        condition = self.call("@not_strictly_false", self.accu())
        return self.make("all", self.literal(True), condition, self.call("_&&_", self.accu(), predicate))

    def exists(self, predicate: Node) -> Node:
        condition = self.call("@not_strictly_false", self.call("!_", self.accu()))
        return self.make("exists", self.literal(False), condition, self.call("_||_", self.accu(), predicate))

    def exists_one(self, predicate: Node) -> Node:
        step = self.call("_?_:_", predicate, self.call("_+_", self.accu(), self.literal(1)), self.accu())
        result = self.call("_==_", self.accu(), self.literal(1))
        return self.make("exists_one", self.literal(0), self.literal(True), step, result)

    def collect(self, predicate: Node | None, element: Node) -> Node:
        """A list of `element` for each that satisfies `predicate`."""
        step = self.call("_+_", self.accu(), ListNode(self.offset, [element]))
        if predicate is not None:
            step = self.call("_?_:_", predicate, step, self.accu())
        return self.make("collect", ListNode(self.offset, []), self.literal(True), step)

    def insert(self, predicate: Node | None, *entry: Node) -> Node:
        """A map with an entry for each; `entry` is key and value, or one map."""
        step = self.call("cel.@mapInsert", self.accu(), *entry)
        if predicate is not None:
            step = self.call("_?_:_", predicate, step, self.accu())
        return self.make("insert", MapNode(self.offset, []), self.literal(True), step)


_Macro = Callable[[int, Node, list[Node]], Node]
_NOT_SIMPLE: Final = "argument must be a simple name"
_NOT_IDENTIFIER: Final = "argument is not an identifier"


def _one(build: Callable[[_Loop, list[Node]], Node], message: str) -> _Macro:
    def macro(offset: int, target: Node, args: list[Node]) -> Node:
        return build(_Loop(offset, target, _variable(args[0], message)), args[1:])

    return macro


def _two(build: Callable[[_Loop, list[Node]], Node]) -> _Macro:
    def macro(offset: int, target: Node, args: list[Node]) -> Node:
        return build(_Loop(offset, target, *_two_variables(args)), args[2:])

    return macro


def _filter(offset: int, target: Node, args: list[Node]) -> Node:
    loop = _Loop(offset, target, _variable(args[0], _NOT_IDENTIFIER))
    return loop.collect(args[1], args[0])


def _opt_map(offset: int, target: Node, args: list[Node]) -> Node:
    variable = _variable(args[0], "optMap() variable name must be a simple identifier")
    bound = _bind(offset, variable, Call(offset, "value", target, []), args[1])
    return _if_present(offset, target, Call(offset, "optional.of", None, [bound]))


def _opt_flat_map(offset: int, target: Node, args: list[Node]) -> Node:
    variable = _variable(args[0], "optFlatMap() variable name must be a simple identifier")
    return _if_present(offset, target, _bind(offset, variable, Call(offset, "value", target, []), args[1]))


def _if_present(offset: int, target: Node, then: Node) -> Node:
    present = Call(offset, "hasValue", target, [])
    return Call(offset, "_?_:_", None, [present, then, Call(offset, "optional.none", None, [])])


def _sort_by(offset: int, target: Node, args: list[Node]) -> Node:
    variable = _variable(args[0], "argument must be a simple name")
    # Names with an "@" cannot clash with user variables.
    name = "@__sortBy_input__"
    keys = _Loop(offset, Ident(offset, name), variable).collect(None, args[1])
    sort = Call(offset, "@sortByAssociatedKeys", Ident(offset, name), [keys])
    return _bind(offset, name, target, sort)


_exists_one = _one(lambda loop, args: loop.exists_one(args[0]), _NOT_SIMPLE)
_exists_one2 = _two(lambda loop, args: loop.exists_one(args[0]))
_RECEIVER: Final[dict[tuple[str, int], _Macro]] = {
    ("all", 2): _one(lambda loop, args: loop.all(args[0]), _NOT_SIMPLE),
    ("exists", 2): _one(lambda loop, args: loop.exists(args[0]), _NOT_SIMPLE),
    ("exists_one", 2): _exists_one,
    ("existsOne", 2): _exists_one,
    ("map", 2): _one(lambda loop, args: loop.collect(None, args[0]), _NOT_IDENTIFIER),
    ("map", 3): _one(lambda loop, args: loop.collect(args[0], args[1]), _NOT_IDENTIFIER),
    ("filter", 2): _filter,
    ("all", 3): _two(lambda loop, args: loop.all(args[0])),
    ("exists", 3): _two(lambda loop, args: loop.exists(args[0])),
    ("exists_one", 3): _exists_one2,
    ("existsOne", 3): _exists_one2,
    ("transformList", 3): _two(lambda loop, args: loop.collect(None, args[0])),
    ("transformList", 4): _two(lambda loop, args: loop.collect(args[0], args[1])),
    ("transformMap", 3): _two(lambda loop, args: loop.insert(None, Ident(loop.offset, loop.var), args[0])),
    ("transformMap", 4): _two(lambda loop, args: loop.insert(args[0], Ident(loop.offset, loop.var), args[1])),
    ("transformMapEntry", 3): _two(lambda loop, args: loop.insert(None, args[0])),
    ("transformMapEntry", 4): _two(lambda loop, args: loop.insert(args[0], args[1])),
    ("optMap", 2): _opt_map,
    ("optFlatMap", 2): _opt_flat_map,
    ("sortBy", 2): _sort_by,
}
