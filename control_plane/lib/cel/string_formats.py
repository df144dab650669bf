"""The OpenAPI string formats that both CRD schemas and CEL expressions read.

Validation and conversion do not accept the same strings. Upstream's do not either.

Source: k8s.io/kube-openapi pkg/validation/strfmt (date.go, duration.go, time.go).
"""

import datetime
import re
from typing import Final

from control_plane.lib.cel import errors, values

_BASE64: Final = re.compile(r"[A-Za-z0-9+/]++={0,2}")
_DATE: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
#: Any character can separate the fraction, and whatever follows another `t` is ignored.
_TIME: Final = re.compile(
    r"t(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:[^t\n][0-9]++)?(?:z|[+-][0-9]{2}:[0-9]{2})(?:t|\Z)"
)
_AMOUNT: Final = re.compile(r"(?<![0-9])([0-9]++)[ \t\n\f\r]*+([A-Za-zµ]++)")
_DAY: Final = 24 * values.HOUR
_ABBREVIATED_UNITS: Final = {
    "ns": 1, "us": 1000, "µs": 1000, "ms": 1_000_000, "s": values.SECOND, "m": values.MINUTE,
    "h": values.HOUR, "hr": values.HOUR, "d": _DAY, "w": 7 * _DAY, "wk": 7 * _DAY,
}  # fmt: skip
#: A word that starts with one of these is that unit.
_UNIT_PREFIXES: Final = {
    "nano": 1, "micro": 1000, "milli": 1_000_000, "sec": values.SECOND, "min": values.MINUTE,
    "hour": values.HOUR, "day": _DAY, "week": 7 * _DAY,
}  # fmt: skip
_INT64: Final = 1 << 63
#: No duration in Go's form needs more, and Python does not convert thousands of digits.
_MAX_DIGITS: Final = 19


def is_base64(text: str) -> bool:
    """The empty string is not valid."""
    return len(text) % 4 == 0 and _BASE64.fullmatch(text) is not None


def is_date(text: str) -> bool:
    if not _DATE.fullmatch(text):
        return False
    try:
        datetime.date.fromisoformat(text)
    except ValueError:
        return text.startswith("0000") and is_date("0004" + text[4:])
    return True


def is_date_time(text: str) -> bool:
    return is_date(text[:10]) and _TIME.match(text.lower(), 10) is not None


def parse_date_time(text: str) -> values.Timestamp:
    """Reads a time without a zone as UTC, and the empty string as the epoch. Raises: ValueError."""
    try:
        return values.Timestamp.parse(text)
    except ValueError:
        return values.Timestamp.parse(f"{text}Z") if text else values.Timestamp(0)


def parse_duration(text: str) -> values.Duration:
    """Reads Go's form, or else adds up all amounts with a known unit, as in `1 week, 2d`.

    Raises: ValueError.
    """
    try:
        return values.Duration.parse(text)
    except ValueError, errors.EvaluationError:
        pass
    total, has_unit = 0, False
    for match in _AMOUNT.finditer(text):
        digits, word = match[1].lstrip("0") or "0", match[2].lower()
        if len(digits) > _MAX_DIGITS or int(digits) >= _INT64:
            raise ValueError(f"{match[0]} is out of range")
        prefixed_units = (size for prefix, size in _UNIT_PREFIXES.items() if word.startswith(prefix))
        if unit := _ABBREVIATED_UNITS.get(word) or next(prefixed_units, 0):
            total, has_unit = total + int(digits) * unit, True
    if not has_unit:
        raise ValueError(f"unable to parse {text} as duration")
    return values.Duration((total + _INT64) % (2 * _INT64) - _INT64)
