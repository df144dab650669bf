"""The subset of Go templates that Stages use: pipelines, variables, if, range and with.

``parse`` rejects unsupported syntax with a line number, and its result can be rendered repeatedly. The data
is JSON. A missing field is nil, and so is everything below it.

Source: https://pkg.go.dev/text/template.
"""

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

_ACTION: Final = re.compile(r"\{\{(-\s)?(.*?)(\s-)?\}\}", re.DOTALL)
_TOKEN: Final = re.compile(
    r"""\s*(?:(?P<string>"(?:\\.|[^"\\])*"|`[^`]*`)|(?P<number>[+-]?\d+(?:\.\d+)?)
    |(?P<variable>\$\w*)|(?P<field>\.\w+)|(?P<dot>\.)|(?P<name>\w+)|(?P<sign>:=|[|(),=]))""",
    re.VERBOSE,
)
_CONSTANTS: Final[Mapping[str, Any]] = {"true": True, "false": False, "nil": None}

type Functions = Mapping[str, Callable[..., Any]]
type Scope = dict[str, Any]
type Expression = Callable[[Scope, Any], Any]


class TemplateError(ValueError):
    """A template cannot be parsed or rendered."""


class _Tokens:
    def __init__(self, text: str, line: int) -> None:
        self.line = line
        self._tokens: list[tuple[str, str, bool]] = []
        position = 0
        while text[position:].strip():
            match = _TOKEN.match(text, position)
            if match is None:
                raise TemplateError(f"line {line}: unexpected {text[position:].strip()[:20]!r}")
            token_type = str(match.lastgroup)
            self._tokens.append(
                (token_type, match[token_type], match.start(token_type) == position and position > 0)
            )
            position = match.end()
        self._next_index = 0

    def peek(self, ahead: int = 0) -> tuple[str, str]:
        index = self._next_index + ahead
        return self._tokens[index][:2] if index < len(self._tokens) else ("end", "")

    def is_next_adjacent(self) -> bool:
        """Whether the next token follows without a space."""
        return self._next_index < len(self._tokens) and self._tokens[self._next_index][2]

    def pop_token(self) -> tuple[str, str]:
        token = self.peek()
        self._next_index += 1
        return token

    def syntax_error(self, text: str) -> TemplateError:
        return TemplateError(f"line {self.line}: {text}")


class Node(msgspec.Struct):
    """A syntax tree node of ``kind`` text, print, set, if, with or range. It sets the variables ``names``."""

    kind: str
    text: str = ""
    value: Expression | None = None
    names: tuple[str, ...] = ()
    body: list[Node] = []
    otherwise: list[Node] = []


def parse(text: str, functions: Functions) -> Sequence[Node]:
    """Parses a template into a syntax tree.

    Raises: TemplateError.
    """
    parts = list(_split_text_and_actions(text))
    nodes, remaining_parts = _parse_block(parts, functions, ())
    if remaining_parts:
        raise TemplateError(f"line {remaining_parts[0][2]}: unexpected {{{{{remaining_parts[0][1]}}}}}")
    return nodes


def _split_text_and_actions(text: str) -> Iterator[tuple[str, str, int]]:
    """Splits a template into (kind, content, line) tuples, where the kind is text or action."""
    position = 0
    trim_left = False
    for match in _ACTION.finditer(text, 0, text.rfind("}}") + 2):
        leading_text = text[position : match.start()]
        leading_text = leading_text.lstrip() if trim_left else leading_text
        yield "text", leading_text.rstrip() if match[1] else leading_text, 0
        if not match[2].strip().startswith("/*"):
            yield "action", match[2].strip(), text.count("\n", 0, match.start()) + 1
        position, trim_left = match.end(), bool(match[3])
    yield "text", text[position:].lstrip() if trim_left else text[position:], 0


type _Parts = list[tuple[str, str, int]]


def _parse_block(
    parts: _Parts, functions: Functions, terminators: Sequence[str]
) -> tuple[list[Node], _Parts]:
    """Nodes up to an action that begins with one of ``terminators``, and the parts from there on."""
    nodes: list[Node] = []
    while parts:
        part_type, content, line = parts[0]
        if part_type == "text":
            nodes.append(Node("text", content))
            parts = parts[1:]
            continue
        keyword = content.partition(" ")[0]
        if keyword in terminators:
            return nodes, parts
        if keyword in ("if", "with", "range"):
            node, parts = _parse_control_action(keyword, parts, functions)
            nodes.append(node)
            continue
        if keyword in ("end", "else", "define", "template", "block", "break", "continue"):
            raise TemplateError(f"line {line}: {{{{{content}}}}} is not supported here")
        nodes.append(_parse_simple_action(_Tokens(content, line), functions))
        parts = parts[1:]
    if terminators:
        raise TemplateError("unexpected end of the template: {{end}} is missing")
    return nodes, parts


def _parse_control_action(keyword: str, parts: _Parts, functions: Functions) -> tuple[Node, _Parts]:
    _, content, line = parts[0]
    tokens = _Tokens(content.partition(" ")[2], line)
    names, _ = _parse_assigned_variables(tokens)
    value = _parse_pipeline(tokens, functions)
    body, remaining_parts = _parse_block(parts[1:], functions, ("end", "else"))
    else_body: list[Node] = []
    if remaining_parts[0][1].startswith("else"):
        else_clause = remaining_parts[0][1].removeprefix("else").strip()
        if else_clause:  # else if: one more block with the same end
            node, remaining_parts = _parse_control_action(
                else_clause.partition(" ")[0],
                [("action", else_clause, remaining_parts[0][2]), *remaining_parts[1:]],
                functions,
            )
            return Node(keyword, value=value, names=names, body=body, otherwise=[node]), remaining_parts
        else_body, remaining_parts = _parse_block(remaining_parts[1:], functions, ("end",))
    return Node(keyword, value=value, names=names, body=body, otherwise=else_body), remaining_parts[1:]


def _parse_assigned_variables(tokens: _Tokens) -> tuple[tuple[str, ...], str]:
    """Consumes and returns the variables of an assignment and its operator, ``:=`` or ``=``."""
    count = 0
    while tokens.peek(count)[0] == "variable" and tokens.peek(count + 1)[1] == ",":
        count += 2
    assign_operator = tokens.peek(count + 1)[1]
    if tokens.peek(count)[0] != "variable" or assign_operator not in (":=", "="):
        return (), ""
    names = [tokens.pop_token()[1] for _ in range(count + 2)]
    return tuple(name for name in names if name.startswith("$")), assign_operator


def _parse_simple_action(tokens: _Tokens, functions: Functions) -> Node:
    names, _ = _parse_assigned_variables(tokens)
    return Node("set" if names else "print", value=_parse_pipeline(tokens, functions), names=names)


def _parse_pipeline(tokens: _Tokens, functions: Functions) -> Expression:
    value = _parse_command(tokens, functions, None)
    while tokens.peek()[1] == "|":
        tokens.pop_token()
        value = _parse_command(tokens, functions, value)
    if tokens.peek()[0] != "end" and tokens.peek()[1] != ")":
        raise tokens.syntax_error(f"unexpected {tokens.peek()[1]!r}")
    return value


def _parse_command(tokens: _Tokens, functions: Functions, piped_argument: Expression | None) -> Expression:
    token_type, name = tokens.peek()
    if token_type != "name" or name in _CONSTANTS:
        if piped_argument is not None:
            raise tokens.syntax_error(f"{name!r} is not a function")
        return _parse_operand(tokens, functions)
    tokens.pop_token()
    if name not in functions and name not in ("and", "or"):
        raise tokens.syntax_error(f"function {name!r} is not supported")
    arguments: list[Expression] = []
    while tokens.peek()[0] != "end" and tokens.peek()[1] not in ("|", ")"):
        arguments.append(_parse_operand(tokens, functions))
    if piped_argument is not None:
        arguments.append(piped_argument)
    if name in ("and", "or"):
        return _short_circuit_expression(arguments, stop_on=name == "or")
    function = functions[name]
    return lambda scope, dot: function(*(argument(scope, dot) for argument in arguments))


def _short_circuit_expression(arguments: Sequence[Expression], *, stop_on: bool) -> Expression:
    """The first value that is (or is not) true, else the last."""

    def evaluate(scope: Scope, dot: Any) -> Any:
        value = None
        for argument in arguments:
            value = argument(scope, dot)
            if bool(value) is stop_on:
                break
        return value

    return evaluate


def _parse_operand(tokens: _Tokens, functions: Functions) -> Expression:
    token_type, text = tokens.pop_token()
    value: Expression
    if token_type == "string":
        constant = text[1:-1] if text.startswith("`") else json.loads(text)
        return lambda scope, dot: constant
    if token_type == "number":
        number = float(text) if "." in text else int(text)
        return lambda scope, dot: number
    if token_type == "variable":
        value = lambda scope, dot: scope.get(text)  # noqa: E731 - beside its likes
    elif token_type == "dot":
        return lambda scope, dot: dot
    elif token_type == "field":
        value = _field_access_expression(lambda scope, dot: dot, text[1:])
    elif text == "(":
        value = _parse_pipeline(tokens, functions)
        if tokens.pop_token()[1] != ")":
            raise tokens.syntax_error("a parenthesis is not closed")
    elif text in _CONSTANTS:
        return lambda scope, dot: _CONSTANTS[text]
    elif text in functions:
        function = functions[text]
        return lambda scope, dot: function()
    else:
        raise tokens.syntax_error(f"unexpected {text!r}")
    while tokens.peek()[0] == "field" and tokens.is_next_adjacent():
        value = _field_access_expression(value, tokens.pop_token()[1][1:])
    return value


def _field_access_expression(operand: Expression, name: str) -> Expression:
    def evaluate(scope: Scope, dot: Any) -> Any:
        parent = operand(scope, dot)
        return parent.get(name) if isinstance(parent, Mapping) else None

    return evaluate


def render(nodes: Sequence[Node], data: Any) -> str:
    """Renders a parsed template. Raises: TemplateError if a function gets invalid arguments."""
    output: list[str] = []
    try:
        _render_nodes(nodes, {"$": data}, data, output)
    except (TypeError, ValueError, ArithmeticError, LookupError) as error:
        raise TemplateError(f"the template cannot be used with this object: {error}") from error
    return "".join(output)


def _render_nodes(nodes: Sequence[Node], scope: Scope, dot: Any, output: list[str]) -> None:
    for node in nodes:
        if node.kind == "text":
            output.append(node.text)
            continue
        assert node.value is not None
        value = node.value(scope, dot)
        match node.kind:
            case "print":
                output.append(format_value(value))
            case "set":
                scope[node.names[0]] = value
            case "range":
                _render_range(node, value, scope, dot, output)
            case _ if value:
                if node.names:
                    scope[node.names[0]] = value
                _render_nodes(node.body, scope, value if node.kind == "with" else dot, output)
            case _:
                _render_nodes(node.otherwise, scope, dot, output)


def _render_range(node: Node, value: Any, scope: Scope, dot: Any, output: list[str]) -> None:
    items: list[tuple[Any, Any]] = []
    if isinstance(value, Mapping):
        items = sorted(value.items())
    elif isinstance(value, int):
        items = [(number, number) for number in range(value)]
    elif value:
        items = list(enumerate(value))
    for key, item in items:
        if len(node.names) == 2:
            scope[node.names[0]], scope[node.names[1]] = key, item
        elif node.names:
            scope[node.names[0]] = item
        _render_nodes(node.body, scope, item, output)
    if not items:
        _render_nodes(node.otherwise, scope, dot, output)


def format_value(value: Any) -> str:
    """Formats a value as Go prints it."""
    if value is None:
        return "<no value>"
    if isinstance(value, bool):
        return str(value).lower()
    return value if isinstance(value, str) else str(value)
