"""Lists the one-line bugs that can be planted in a file. Comments and documentation are never changed."""

import ast
import itertools
import re
from collections.abc import Iterator
from dataclasses import dataclass

import jinja2
import yaml

#: Languages without a parser here. Swapping their comparisons and logical operators keeps the syntax valid.
_OTHER_LANGUAGES = (".c", ".js", ".lua", ".sh")
SUFFIXES = (".py", ".yml", ".j2", *_OTHER_LANGUAGES)
_OPPOSITES = {"true": "false", "and": "or", "&&": "||", "==": "!="}
_OPPOSITES |= {second: first for first, second in _OPPOSITES.items()}
_CONDITIONS = re.compile(
    rb"\{%-? *(?:el)?if (.+?) *-?%\}|(?<!%) if (.+?) else |^[ -]*(?:\w+_when|when|until): ([^\"'>|\[].*)"
)
_PROSE = re.compile(rb" *(?:short_)?description:")


@dataclass(frozen=True)
class Mutant:
    """Replaces the bytes from `start` to `end` of the file at `path`. The change starts in `line`."""

    path: str
    line: int
    operator: str
    start: int
    end: int
    replacement: bytes

    def apply(self, source: bytes) -> bytes:
        return source[: self.start] + self.replacement + source[self.end :]


def mutants_of(path: str, source: bytes) -> Iterator[Mutant]:
    if path.endswith(".py"):
        return _python_mutants(path, source)
    if path.endswith(_OTHER_LANGUAGES):
        return _swapped_operators(path, source)
    return _template_mutants(path, source)


def parses(path: str, source: bytes) -> bool:
    """Whether a mutated file is valid. Any test would catch a syntax error, which would prove nothing."""
    try:
        if path.endswith(".py"):
            ast.parse(source)
        elif path.endswith(".j2"):
            jinja2.Environment().parse(source.decode())
        elif path.endswith(".yml"):
            yaml.compose(source)
            for token in yaml.scan(source):
                if isinstance(token, yaml.ScalarToken):
                    jinja2.Environment().parse(token.value)
    except SyntaxError, jinja2.TemplateSyntaxError, yaml.YAMLError:
        return False
    return True


def _line_offsets(source: bytes) -> list[int]:
    return [0, *itertools.accumulate(map(len, source.splitlines(keepends=True)))]


def _conditions_in(node: ast.AST) -> list[ast.expr]:
    if isinstance(node, ast.If | ast.While | ast.IfExp):
        return [] if getattr(node.test, "id", "") == "TYPE_CHECKING" else [node.test]
    if isinstance(node, ast.comprehension):
        return node.ifs
    if isinstance(node, ast.Compare) or (isinstance(node, ast.UnaryOp) and isinstance(node.op, ast.Not)):
        return [node]
    return []


def _python_mutants(path: str, source: bytes) -> Iterator[Mutant]:
    """Changes decisions: conditions, `and` and `or`, and the course of loops."""
    offsets = _line_offsets(source)

    def span(node: ast.expr | ast.stmt) -> tuple[int, int]:
        assert node.end_lineno is not None and node.end_col_offset is not None
        return offsets[node.lineno - 1] + node.col_offset, offsets[node.end_lineno - 1] + node.end_col_offset

    conditions: dict[ast.expr, None] = {}  # The comparison in `if a == b` is listed once.
    pending: list[ast.AST] = [ast.parse(source)]
    while pending:
        node = pending.pop()
        if not isinstance(node, ast.JoinedStr):  # Conditions in messages decide nothing.
            pending.extend(ast.iter_child_nodes(node))
        conditions.update(dict.fromkeys(_conditions_in(node)))
        if isinstance(node, ast.BoolOp):
            for left, right in itertools.pairwise(node.values):
                gap = re.compile(rb"(?:#.*\n|[\s()\\])*(and|or)").match(source, span(left)[1], span(right)[0])
                assert gap is not None
                opposite = _OPPOSITES[gap[1].decode()].encode()
                yield Mutant(path, right.lineno, "swap-operator", *gap.span(1), opposite)
        elif isinstance(node, ast.For):
            yield Mutant(path, node.lineno, "skip-loop", *span(node.iter), b"[]")
        elif isinstance(node, ast.Break | ast.Continue):
            opposite = b"continue" if isinstance(node, ast.Break) else b"break"
            yield Mutant(path, node.lineno, "swap-jump", *span(node), opposite)
    for condition in conditions:
        start, end = span(condition)
        yield Mutant(path, condition.lineno, "negate", start, end, b"(not (%s))" % source[start:end])


def _swapped_operators(path: str, source: bytes) -> Iterator[Mutant]:
    opposites = _OPPOSITES | ({"==": "~=", "~=": "=="} if path.endswith(".lua") else {})
    opposites |= {"===": "!==", "!==": "==="}
    words = rb" (==|~=|and|or) " if path.endswith(".lua") else rb" ([=!]==?|&&|\|\|) "
    for number, (offset, line) in enumerate(zip(_line_offsets(source), source.splitlines(), strict=False), 1):
        code = re.split(rb"(?:^| )(?:#|//|/?\*|--)(?: |$)", line)[0]
        for match in re.finditer(words, code):
            start, end = offset + match.start(1), offset + match.end(1)
            yield Mutant(path, number, "swap-operator", start, end, opposites[match[1].decode()].encode())


def _indent(line: bytes) -> int:
    return len(line) - len(line.lstrip())


def _code_lines(source: bytes) -> Iterator[tuple[int, bytes]]:
    """Yields the numbers and texts of a template's lines, without comments and descriptions."""
    source = re.sub(rb"(?s)\{#.*?#\}", lambda comment: re.sub(rb".", b" ", comment[0]), source)
    prose_indent = None
    for number, line in enumerate(source.splitlines(), 1):
        if not line.strip() or line.lstrip().startswith(b"#"):
            continue
        if prose_indent is None or _indent(line) <= prose_indent:
            prose_indent = _indent(line) if _PROSE.match(line) else None
        if prose_indent is None:
            yield number, line.split(b" # ")[0].rstrip()


def _template_mutants(path: str, source: bytes) -> Iterator[Mutant]:
    """Negates conditions, flips booleans, and drops lines: a flag, a list item, a key or a directive."""
    offsets, lines = _line_offsets(source), list(_code_lines(source))
    for (number, line), (_, next_line) in itertools.pairwise([*lines, (0, b"")]):
        offset = offsets[number - 1]
        for match in _CONDITIONS.finditer(line):
            group = match.lastindex or 0
            start, end = offset + match.start(group), offset + match.end(group)
            yield Mutant(path, number, "negate", start, end, b"(not (%s))" % match[group])
        for match in re.finditer(rb"\b(?:true|false)\b", line):
            opposite = _OPPOSITES[match[0].decode()].encode()
            yield Mutant(path, number, "flip-boolean", offset + match.start(), offset + match.end(), opposite)
        # The lines below a dropped key would lose their parent, which is a syntax error after rendering.
        is_parent = line.endswith(b":") or _indent(next_line) > _indent(line)
        if not is_parent and line != b"---":
            yield Mutant(path, number, "drop-line", offset, offsets[number], b"")
