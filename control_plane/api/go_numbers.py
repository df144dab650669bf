"""Parses and formats numbers as Go does.

Python's ``int`` also accepts whitespace, underscores, non-ASCII digits and numbers of any size.

Source: Go's strconv (ParseInt) and fmt.
"""

import json
import re
from typing import Final

_INTEGER: Final = re.compile(r"[+-]?[0-9]+")
_MAX_DIGITS: Final = 20
_EXPONENT_FROM: Final = 1e21


def parse(text: str, bits: int = 64) -> int:
    """Parses a decimal integer like strconv.ParseInt. Raises: ValueError with Go's message."""
    if not _INTEGER.fullmatch(text):
        raise ValueError(f"strconv.ParseInt: parsing {json.dumps(text, ensure_ascii=False)}: invalid syntax")
    fits_int64 = len(text.lstrip("+-").lstrip("0")) <= _MAX_DIGITS
    if not fits_int64 or not -(2 ** (bits - 1)) <= (number := int(text)) < 2 ** (bits - 1):
        raise ValueError(
            f"strconv.ParseInt: parsing {json.dumps(text, ensure_ascii=False)}: value out of range"
        )
    return number


def format_float(value: float) -> str:
    """Go's %v of a float64."""
    if isinstance(value, int) or (value.is_integer() and abs(value) < _EXPONENT_FROM):
        return str(int(value))
    text = repr(value)
    mantissa, separator, exponent = text.partition("e")
    return f"{mantissa}e{int(exponent):+03d}" if separator else text
