"""Repairs invalid JSON that Go accepts, and reports syntax errors in Go's wording.

Source: encoding/json scanner.go.
"""

import re
from typing import Final

import msgspec

from control_plane.api import nesting

_END: Final = "unexpected end of JSON input"
_SPACE: Final = re.compile(rb"[ \t\r\n]*")
#: Part of a string. It is bounded, because the matcher needs memory for each repetition.
_STRING: Final = re.compile(rb'(?:[^"\\\x00-\x1f]{1,256}|\\(?:["\\/bfnrt]|u[0-9a-fA-F]{4})){0,1024}')
_SURROGATE_START: Final = re.compile(rb"\\u[dD]")
#: An escaped backslash, a surrogate pair, or (group 1) a lone surrogate.
_SURROGATE: Final = re.compile(
    rb"\\(?:\\|u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}|(u[dD][89a-fA-F][0-9a-fA-F]{2}))"
)
#: Bytes from which the C decoder is asked first whether a text is only cut off.
_LONG: Final = 16 * 1024
_TOKEN_BYTES: Final = b"0123456789+-.Eaeflnrstu"
_HEXADECIMAL: Final = re.compile(rb"[0-9a-fA-F]{0,4}")
_DIGITS: Final = re.compile(rb"[0-9]*")
_LITERALS: Final = {ord(word[:1]): word for word in (b"true", b"false", b"null")}
_VALUE: Final = "looking for beginning of value"
_KEY: Final = "looking for beginning of object key string"


class _ScanError(Exception):
    """A syntax error with its offset and parser context."""

    def __init__(self, at: int, why: str) -> None:
        super().__init__(why)
        self.at = at
        self.why = why


def repaired(data: bytes) -> bytes:
    """Replaces invalid UTF-8 and escapes of lone surrogates with U+FFFD, as Go's decoder does."""
    if not data.isascii():
        data = data.decode(errors="replace").encode()
    if b"\\" in data and _SURROGATE_START.search(data):
        return _SURROGATE.sub(lambda escape: b"\\ufffd" if escape[1] else escape[0], data)
    return data


def truncation(data: bytes) -> str:
    """The error of a long text that is valid until it is cut off, found without parsing; "" for any other."""
    if len(data) < _LONG:
        return ""
    try:
        msgspec.json.decode(data, type=msgspec.Raw)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        if "truncated" not in str(error):
            return ""
    else:
        return ""
    # Go's message depends only on the token in which the text ends.
    plain = nesting.without_escapes(data)
    if plain.count(b'"') % 2:
        escape = plain.rfind(b"\\", -6)
        return syntax_error(b'"' + (plain[escape:] if escape > plain.rfind(b'"') else b""))
    return syntax_error(b"[" + plain[len(plain.rstrip(_TOKEN_BYTES)) :])


def syntax_error(data: bytes) -> str:
    """The first syntax error, or "" if the text is valid JSON. This is slow."""
    # A blank ends a number or word that the text's end cuts off.
    text = data + b" "
    try:
        _document(text)
    except _ScanError as found:
        if found.at >= len(text) or (found.at == len(data) and found.why not in _WITHIN):
            return _END
        return f"invalid character {_quoted(text[found.at])} {found.why}"
    return ""


def _quoted(byte: int) -> str:
    if byte == ord("'"):
        return "'\\''"
    if byte == ord('"'):
        return "'\"'"
    character = chr(byte)
    if character == "\\":
        return "'\\\\'"
    short = {7: "a", 8: "b", 9: "t", 10: "n", 11: "v", 12: "f", 13: "r"}.get(byte)
    if short:
        return f"'\\{short}'"
    if character.isprintable() or byte == 32:
        return f"'{character}'"
    return f"'\\x{byte:02x}'" if byte < 128 else f"'\\u{byte:04x}'"


def _skip(text: bytes, at: int) -> int:
    match = _SPACE.match(text, at)
    return match.end() if match else at


def _document(text: bytes) -> None:
    """Scans a whole document.

    Raises: _ScanError.
    """
    closers: list[int] = []
    at = _skip(text, 0)
    while True:
        at, opened = _value(text, at, closers)
        at = _skip(text, at)
        if opened:
            continue
        while True:
            if not closers:
                if at < len(text):
                    raise _ScanError(at, "after top-level value")
                return
            byte = _at(text, at)
            if byte == closers[-1]:
                closers.pop()
                at = _skip(text, at + 1)
                continue
            if byte != ord(","):
                inside = "object key:value pair" if closers[-1] == ord("}") else "array element"
                raise _ScanError(at, f"after {inside}")
            at = _skip(text, at + 1)
            if closers[-1] == ord("}"):
                at = _key(text, at)
            break


def _at(text: bytes, at: int) -> int:
    return text[at] if at < len(text) else -1


def _value(text: bytes, at: int, closers: list[int]) -> tuple[int, bool]:
    """Scans a value or opens a container. Returns the next offset and whether one was opened."""
    byte = _at(text, at)
    if byte == ord("{") or byte == ord("["):
        closer = ord("}") if byte == ord("{") else ord("]")
        at = _skip(text, at + 1)
        if _at(text, at) == closer:
            return at + 1, False
        closers.append(closer)
        return (_key(text, at) if byte == ord("{") else at), True
    if byte == ord('"'):
        return _string(text, at + 1), False
    if byte in _LITERALS:
        return _literal(text, at, _LITERALS[byte]), False
    if byte == ord("-") or ord("0") <= byte <= ord("9"):
        return _number(text, at), False
    raise _ScanError(at, _VALUE)


def _key(text: bytes, at: int) -> int:
    """Scans an object key and returns the offset of its value."""
    if _at(text, at) != ord('"'):
        raise _ScanError(at, _KEY)
    at = _skip(text, _string(text, at + 1))
    if _at(text, at) != ord(":"):
        raise _ScanError(at, "after object key")
    return _skip(text, at + 1)


def _string(text: bytes, at: int) -> int:
    while (match := _STRING.match(text, at)) is not None and match.end() > at:
        at = match.end()
    byte = _at(text, at)
    if byte == ord('"'):
        return at + 1
    if byte != ord("\\"):
        raise _ScanError(at, "in string literal")
    if _at(text, at + 1) != ord("u"):
        raise _ScanError(at + 1, "in string escape code")
    digits = _HEXADECIMAL.match(text, at + 2)
    assert digits is not None
    raise _ScanError(digits.end(), "in \\u hexadecimal character escape")


def _literal(text: bytes, at: int, word: bytes) -> int:
    for offset, wanted in enumerate(word):
        if _at(text, at + offset) != wanted:
            raise _ScanError(at + offset, f"in literal {word.decode()} (expecting '{chr(wanted)}')")
    return at + len(word)


def _digits(text: bytes, at: int, why: str) -> int:
    match = _DIGITS.match(text, at)
    if match is None or match.end() == at:
        raise _ScanError(at, why)
    return match.end()


def _number(text: bytes, at: int) -> int:
    at += _at(text, at) == ord("-")
    at = at + 1 if _at(text, at) == ord("0") else _digits(text, at, "in numeric literal")
    if _at(text, at) == ord("."):
        at = _digits(text, at + 1, "after decimal point in numeric literal")
    if _at(text, at) in b"eE":
        at += 1
        at += _at(text, at) in b"+-"
        at = _digits(text, at, "in exponent of numeric literal")
    return at


#: Contexts that allow no space. In them, the end of input is reported as an invalid space.
_WITHIN: Final = frozenset(
    (
        "in numeric literal",
        "after decimal point in numeric literal",
        "in exponent of numeric literal",
        "in string escape code",
        "in \\u hexadecimal character escape",
        *(
            f"in literal {word.decode()} (expecting '{chr(byte)}')"
            for word in _LITERALS.values()
            for byte in word
        ),
    )
)
