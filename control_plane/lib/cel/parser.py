"""A recursive descent parser that also expands macros.

Source: cel-go parser/parser.go, parser/gen/CEL.g4.
"""

from __future__ import annotations

from typing import Final

from control_plane.lib.cel import errors, lexer, limits, macros, syntax
from control_plane.lib.cel.values import Uint

_RESERVED: Final = frozenset(
    ("as", "break", "const", "continue", "else", "for", "function", "if", "import", "let", "loop", "package",
     "namespace", "return", "var", "void", "while")
)  # fmt: skip
_STRENGTH: Final = {
    **dict.fromkeys(("<", "<=", ">=", ">", "==", "!=", "in"), 0),
    **dict.fromkeys("+-", 1),
    **dict.fromkeys("*/%", 2),
}
_STARTS: Final = frozenset(
    ("[", "{", "(", ".", "-", "!", "true", "false", "null", "NUM_FLOAT", "NUM_INT", "NUM_UINT", "STRING",
     "BYTES", "IDENTIFIER")
)  # fmt: skip
_FOLLOWS: Final = frozenset((*_STRENGTH, "&&", "||", "?", ":", ",", ")", "]", "}", ".", "[", lexer.EOF))
_PRIMARY: Final = (
    "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES,"
    " IDENTIFIER}"
)
_ARGUMENT: Final = _PRIMARY.replace("'(',", "'(', ')',")


def parse(source: str, *, bindings: bool = False) -> syntax.Node:
    """Parses an expression into a syntax tree.

    Raises: CompileError.
    """
    lines = lexer.Lines(source)
    if len(source) > limits.EXPRESSION_SIZE_LIMIT:
        allowed = limits.EXPRESSION_SIZE_LIMIT
        message = f"expression code point size exceeds limit: size: {len(source)}, limit {allowed}"
        raise errors.compile_error(source, [lines.issue(-1, message)], "syntax")
    tokens, unreadable = lexer.tokenize(source)
    problems = [(offset, f"Syntax error: {message}") for offset, message in unreadable[: limits.ERROR_LIMIT]]
    parser = _Parser(tokens, bindings)
    node: syntax.Node | None = None
    try:
        node = parser.start()
    except _SyntaxError as error:
        parser.problems.append((error.offset, error.message))
    except RecursionError:
        parser.problems.append((-1, f"expression recursion limit exceeded: {limits.RECURSION_LIMIT}"))
    problems += parser.problems
    if problems or node is None:
        issues = [lines.issue(offset, message) for offset, message in problems]
        raise errors.compile_error(source, issues, "syntax")
    return node


class _SyntaxError(Exception):
    def __init__(self, offset: int, message: str) -> None:
        super().__init__(message)
        self.offset = offset
        self.message = message


class _Parser:
    def __init__(self, tokens: list[lexer.Token], bindings: bool) -> None:
        self.tokens = tokens
        self.bindings = bindings
        self.position = 0
        self.depth = 0
        self.problems: list[tuple[int, str]] = []

    # --- tokens ---

    @property
    def token(self) -> lexer.Token:
        return self.tokens[self.position]

    def take(self, kind: str) -> lexer.Token | None:
        token = self.tokens[self.position]
        if token.kind != kind:
            return None
        self.position += 1
        return token

    def need(self, kind: str, expecting: str) -> lexer.Token:
        token = self.take(kind)
        if token is None:
            after = _STARTS if kind == ":" else _FOLLOWS
            if self.token.kind in after and kind in ")]}:":
                text = f"Syntax error: missing '{kind}' at '{self.token.text}'"
                raise _SyntaxError(self.token.offset, text)
            raise self.unexpected(expecting)
        return token

    def no_start(self, expecting: str) -> _SyntaxError:
        """Returns the error for a token that cannot start an expression."""
        kind = self.token.kind
        extraneous = kind not in _STARTS and kind != lexer.EOF and self.follows(_STARTS)
        return self.unexpected(expecting, "extraneous input" if extraneous else "mismatched input")

    def unexpected(self, expecting: str, how: str = "mismatched input") -> _SyntaxError:
        token = self.token
        return _SyntaxError(token.offset, f"Syntax error: {how} '{token.text}' expecting {expecting}")

    def enter(self) -> None:
        self.depth += 1
        if self.depth > limits.RECURSION_LIMIT:
            raise _SyntaxError(-1, f"expression recursion limit exceeded: {limits.RECURSION_LIMIT}")

    def limit(self, count: int) -> None:
        """Counts a chain's length against the recursion limit, because each link deepens the tree."""
        if count + self.depth > limits.RECURSION_LIMIT:
            raise _SyntaxError(-1, f"expression recursion limit exceeded: {limits.RECURSION_LIMIT}")

    # --- the grammar ---

    def start(self) -> syntax.Node:
        node = self.expression()
        if self.token.kind != lexer.EOF:
            raise self.unexpected(
                "<EOF>", "extraneous input" if self.follows(frozenset((lexer.EOF,))) else "mismatched input"
            )
        return node

    def follows(self, kinds: frozenset[str]) -> bool:
        return self.tokens[self.position + 1].kind in kinds

    def expression(self) -> syntax.Node:
        self.enter()
        condition = self.disjunction()
        question = self.take("?")
        if question is None:
            self.depth -= 1
            return condition
        truthy = self.disjunction()
        self.need(":", "':'")
        falsy = self.expression()
        self.depth -= 1
        return syntax.Call(question.offset, "_?_:_", None, [condition, truthy, falsy])

    def disjunction(self, operator: str = "||") -> syntax.Node:
        """Terms as a balanced tree, so that long chains do not nest deeply."""
        lower = operator == "||"
        terms = [self.disjunction("&&") if lower else self.operation(0)]
        offsets: list[int] = []
        while token := self.take(operator):
            offsets.append(token.offset)
            terms.append(self.disjunction("&&") if lower else self.operation(0))
        name = f"_{operator}_"

        def balanced(low: int, high: int) -> syntax.Node:
            middle = (low + high + 1) // 2
            left = terms[middle] if middle == low else balanced(low, middle - 1)
            right = terms[middle + 1] if middle == high else balanced(middle + 1, high)
            return syntax.Call(offsets[middle], name, None, [left, right])

        return balanced(0, len(offsets) - 1) if offsets else terms[0]

    def operation(self, weakest: int) -> syntax.Node:
        """Operators that bind at least as strongly as `weakest`, from left to right."""
        node = self.unary()
        count = 0
        while (strength := _STRENGTH.get(self.token.kind, -1)) >= weakest:
            token = self.token
            self.position += 1
            count += 1
            self.limit(count)
            name = "@in" if token.kind == "in" else f"_{token.kind}_"
            node = syntax.Call(token.offset, name, None, [node, self.operation(strength + 1)])
        return node

    def unary(self) -> syntax.Node:
        token = self.token
        begin = self.position
        if token.kind == "!":
            while self.take("!"):
                pass
            count = self.position - begin
            node = self.member()
            return syntax.Call(token.offset, "!_", None, [node]) if count % 2 else node
        if token.kind == "-" and self.tokens[self.position + 1].kind not in ("NUM_INT", "NUM_FLOAT"):
            while self.take("-"):
                pass
            count = self.position - begin
            if count == 1 and self.token.kind == lexer.EOF:
                # The minus could also be a number's sign, and upstream reports that error first.
                text = "Syntax error: no viable alternative at input '-'"
                self.problems.append((self.token.offset, text))
            node = self.member()
            return syntax.Call(token.offset, "-_", None, [node]) if count % 2 else node
        return self.member()

    def member(self) -> syntax.Node:
        node = self.primary()
        count = 0
        while True:
            token = self.token
            if token.kind not in (".", "[", "{"):
                return node
            count += 1
            self.limit(count)
            if token.kind == ".":
                node = self.selection(node)
            elif token.kind == "[":
                self.position += 1
                optional = self.take("?") is not None
                index = self.expression()
                self.need("]", "']'")
                node = syntax.Call(token.offset, "_[?_]" if optional else "_[_]", None, [node, index])
            else:
                name = syntax.qualified_name(node)
                if name is None:
                    return node
                node = self.struct(name)

    def selection(self, operand: syntax.Node) -> syntax.Node:
        dot = self.token
        self.position += 1
        optional = self.take("?") is not None
        token = self.token
        if token.kind == "ESC_IDENTIFIER":
            self.position += 1
            field = token.text[1:-1]
        elif token.kind == "IDENTIFIER":
            self.position += 1
            field = token.text
        else:
            seen = "" if token.kind == lexer.EOF else token.text
            text = f"no viable alternative at input '.{seen}'"
            if optional:
                text = f"mismatched input '{token.text}' expecting IDENTIFIER"
            raise _SyntaxError(token.offset, f"Syntax error: {text}")
        if optional:
            return syntax.Call(dot.offset, "_?._", None, [operand, syntax.Literal(token.offset, field)])
        parenthesis = self.take("(") if token.kind == "IDENTIFIER" else None
        if parenthesis is None:
            return syntax.Select(dot.offset, operand, field)
        return self.call(parenthesis, field, operand)

    def call(self, parenthesis: lexer.Token, name: str, target: syntax.Node | None) -> syntax.Node:
        args = self.arguments()
        try:
            expanded = macros.expand(parenthesis.offset, name, target, args, bindings=self.bindings)
        except macros.MacroError as error:
            self.problems.append((error.offset, str(error)))
            expanded = None
        return expanded or syntax.Call(parenthesis.offset, name, target, args)

    def arguments(self) -> list[syntax.Node]:
        args: list[syntax.Node] = []
        if self.take(")"):
            return args
        if self.token.kind not in _STARTS:
            raise self.no_start(_ARGUMENT)
        while True:
            args.append(self.expression())
            if self.take(")"):
                return args
            if not self.take(","):
                raise self.unexpected("{')', ','}")

    def primary(self) -> syntax.Node:
        token = self.token
        match token.kind:
            case "IDENTIFIER":
                return self.identifier("")
            case ".":
                self.position += 1
                if self.token.kind != "IDENTIFIER":
                    raise self.unexpected("IDENTIFIER")
                return self.identifier(".")
            case "(":
                self.position += 1
                node = self.expression()
                self.need(")", "')'")
                return node
            case "[":
                return self.list_node()
            case "{":
                return self.map_node()
        return self.literal()

    def identifier(self, dot: str) -> syntax.Node:
        token = self.token
        self.position += 1
        if token.text in _RESERVED:
            self.problems.append((token.offset, f"reserved identifier: {token.text}"))
        name = dot + token.text
        parenthesis = self.take("(")
        if parenthesis is not None:
            return self.call(parenthesis, name, None)
        return syntax.Ident(token.offset, name)

    def list_node(self) -> syntax.Node:
        bracket = self.token
        self.position += 1
        elements: list[syntax.Node] = []
        optionals: set[int] = set()
        while not self.take("]"):
            if self.take(","):
                self.need("]", "']'")
                break
            if self.take("?"):
                optionals.add(len(elements))
            elements.append(self.expression())
            if self.token.kind not in (",", "]"):
                raise self.unexpected("{']', ','}")
            if self.token.kind == ",":
                self.position += 1
        return syntax.ListNode(bracket.offset, elements, frozenset(optionals))

    def map_node(self) -> syntax.Node:
        brace = self.token
        self.position += 1
        entries: list[syntax.Entry] = []
        while not self.take("}"):
            if self.take(","):
                self.need("}", "'}'")
                break
            optional = self.take("?") is not None
            key = self.expression()
            colon = self.need(":", "':'")
            entries.append(syntax.Entry(colon.offset, key, self.expression(), optional))
            if self.token.kind not in (",", "}"):
                raise self.unexpected("{'}', ','}")
            if self.token.kind == ",":
                self.position += 1
        return syntax.MapNode(brace.offset, entries)

    def struct(self, name: str) -> syntax.Node:
        brace = self.token
        self.position += 1
        fields: list[syntax.FieldInit] = []
        while not self.take("}"):
            if self.take(","):
                self.need("}", "'}'")
                break
            optional = self.take("?") is not None
            token = self.take("ESC_IDENTIFIER") or self.need("IDENTIFIER", "{'}', ',', '?', IDENTIFIER}")
            field = token.text.strip("`")
            colon = self.need(":", "':'")
            fields.append(syntax.FieldInit(colon.offset, field, self.expression(), optional))
            if self.token.kind not in (",", "}"):
                raise self.unexpected("{'}', ','}")
            if self.token.kind == ",":
                self.position += 1
        return syntax.Struct(brace.offset, name, fields)

    def literal(self) -> syntax.Node:
        token = self.token
        sign = ""
        if token.kind == "-":
            sign = "-"
            self.position += 1
        number = self.token
        self.position += 1
        match number.kind:
            case "NUM_INT":
                value = _integer(sign + number.text)
                if not -(2**63) <= value < 2**63:
                    self.problems.append((token.offset, "invalid int literal"))
                return syntax.Literal(token.offset, value)
            case "NUM_UINT":
                value = _integer(number.text[:-1])
                if value >= 2**64:
                    self.problems.append((token.offset, "invalid uint literal"))
                return syntax.Literal(token.offset, Uint(value))
            case "NUM_FLOAT":
                double = float(sign + number.text)
                if double in (float("inf"), float("-inf")):
                    self.problems.append((token.offset, "invalid double literal"))
                return syntax.Literal(token.offset, double)
            case "STRING" | "BYTES":
                is_bytes = number.kind == "BYTES"
                try:
                    return syntax.Literal(
                        token.offset, lexer.unescape(number.text[is_bytes:], is_bytes=is_bytes)
                    )
                except ValueError as error:
                    self.problems.append((token.offset, str(error)))
                    return syntax.Literal(token.offset, "")
            case "true" | "false":
                return syntax.Literal(token.offset, number.kind == "true")
            case "null":
                return syntax.Literal(token.offset, None)
        self.position -= 1
        raise self.no_start(_PRIMARY)


def _integer(text: str) -> int:
    """Parses an integer literal. One with too many digits returns an out-of-range value unparsed."""
    hexadecimal = "0x" in text
    digits = text.replace("0x", "").lstrip("-").lstrip("0") or "0"
    if len(digits) > 20:
        return 2**64
    value = int(digits, 16 if hexadecimal else 10)
    return -value if text.startswith("-") else value
