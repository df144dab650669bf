"""A recursive descent parser that also expands macros.

Source: cel-go parser/parser.go, parser/gen/CEL.g4.
"""

from typing import Final

from control_plane.lib.cel import errors, lexer, limits, macros, syntax
from control_plane.lib.cel.values import Uint

_RESERVED: Final = frozenset(
    ("as", "break", "const", "continue", "else", "for", "function", "if", "import", "let", "loop", "package",
     "namespace", "return", "var", "void", "while")
)  # fmt: skip
_PRECEDENCE: Final = {
    **dict.fromkeys(("<", "<=", ">=", ">", "==", "!=", "in"), 0),
    **dict.fromkeys("+-", 1),
    **dict.fromkeys("*/%", 2),
}
_START_TOKENS: Final = frozenset(
    ("[", "{", "(", ".", "-", "!", "true", "false", "null", "NUM_FLOAT", "NUM_INT", "NUM_UINT", "STRING",
     "BYTES", "IDENTIFIER")
)  # fmt: skip
_FOLLOW_TOKENS: Final = frozenset(
    (*_PRECEDENCE, "&&", "||", "?", ":", ",", ")", "]", "}", ".", "[", lexer.EOF)
)
_EXPECTED_PRIMARY: Final = (
    "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES,"
    " IDENTIFIER}"
)
_EXPECTED_ARGUMENT: Final = _EXPECTED_PRIMARY.replace("'(',", "'(', ')',")


def parse(source: str, *, bindings: bool = False) -> syntax.Node:
    """Parses an expression into a syntax tree.

    Raises: CompileError.
    """
    lines = lexer.LineIndex(source)
    if len(source) > limits.EXPRESSION_SIZE_LIMIT:
        size_limit = limits.EXPRESSION_SIZE_LIMIT
        message = f"expression code point size exceeds limit: size: {len(source)}, limit {size_limit}"
        raise errors.compile_error(source, [lines.issue_at(-1, message)], "syntax")
    tokens, lexer_issues = lexer.tokenize(source)
    problems = [
        (offset, f"Syntax error: {message}") for offset, message in lexer_issues[: limits.ERROR_LIMIT]
    ]
    parser = _Parser(tokens, bindings)
    node: syntax.Node | None = None
    try:
        node = parser.start()
    except _SyntaxError as error:
        parser.syntax_errors.append((error.offset, error.message))
    except RecursionError:
        parser.syntax_errors.append((-1, f"expression recursion limit exceeded: {limits.RECURSION_LIMIT}"))
    problems += parser.syntax_errors
    if problems or node is None:
        issues = [lines.issue_at(offset, message) for offset, message in problems]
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
        self.allow_bind_macro = bindings
        self.position = 0
        self.depth = 0
        self.syntax_errors: list[tuple[int, str]] = []

    # --- tokens ---

    @property
    def current_token(self) -> lexer.Token:
        return self.tokens[self.position]

    def accept(self, kind: str) -> lexer.Token | None:
        token = self.tokens[self.position]
        if token.kind != kind:
            return None
        self.position += 1
        return token

    def expect(self, kind: str, expecting: str) -> lexer.Token:
        token = self.accept(kind)
        if token is None:
            follow_tokens = _START_TOKENS if kind == ":" else _FOLLOW_TOKENS
            if self.current_token.kind in follow_tokens and kind in ")]}:":
                text = f"Syntax error: missing '{kind}' at '{self.current_token.text}'"
                raise _SyntaxError(self.current_token.offset, text)
            raise self.unexpected_token_error(expecting)
        return token

    def invalid_start_error(self, expecting: str) -> _SyntaxError:
        """Returns the error for a token that cannot start an expression."""
        token_type = self.current_token.kind
        is_extraneous = (
            token_type not in _START_TOKENS
            and token_type != lexer.EOF
            and self.is_next_token_in(_START_TOKENS)
        )
        return self.unexpected_token_error(
            expecting, "extraneous input" if is_extraneous else "mismatched input"
        )

    def unexpected_token_error(self, expecting: str, problem: str = "mismatched input") -> _SyntaxError:
        token = self.current_token
        return _SyntaxError(token.offset, f"Syntax error: {problem} '{token.text}' expecting {expecting}")

    def increase_depth(self) -> None:
        self.depth += 1
        if self.depth > limits.RECURSION_LIMIT:
            raise _SyntaxError(-1, f"expression recursion limit exceeded: {limits.RECURSION_LIMIT}")

    def check_chain_length(self, count: int) -> None:
        """Counts a chain's length against the recursion limit, because each link deepens the tree."""
        if count + self.depth > limits.RECURSION_LIMIT:
            raise _SyntaxError(-1, f"expression recursion limit exceeded: {limits.RECURSION_LIMIT}")

    # --- the grammar ---

    def start(self) -> syntax.Node:
        node = self.parse_expression()
        if self.current_token.kind != lexer.EOF:
            raise self.unexpected_token_error(
                "<EOF>",
                "extraneous input" if self.is_next_token_in(frozenset((lexer.EOF,))) else "mismatched input",
            )
        return node

    def is_next_token_in(self, kinds: frozenset[str]) -> bool:
        return self.tokens[self.position + 1].kind in kinds

    def parse_expression(self) -> syntax.Node:
        self.increase_depth()
        condition = self.parse_logical_chain()
        question_token = self.accept("?")
        if question_token is None:
            self.depth -= 1
            return condition
        if_true = self.parse_logical_chain()
        self.expect(":", "':'")
        if_false = self.parse_expression()
        self.depth -= 1
        return syntax.Call(question_token.offset, "_?_:_", None, [condition, if_true, if_false])

    def parse_logical_chain(self, operator: str = "||") -> syntax.Node:
        """Terms as a balanced tree, so that long chains do not nest deeply."""
        is_or = operator == "||"
        terms = [self.parse_logical_chain("&&") if is_or else self.parse_binary_operation(0)]
        offsets: list[int] = []
        while token := self.accept(operator):
            offsets.append(token.offset)
            terms.append(self.parse_logical_chain("&&") if is_or else self.parse_binary_operation(0))
        return self.build_balanced_tree(f"_{operator}_", terms, offsets)

    def build_balanced_tree(self, name: str, terms: list[syntax.Node], offsets: list[int]) -> syntax.Node:
        """Joins the terms with the operator ``name``. ``offsets`` are those of the operators between them."""
        if not offsets:
            return terms[0]
        midpoint = len(offsets) // 2
        left = self.build_balanced_tree(name, terms[: midpoint + 1], offsets[:midpoint])
        right = self.build_balanced_tree(name, terms[midpoint + 1 :], offsets[midpoint + 1 :])
        return syntax.Call(offsets[midpoint], name, None, [left, right])

    def parse_binary_operation(self, weakest: int) -> syntax.Node:
        """Operators that bind at least as strongly as `weakest`, from left to right."""
        node = self.parse_unary()
        count = 0
        while (precedence := _PRECEDENCE.get(self.current_token.kind, -1)) >= weakest:
            token = self.current_token
            self.position += 1
            count += 1
            self.check_chain_length(count)
            name = "@in" if token.kind == "in" else f"_{token.kind}_"
            node = syntax.Call(token.offset, name, None, [node, self.parse_binary_operation(precedence + 1)])
        return node

    def parse_unary(self) -> syntax.Node:
        token = self.current_token
        start = self.position
        if token.kind == "!":
            while self.accept("!"):
                pass
            count = self.position - start
            node = self.parse_member()
            return syntax.Call(token.offset, "!_", None, [node]) if count % 2 else node
        if token.kind == "-" and self.tokens[self.position + 1].kind not in ("NUM_INT", "NUM_FLOAT"):
            while self.accept("-"):
                pass
            count = self.position - start
            if count == 1 and self.current_token.kind == lexer.EOF:
                # The minus could also be a number's sign, and upstream reports that error first.
                text = "Syntax error: no viable alternative at input '-'"
                self.syntax_errors.append((self.current_token.offset, text))
            node = self.parse_member()
            return syntax.Call(token.offset, "-_", None, [node]) if count % 2 else node
        return self.parse_member()

    def parse_member(self) -> syntax.Node:
        node = self.parse_primary()
        count = 0
        while True:
            token = self.current_token
            if token.kind not in (".", "[", "{"):
                return node
            count += 1
            self.check_chain_length(count)
            if token.kind == ".":
                node = self.parse_selection(node)
            elif token.kind == "[":
                self.position += 1
                is_optional = self.accept("?") is not None
                index = self.parse_expression()
                self.expect("]", "']'")
                node = syntax.Call(token.offset, "_[?_]" if is_optional else "_[_]", None, [node, index])
            else:
                name = syntax.qualified_name(node)
                if name is None:
                    return node
                node = self.parse_struct(name)

    def parse_selection(self, operand: syntax.Node) -> syntax.Node:
        dot_token = self.current_token
        self.position += 1
        is_optional = self.accept("?") is not None
        token = self.current_token
        if token.kind == "ESC_IDENTIFIER":
            self.position += 1
            field = token.text[1:-1]
        elif token.kind == "IDENTIFIER":
            self.position += 1
            field = token.text
        else:
            token_text = "" if token.kind == lexer.EOF else token.text
            text = f"no viable alternative at input '.{token_text}'"
            if is_optional:
                text = f"mismatched input '{token.text}' expecting IDENTIFIER"
            raise _SyntaxError(token.offset, f"Syntax error: {text}")
        if is_optional:
            return syntax.Call(dot_token.offset, "_?._", None, [operand, syntax.Literal(token.offset, field)])
        parenthesis_token = self.accept("(") if token.kind == "IDENTIFIER" else None
        if parenthesis_token is None:
            return syntax.Select(dot_token.offset, operand, field)
        return self.parse_call(parenthesis_token, field, operand)

    def parse_call(self, parenthesis: lexer.Token, name: str, target: syntax.Node | None) -> syntax.Node:
        args = self.parse_arguments()
        try:
            expanded_macro = macros.expand_macro(
                parenthesis.offset, name, target, args, bindings=self.allow_bind_macro
            )
        except macros.MacroError as error:
            self.syntax_errors.append((error.offset, str(error)))
            expanded_macro = None
        return expanded_macro or syntax.Call(parenthesis.offset, name, target, args)

    def parse_arguments(self) -> list[syntax.Node]:
        args: list[syntax.Node] = []
        if self.accept(")"):
            return args
        if self.current_token.kind not in _START_TOKENS:
            raise self.invalid_start_error(_EXPECTED_ARGUMENT)
        while True:
            args.append(self.parse_expression())
            if self.accept(")"):
                return args
            if not self.accept(","):
                raise self.unexpected_token_error("{')', ','}")

    def parse_primary(self) -> syntax.Node:
        token = self.current_token
        match token.kind:
            case "IDENTIFIER":
                return self.parse_identifier("")
            case ".":
                self.position += 1
                if self.current_token.kind != "IDENTIFIER":
                    raise self.unexpected_token_error("IDENTIFIER")
                return self.parse_identifier(".")
            case "(":
                self.position += 1
                node = self.parse_expression()
                self.expect(")", "')'")
                return node
            case "[":
                return self.parse_list()
            case "{":
                return self.parse_map()
        return self.parse_literal()

    def parse_identifier(self, dot: str) -> syntax.Node:
        token = self.current_token
        self.position += 1
        if token.text in _RESERVED:
            self.syntax_errors.append((token.offset, f"reserved identifier: {token.text}"))
        name = dot + token.text
        parenthesis_token = self.accept("(")
        if parenthesis_token is not None:
            return self.parse_call(parenthesis_token, name, None)
        return syntax.Ident(token.offset, name)

    def parse_list(self) -> syntax.Node:
        bracket_token = self.current_token
        self.position += 1
        elements: list[syntax.Node] = []
        optional_indexes: set[int] = set()
        while not self.accept("]"):
            if self.accept(","):
                self.expect("]", "']'")
                break
            if self.accept("?"):
                optional_indexes.add(len(elements))
            elements.append(self.parse_expression())
            if self.current_token.kind not in (",", "]"):
                raise self.unexpected_token_error("{']', ','}")
            if self.current_token.kind == ",":
                self.position += 1
        return syntax.ListNode(bracket_token.offset, elements, frozenset(optional_indexes))

    def parse_map(self) -> syntax.Node:
        brace_token = self.current_token
        self.position += 1
        entries: list[syntax.Entry] = []
        while not self.accept("}"):
            if self.accept(","):
                self.expect("}", "'}'")
                break
            is_optional = self.accept("?") is not None
            key = self.parse_expression()
            colon_token = self.expect(":", "':'")
            entries.append(syntax.Entry(colon_token.offset, key, self.parse_expression(), is_optional))
            if self.current_token.kind not in (",", "}"):
                raise self.unexpected_token_error("{'}', ','}")
            if self.current_token.kind == ",":
                self.position += 1
        return syntax.MapNode(brace_token.offset, entries)

    def parse_struct(self, name: str) -> syntax.Node:
        brace_token = self.current_token
        self.position += 1
        fields: list[syntax.FieldInit] = []
        while not self.accept("}"):
            if self.accept(","):
                self.expect("}", "'}'")
                break
            is_optional = self.accept("?") is not None
            token = self.accept("ESC_IDENTIFIER") or self.expect("IDENTIFIER", "{'}', ',', '?', IDENTIFIER}")
            field = token.text.strip("`")
            colon_token = self.expect(":", "':'")
            fields.append(syntax.FieldInit(colon_token.offset, field, self.parse_expression(), is_optional))
            if self.current_token.kind not in (",", "}"):
                raise self.unexpected_token_error("{'}', ','}")
            if self.current_token.kind == ",":
                self.position += 1
        return syntax.Struct(brace_token.offset, name, fields)

    def parse_literal(self) -> syntax.Node:
        token = self.current_token
        sign = ""
        if token.kind == "-":
            sign = "-"
            self.position += 1
        number_token = self.current_token
        self.position += 1
        match number_token.kind:
            case "NUM_INT":
                value = _parse_integer(sign + number_token.text)
                if not -(2**63) <= value < 2**63:
                    self.syntax_errors.append((token.offset, "invalid int literal"))
                return syntax.Literal(token.offset, value)
            case "NUM_UINT":
                value = _parse_integer(number_token.text[:-1])
                if value >= 2**64:
                    self.syntax_errors.append((token.offset, "invalid uint literal"))
                return syntax.Literal(token.offset, Uint(value))
            case "NUM_FLOAT":
                double_value = float(sign + number_token.text)
                if double_value in (float("inf"), float("-inf")):
                    self.syntax_errors.append((token.offset, "invalid double literal"))
                return syntax.Literal(token.offset, double_value)
            case "STRING" | "BYTES":
                is_bytes = number_token.kind == "BYTES"
                try:
                    return syntax.Literal(
                        token.offset, lexer.unescape(number_token.text[is_bytes:], is_bytes=is_bytes)
                    )
                except ValueError as error:
                    self.syntax_errors.append((token.offset, str(error)))
                    return syntax.Literal(token.offset, "")
            case "true" | "false":
                return syntax.Literal(token.offset, number_token.kind == "true")
            case "null":
                return syntax.Literal(token.offset, None)
        self.position -= 1
        raise self.invalid_start_error(_EXPECTED_PRIMARY)


def _parse_integer(text: str) -> int:
    """Parses an integer literal. One with too many digits returns an out-of-range value unparsed."""
    is_hex = "0x" in text
    digits = text.replace("0x", "").lstrip("-").lstrip("0") or "0"
    if len(digits) > 20:
        return 2**64
    value = int(digits, 16 if is_hex else 10)
    return -value if text.startswith("-") else value
