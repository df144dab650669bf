"""The string formats that CRD schemas support. Kubernetes ignores all others.

Names are compared without hyphens: ``date-time`` is ``datetime``.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/validation/formats.go, k8s.io/kube-openapi
pkg/validation/strfmt (default.go, date.go, duration.go, time.go).
"""

from __future__ import annotations

import base64
import binascii
import ipaddress
import re
from collections.abc import Callable
from datetime import date
from typing import Final
from urllib.parse import urlsplit

from control_plane.api import validation_names

_UUID_TEMPLATE = "[0-9a-f]{8}-?[0-9a-f]{4}-?%s-?%s-?[0-9a-f]{12}"
_UUIDS: Final = {
    "uuid": re.compile(_UUID_TEMPLATE % ("[0-9a-f]{4}", "[0-9a-f]{4}"), re.IGNORECASE),
    "uuid3": re.compile(_UUID_TEMPLATE % ("3[0-9a-f]{3}", "[0-9a-f]{4}"), re.IGNORECASE),
    "uuid4": re.compile(_UUID_TEMPLATE % ("4[0-9a-f]{3}", "[89ab][0-9a-f]{3}"), re.IGNORECASE),
    "uuid5": re.compile(_UUID_TEMPLATE % ("5[0-9a-f]{3}", "[89ab][0-9a-f]{3}"), re.IGNORECASE),
}
#: An ASCII letter or digit, or any other character that is not a space.
_WORD = r"[^\x00-/:-@\[-`{-\x7f\s]"
_LABEL = re.compile(rf"{_WORD}(?:(?:{_WORD}|-){{0,61}}{_WORD})?")
_MAC = re.compile(
    r"(?:[0-9a-f]{2}([:-]))(?:[0-9a-f]{2}\1){4}[0-9a-f]{2}(?:(?:\1[0-9a-f]{2}){2}|(?:\1[0-9a-f]{2}){14})?"
    r"|(?:[0-9a-f]{4}\.){2}[0-9a-f]{4}(?:\.[0-9a-f]{4}|(?:\.[0-9a-f]{4}){7})?",
    re.IGNORECASE,
)
_CREDIT_CARD = re.compile(
    r"(?:4[0-9]{12}(?:[0-9]{3})?|5[1-5][0-9]{14}|6(?:011|5[0-9][0-9])[0-9]{12}|3[47][0-9]{13}"
    r"|3(?:0[0-5]|[68][0-9])[0-9]{11}|(?:2131|1800|35\d{3})\d{11})"
)
_SSN = re.compile(r"\d{3}[- ]?\d{2}[- ]?\d{4}")
_HEX_COLOR = re.compile(r"#?(?:[0-9a-fA-F]{3}|[0-9a-fA-F]{6})")
_RGB_COMPONENT = r"(?:0|[1-9]\d?|1\d\d?|2[0-4]\d|25[0-5])"
_RGB_COLOR = re.compile(rf"rgb\(\s*{_RGB_COMPONENT}\s*,\s*{_RGB_COMPONENT}\s*,\s*{_RGB_COMPONENT}\s*\)")
_DATE_TIME = re.compile(
    r"(\d{4})-(\d{2})-(\d{2})T(\d{2}):(\d{2})(?::(\d{2})(?:[.,]\d{1,9})?)?(?:Z|[+-]\d{2}:?\d{2})?"
)
#: Durations are matched one part at a time.
_GO_DURATION_PART = re.compile(r"(?:\d++(?:\.\d*+)?|\.\d++)(?:ns|us|µs|μs|ms|s|m|h)")
_WORD_DURATION_PART = re.compile(r"\s*+\d++\s*+([a-zµ]++)\s*+")
_DURATION_WORDS: Final = frozenset((
    "ns", "nano", "nanosecond", "nanoseconds", "us", "µs", "micro", "microsecond", "microseconds",
    "ms", "milli", "millisecond", "milliseconds", "s", "sec", "secs", "second", "seconds",
    "m", "min", "mins", "minute", "minutes", "h", "hr", "hour", "hours", "d", "day", "days",
    "w", "wk", "week", "weeks",
))  # fmt: skip
_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*")


def _ip_checker(version: int) -> Callable[[str], bool]:
    def check(text: str) -> bool:
        try:
            return ipaddress.ip_address(text).version == version and "%" not in text
        except ValueError:
            return False

    return check


def _is_cidr(text: str) -> bool:
    address, slash, length = text.partition("/")
    if not slash or not length.isascii() or not length.isdigit():
        return False
    try:
        ipaddress.ip_network(f"{address}/{int(length)}", strict=False)
    except ValueError:
        return False
    return True


def _is_uri(text: str) -> bool:
    """Accepts an absolute URI or path, like Go's url.ParseRequestURI."""
    if not text or any(ord(letter) < 0x20 or ord(letter) == 0x7F for letter in text):
        return False
    try:
        parts = urlsplit(text)
        parts.port  # noqa: B018 - raises for an invalid port
    except ValueError:
        return False
    if re.search(r"%(?![0-9a-fA-F]{2})", text.partition("?")[0]) or " " in (parts.netloc or ""):
        return False
    if text.startswith("/"):
        return True
    scheme, colon, rest = text.partition(":")
    return bool(colon) and _SCHEME.fullmatch(scheme) is not None and bool(rest or text.endswith(":"))


def _is_email(text: str) -> bool:
    # Imported on demand because it has many dependencies.
    from email.utils import parseaddr

    try:
        address = parseaddr(text)[1]
    except RecursionError:  # nested comments
        return False
    local_part, at_sign, domain = address.rpartition("@")
    return bool(at_sign and local_part and domain) and not re.search(r"\s", address)


def _is_hostname(text: str) -> bool:
    labels = text.split(".")
    return 0 < len(text.encode()) <= 255 and all(
        len(label.encode()) <= 63 and _LABEL.fullmatch(label) for label in labels
    )


def _isbn_checker(digits: int) -> Callable[[str], bool]:
    def check(text: str) -> bool:
        code = re.sub(r"[\s-]+", "", text)
        if digits == 10:
            if not re.fullmatch(r"\d{9}[\dX]", code):
                return False
            total = sum((index + 1) * int(digit) for index, digit in enumerate(code[:9]))
            return (total + 10 * (10 if code[9] == "X" else int(code[9]))) % 11 == 0
        if not re.fullmatch(r"\d{13}", code):
            return False
        total = sum((1, 3)[index % 2] * int(digit) for index, digit in enumerate(code[:12]))
        return (10 - total % 10) % 10 == int(code[12])

    return check


def _is_credit_card(text: str) -> bool:
    digits = re.sub(r"[^0-9]+", "", text)
    if not _CREDIT_CARD.fullmatch(digits):
        return False
    total = 0
    for index, digit in enumerate(reversed(digits)):
        weighted_digit = int(digit) * (1 + index % 2)
        total += weighted_digit - 9 if weighted_digit > 9 else weighted_digit
    return total % 10 == 0


def _is_base64(text: str) -> bool:
    try:
        base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        return False
    return len(text) % 4 == 0


def _is_date(text: str) -> bool:
    if not re.fullmatch(r"\d{4}-\d{2}-\d{2}", text):
        return False
    try:
        date.fromisoformat(text)
    except ValueError:
        return text.startswith("0000") and _is_date("0004" + text[4:])
    return True


def _is_date_time(text: str) -> bool:
    match = _DATE_TIME.fullmatch(text)
    if match is None:
        return False
    hour, minute, second = (int(match[index] or 0) for index in (4, 5, 6))
    return _is_date(text[:10]) and hour < 24 and minute < 60 and second < 60


def _is_duration(text: str) -> bool:
    unsigned_text = text[1:] if text.startswith(("-", "+")) else text
    position = 0
    while part := _GO_DURATION_PART.match(unsigned_text, position):
        position = part.end()
    if unsigned_text == "0" or 0 < position == len(unsigned_text):
        return True
    position = 0
    while (part := _WORD_DURATION_PART.match(text, position)) and part[1] in _DURATION_WORDS:
        position = part.end()
    return 0 < position == len(text)


def _is_bson_object_id(text: str) -> bool:
    return re.fullmatch(r"[0-9a-fA-F]{24}", text) is not None


def _pattern_checker(pattern: re.Pattern[str]) -> Callable[[str], bool]:
    return lambda text: pattern.fullmatch(text) is not None


CHECKS: Final[dict[str, Callable[[str], bool]]] = {
    "bsonobjectid": _is_bson_object_id,
    "uri": _is_uri,
    "email": _is_email,
    "hostname": _is_hostname,
    "ipv4": _ip_checker(4),
    "ipv6": _ip_checker(6),
    "cidr": _is_cidr,
    "mac": _pattern_checker(_MAC),
    **{name: _pattern_checker(pattern) for name, pattern in _UUIDS.items()},
    "isbn": lambda text: _isbn_checker(10)(text) or _isbn_checker(13)(text),
    "isbn10": _isbn_checker(10),
    "isbn13": _isbn_checker(13),
    "creditcard": _is_credit_card,
    "ssn": _pattern_checker(_SSN),
    "hexcolor": _pattern_checker(_HEX_COLOR),
    "rgbcolor": _pattern_checker(_RGB_COLOR),
    "byte": _is_base64,
    "password": lambda text: True,
    "date": _is_date,
    "duration": _is_duration,
    "datetime": _is_date_time,
    "k8sshortname": lambda text: not validation_names.is_dns1123_label(text),
    "k8slongname": lambda text: not validation_names.is_dns1123_subdomain(text),
}


def checker_for_format(name: str) -> Callable[[str], bool] | None:
    """Returns the check for a format, or None if the format is unknown."""
    return CHECKS.get(name.replace("-", ""))
