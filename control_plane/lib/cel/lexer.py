"""Splits an expression into tokens.

Source: cel-go parser/gen/CEL.g4, parser/unescape.go.
"""

import re
from typing import Final, NamedTuple

from control_plane.lib.cel import errors, limits

_ESCAPE: Final = r"""\\(?:[abfnrtv"'`\\?]|[xX][0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|[0-3][0-7]{2})"""
_STRING: Final = (
    rf"""'''(?:[^\\]|{_ESCAPE})*?'''|\"""(?:[^\\]|{_ESCAPE})*?\"""|"""
    rf"""'(?:[^\\'\n\r]|{_ESCAPE})*'|"(?:[^\\"\n\r]|{_ESCAPE})*\""""
)
_UNFINISHED: Final = re.compile(rf"""'(?:[^\\'\n\r]|{_ESCAPE})*|"(?:[^\\"\n\r]|{_ESCAPE})*""")
_RAW: Final = r"""[rR](?:'''.*?'''|\""".*?\"""|'[^'\n\r]*'|"[^"\n\r]*")"""
_TOKENS: Final = re.compile(
    rf"""
      (?P<SPACE>[\t \r\n\f]+|//[^\n]*)
    | (?P<BYTES>[bB](?:{_RAW}|{_STRING}))
    | (?P<STRING>{_RAW}|{_STRING})
    | (?P<NUM_FLOAT>[0-9]+\.[0-9]+(?:[eE][+-]?[0-9]+)?|[0-9]+[eE][+-]?[0-9]+|\.[0-9]+(?:[eE][+-]?[0-9]+)?)
    | (?P<NUM_UINT>(?:0x[0-9a-fA-F]+|[0-9]+)[uU])
    | (?P<NUM_INT>0x[0-9a-fA-F]+|[0-9]+)
    | (?P<IDENTIFIER>[A-Za-z_][A-Za-z0-9_]*)
    | (?P<ESC_IDENTIFIER>`[A-Za-z0-9_.\-/ ]+`)
    | (?P<OPERATOR>==|!=|<=|>=|&&|\|\||[<>\[\]{{}}().,\-!?:+*/%])
    """,
    re.VERBOSE | re.DOTALL,
)
_KEYWORDS: Final = frozenset(("in", "true", "false", "null"))
_SIMPLE: Final = {
    "a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v",
    "\\": "\\", "'": "'", '"': '"', "`": "`", "?": "?",
}  # fmt: skip
_DIGITS: Final = {"x": 2, "X": 2, "u": 4, "U": 8}
EOF: Final = "<EOF>"


class Token(NamedTuple):
    """A token. ``kind`` is a name such as NUM_INT or STRING, or the text of an operator or keyword."""

    kind: str
    text: str
    offset: int


def tokenize(source: str) -> tuple[list[Token], list[tuple[int, str]]]:
    """Returns the tokens, including EOF, and the errors as (offset, message) pairs."""
    tokens: list[Token] = []
    problems: list[tuple[int, str]] = []
    position = 0
    while position < len(source) and len(problems) < limits.ERROR_LIMIT:
        match = _TOKENS.match(source, position)
        if match is None:
            text = source[position]
            if text in "'\"":
                # Like upstream's lexer, consume input until it can no longer be a string.
                unfinished_match = _UNFINISHED.match(source, position)
                assert unfinished_match is not None
                extra_length = 2 if source[unfinished_match.end() : unfinished_match.end() + 1] == "\\" else 1
                text = source[position : unfinished_match.end() + extra_length]
                position += len(text)
            else:
                position += 1
            problems.append((position - len(text), f"token recognition error at: '{text}'"))
            continue
        token_type = match.lastgroup
        assert token_type is not None
        text = match[0]
        if token_type == "OPERATOR" or (token_type == "IDENTIFIER" and text in _KEYWORDS):
            tokens.append(Token(text, text, position))
        elif token_type != "SPACE":
            tokens.append(Token(token_type, text, position))
        position = match.end()
    tokens.append(Token(EOF, EOF, len(source)))
    return tokens, problems


def unescape(text: str, *, is_bytes: bool = False) -> str | bytes:
    """A literal's value. Raises: ValueError."""
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    is_raw = text[0] in "rR"
    if is_raw:
        text = text[1:]
    quote_length = 3 if len(text) >= 6 and text[:3] in ("'''", '"""') else 1
    text = text[quote_length:-quote_length]
    if is_raw or "\\" not in text:
        return text.encode() if is_bytes else text
    output: list[bytes] = []
    position = 0
    while position < len(text):
        end = text.find("\\", position)
        if end < 0:
            end = len(text)
        output.append(text[position:end].encode("utf-8", "surrogatepass"))
        if end == len(text):
            break
        decoded_char, position = _decode_escape(text, end + 1, is_bytes)
        output.append(decoded_char)
    joined_bytes = b"".join(output)
    return joined_bytes if is_bytes else joined_bytes.decode("utf-8", "surrogatepass")


def _decode_escape(text: str, position: int, is_bytes: bool) -> tuple[bytes, int]:
    if position >= len(text):
        raise ValueError("unable to unescape string, found '\\' as last character")
    letter = text[position]
    position += 1
    if letter in _SIMPLE:
        return _SIMPLE[letter].encode(), position
    if letter in _DIGITS:
        count = _DIGITS[letter]
        digits = text[position : position + count]
        if len(digits) < count or not re.fullmatch("[0-9a-fA-F]+", digits) or (is_bytes and count > 2):
            raise ValueError("unable to unescape string")
        return _encode_code_point(int(digits, 16), is_bytes), position + count
    if letter in "0123":
        digits = text[position - 1 : position + 2]
        if not re.fullmatch("[0-3][0-7]{2}", digits):
            raise ValueError("unable to unescape octal sequence in string")
        return _encode_code_point(int(digits, 8), is_bytes), position + 2
    raise ValueError("unable to unescape string")


def _encode_code_point(value: int, is_bytes: bool) -> bytes:
    if is_bytes:
        return bytes((value,))
    if value > 0x10FFFF or 0xD800 <= value <= 0xDFFF:
        raise ValueError("unable to unescape string")
    return chr(value).encode()


class LineIndex:
    """Turns offsets into lines and columns."""

    def __init__(self, source: str) -> None:
        self._line_start_offsets = [0, *(match.end() for match in re.finditer("\n", source))]

    def issue_at(self, offset: int, message: str) -> errors.Issue:
        if offset < 0:
            return errors.Issue(message, -1, 0)
        line = 0
        low, high = 0, len(self._line_start_offsets)
        while low < high:
            midpoint = (low + high) // 2
            if self._line_start_offsets[midpoint] <= offset:
                line, low = midpoint, midpoint + 1
            else:
                high = midpoint
        return errors.Issue(message, line + 1, offset - self._line_start_offsets[line])
