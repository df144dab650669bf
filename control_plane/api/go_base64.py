"""Decodes base64 as Go does, for text that was written for upstream's components.

Go skips line breaks, which the ``base64`` command prints, and nothing else. Python either skips every
unknown character or none, and some of its versions accept surplus padding.
"""

import binascii
import re
from typing import Final

_DIGITS: Final = re.compile(rb"[A-Za-z0-9+/\r\n]*")
_LINE_BREAKS: Final = b"\r\n"


class Base64Error(ValueError):
    """The text is not base64. The message is Go's."""

    def __init__(self, offset: int) -> None:
        super().__init__(f"illegal base64 data at input byte {offset}")
        self.offset = offset


def decode_standard(text: str | bytes) -> bytes:
    """Decodes padded base64, like Go's ``StdEncoding``.

    Raises: Base64Error.
    """
    data = _to_bytes(text)
    compact = data.translate(None, _LINE_BREAKS) if b"\n" in data or b"\r" in data else data
    if len(compact) % 4 == 0 and not compact.endswith(b"==="):
        try:
            return binascii.a2b_base64(compact, strict_mode=True)
        except binascii.Error:
            pass
    raise Base64Error(_padded_error_offset(data))


def decode_unpadded(text: str | bytes) -> bytes:
    """Decodes base64 without padding, like Go's ``RawStdEncoding``.

    Raises: Base64Error.
    """
    data = _to_bytes(text)
    end, surplus = _scan_digits(data)
    if end < len(data):
        raise Base64Error(end)
    if surplus == 1:
        raise Base64Error(len(data) - 1)
    return binascii.a2b_base64(data + b"==")


def _to_bytes(text: str | bytes) -> bytes:
    return text.encode(errors="replace") if isinstance(text, str) else text


def _scan_digits(data: bytes) -> tuple[int, int]:
    """Returns where the leading digits end, and how many of them follow the last group of four."""
    match = _DIGITS.match(data)
    assert match is not None
    return match.end(), len(match[0].translate(None, _LINE_BREAKS)) % 4


def _padded_error_offset(data: bytes) -> int:
    end, surplus = _scan_digits(data)
    if end == len(data):
        return end - surplus
    if data[end] != ord("=") or surplus < 2:
        return end
    rest = data[end + 1 :].lstrip(_LINE_BREAKS)
    if surplus == 2:
        if not rest.startswith(b"="):
            return len(data) - len(rest) - bool(rest)
        rest = rest[1:].lstrip(_LINE_BREAKS)
    return len(data) - len(rest)
