"""Parses NGINX's configuration syntax into a tree of directives; pure."""

import re
from typing import NamedTuple

from control_plane.lib.gateway import limits

_TOKEN = re.compile(
    r"""\s+ | \#[^\n]*
    | (?P<sign>[{};])
    | "(?P<double>(?:[^"\\]|\\.)*+)"(?=[\s;{)]|\Z)
    | '(?P<single>(?:[^'\\]|\\.)*+)'(?=[\s;{)]|\Z)
    | (?P<word>(?!["'])(?:\$\{|\\.|[^\s;{\\])++)""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPES = {'"': '"', "'": "'", "\\": "\\", "t": "\t", "r": "\r", "n": "\n"}


class Directive(NamedTuple):
    """A directive. ``block`` is None unless it has braces."""

    name: str
    arguments: tuple[str, ...]
    block: tuple[Directive, ...] | None = None


def parse(snippet: str) -> tuple[Directive, ...]:
    """Raises: ValueError."""
    if len(snippet) > limits.SNIPPET_BYTES:
        raise ValueError(f"expected at most {limits.SNIPPET_BYTES} characters")
    blocks: list[list[Directive]] = [[]]
    open_blocks: list[list[str]] = []
    words: list[str] = []
    position = count = 0
    while position < len(snippet):
        token = _TOKEN.match(snippet, position)
        if token is None:
            raise ValueError(f"invalid quoting at {snippet[position : position + 30]!r}")
        position = token.end()
        if token.lastgroup is None:
            continue
        if token.lastgroup != "sign":
            words.append(_unescape(token[token.lastgroup]))
        elif token[0] == "}" and open_blocks and not words:
            name, *arguments = open_blocks.pop()
            children = tuple(blocks.pop())
            blocks[-1].append(Directive(name, tuple(arguments), children))
        elif token[0] == "}" or not words:
            raise ValueError(f"unexpected {token[0]!r}")
        elif (count := count + 1) > limits.SNIPPET_DIRECTIVES:
            raise ValueError(f"expected at most {limits.SNIPPET_DIRECTIVES} directives")
        elif token[0] == ";":
            blocks[-1].append(Directive(words[0], tuple(words[1:])))
            words = []
        else:
            open_blocks.append(words)
            blocks.append([])
            words = []
    if words or open_blocks:
        raise ValueError("a semicolon or a closing brace is missing at the end")
    return tuple(blocks[0])


def _unescape(token: str) -> str:
    return re.sub(r"\\(.)", lambda match: _ESCAPES.get(match[1], match[0]), token)
