"""Quotes text as Go's ``%q`` does, for messages and files that must match upstream's."""

import re
from typing import Final

_MAY_NEED_ESCAPE: Final = re.compile(r'[^ -~]|["\\]')
_ESCAPES: Final = dict(zip('\a\b\f\n\r\t\v"\\', 'abfnrtv"\\', strict=True))


def go_quote(text: str) -> str:
    """Returns the quoted text. Bytes that were decoded with ``surrogateescape`` are shown in hexadecimal."""
    return f'"{_MAY_NEED_ESCAPE.sub(_escape_character, text)}"'


def _escape_character(match: re.Match[str]) -> str:
    character, code = match[0], ord(match[0])
    if character in _ESCAPES:
        return f"\\{_ESCAPES[character]}"
    if character.isprintable():
        return character
    if code < 0x80 or 0xDC80 <= code <= 0xDCFF:
        return f"\\x{code & 0xFF:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"
