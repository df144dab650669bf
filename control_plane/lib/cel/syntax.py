"""The syntax tree, which the checker annotates with types and resolved names.

Source: cel-go common/ast.
"""

from typing import Any

from control_plane.lib.cel import types


class Node:
    """A tree node. ``offset`` is its source position in code points; a call's is at its parenthesis."""

    __slots__ = ("offset", "type")

    def __init__(self, offset: int) -> None:
        self.offset = offset
        self.type: types.Type = types.ERROR


class Literal(Node):
    """A constant such as a number, string, boolean or null."""

    __slots__ = ("value",)

    def __init__(self, offset: int, value: Any) -> None:
        super().__init__(offset)
        self.value = value


class Ident(Node):
    """A reference to a variable or type."""

    __slots__ = ("name",)

    def __init__(self, offset: int, name: str) -> None:
        super().__init__(offset)
        self.name = name


class Select(Node):
    """A field selection, or has(operand.field) if ``test_only``.

    ``resolved_name`` is set if the dotted name is a variable or type. ``key`` is the field's JSON name.
    """

    __slots__ = ("field", "key", "operand", "resolved_name", "test_only")

    def __init__(self, offset: int, operand: Node, field: str, test_only: bool = False) -> None:
        super().__init__(offset)
        self.operand = operand
        self.field = field
        self.key = field
        self.test_only = test_only
        self.resolved_name: str | None = None


class Call(Node):
    """A function or operator call. ``overloads`` has the matching IDs in declaration order."""

    __slots__ = ("args", "function", "overloads", "target")

    def __init__(self, offset: int, function: str, target: Node | None, args: list[Node]) -> None:
        super().__init__(offset)
        self.function = function
        self.target = target
        self.args = args
        self.overloads: list[str] = []


class ListNode(Node):
    """A list literal. ``optionals`` has the indices of elements marked with ``?``."""

    __slots__ = ("elements", "optional_indices")

    def __init__(self, offset: int, elements: list[Node], optionals: frozenset[int] = frozenset()) -> None:
        super().__init__(offset)
        self.elements = elements
        self.optional_indices = optionals


class Entry:
    """A key and value in a map literal."""

    __slots__ = ("key", "offset", "optional", "value")

    def __init__(self, offset: int, key: Node, value: Node, optional: bool) -> None:
        self.offset = offset
        self.key = key
        self.value = value
        self.optional = optional


class MapNode(Node):
    """A map literal."""

    __slots__ = ("entries",)

    def __init__(self, offset: int, entries: list[Entry]) -> None:
        super().__init__(offset)
        self.entries = entries


class FieldInit:
    """A field and value in an object literal."""

    __slots__ = ("name", "offset", "optional", "value")

    def __init__(self, offset: int, name: str, value: Node, optional: bool) -> None:
        self.offset = offset
        self.name = name
        self.value = value
        self.optional = optional


class Struct(Node):
    """An object literal such as ``Object{...}``."""

    __slots__ = ("fields", "name")

    def __init__(self, offset: int, name: str, fields: list[FieldInit]) -> None:
        super().__init__(offset)
        self.name = name
        self.fields = fields


class Comprehension(Node):
    """A loop over ``iter_range``. ``shape`` names the macro that made it, which tells the planner how to run
    it."""

    __slots__ = (
        "accu_init",
        "accu_var",
        "iter_range",
        "iter_var",
        "iter_var2",
        "loop_condition",
        "loop_step",
        "macro_shape",
        "result",
    )

    def __init__(
        self,
        offset: int,
        shape: str,
        range_: Node,
        var: str,
        var2: str,
        accu: str,
        accu_init: Node,
        condition: Node,
        step: Node,
        result: Node,
    ) -> None:
        super().__init__(offset)
        self.macro_shape = shape
        self.iter_range = range_
        self.iter_var = var
        self.iter_var2 = var2
        self.accu_var = accu
        self.accu_init = accu_init
        self.loop_condition = condition
        self.loop_step = step
        self.result = result


ACCUMULATOR = "@result"


def children(node: Node) -> list[Node]:
    """Returns a node's children in source order, or in evaluation order for a comprehension."""
    match node:
        case Select():
            return [node.operand]
        case Call():
            return [*([node.target] if node.target is not None else []), *node.args]
        case ListNode():
            return node.elements
        case MapNode():
            return [child for entry in node.entries for child in (entry.key, entry.value)]
        case Struct():
            return [field.value for field in node.fields]
        case Comprehension():
            return [node.iter_range, node.accu_init, node.loop_condition, node.loop_step, node.result]
    return []


def qualified_name(node: Node) -> str | None:
    """The dotted name that a node spells, if it is one."""
    parts: list[str] = []
    while isinstance(node, Select) and not node.test_only:
        parts.append(node.field)
        node = node.operand
    if not isinstance(node, Ident):
        return None
    return ".".join([node.name, *reversed(parts)])
