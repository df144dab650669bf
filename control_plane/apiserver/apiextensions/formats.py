"""The string formats that CRD schemas support. Kubernetes ignores all others.

Names are compared without hyphens: ``date-time`` is ``datetime``.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/validation/formats.go, k8s.io/kube-openapi
pkg/validation/strfmt (default.go, date.go, duration.go, time.go).
"""

import re
import unicodedata
from collections.abc import Callable
from typing import Final

from control_plane.api import validation_names
from control_plane.apiserver.apiextensions import email_addresses
from control_plane.lib.cel import string_formats
from control_plane.lib.cel.library import urls

_UUID_TEMPLATE = "[0-9a-f]{8}-?[0-9a-f]{4}-?%s-?%s-?[0-9a-f]{12}"
_UUIDS: Final = {
    "uuid": re.compile(_UUID_TEMPLATE % ("[0-9a-f]{4}", "[0-9a-f]{4}"), re.IGNORECASE),
    "uuid3": re.compile(_UUID_TEMPLATE % ("3[0-9a-f]{3}", "[0-9a-f]{4}"), re.IGNORECASE),
    "uuid4": re.compile(_UUID_TEMPLATE % ("4[0-9a-f]{3}", "[89ab][0-9a-f]{3}"), re.IGNORECASE),
    "uuid5": re.compile(_UUID_TEMPLATE % ("5[0-9a-f]{3}", "[89ab][0-9a-f]{3}"), re.IGNORECASE),
}
#: A single label can have a hyphen only as its second character. The last of several labels has only letters.
_HOSTNAME = re.compile(
    r"[a-z0-9]-?[a-z0-9]*|(?:[a-z0-9](?:[a-z0-9-]*[a-z0-9])?\.)+[a-z]{2,}", re.I | re.ASCII
)
_MAC = re.compile(
    r"(?:[0-9a-f]{2}([:-]))(?:[0-9a-f]{2}\1){4}[0-9a-f]{2}(?:(?:\1[0-9a-f]{2}){2}|(?:\1[0-9a-f]{2}){14})?"
    r"|(?:[0-9a-f]{4}\.){2}[0-9a-f]{4}(?:\.[0-9a-f]{4}|(?:\.[0-9a-f]{4}){7})?",
    re.IGNORECASE,
)
_CREDIT_CARD = re.compile(
    r"(?:4[0-9]{12}(?:[0-9]{3})?|5[1-5][0-9]{14}|6(?:011|5[0-9][0-9])[0-9]{12}|3[47][0-9]{13}"
    r"|3(?:0[0-5]|[68][0-9])[0-9]{11}|(?:2131|1800|35\d{3})\d{11})"
)
_SSN = re.compile(r"[0-9]{3}[- ][0-9]{2}[- ][0-9]{4}")
_HEX_COLOR = re.compile(r"#?(?:[0-9a-fA-F]{3}|[0-9a-fA-F]{6})")
_RGB_COMPONENT = r"(?:0|[1-9]\d?|1\d\d?|2[0-4]\d|25[0-5])"
_RGB_COLOR = re.compile(
    rf"rgb\(\s*{_RGB_COMPONENT}\s*,\s*{_RGB_COMPONENT}\s*,\s*{_RGB_COMPONENT}\s*\)", re.ASCII
)


def _ip_checker(version: int) -> Callable[[str], bool]:
    """An IPv4-mapped address has both versions. Only IPv4 allows leading zeros in its dotted part."""

    def check(text: str) -> bool:
        if validation_names.parse_ip(text) is None:
            return False
        return (
            "." in text
            if version == 4
            else ":" in text and not re.search(r"[:.]0[0-9]+(\.|$)", _dotted(text))
        )

    return check


def _dotted(text: str) -> str:
    return text[text.rindex(":") :] if "." in text else ""


def _is_hostname(text: str) -> bool:
    if len(text.encode()) > 255 or any(len(label.encode()) > 63 for label in text.split(".")):
        return False
    return _HOSTNAME.fullmatch("".join(map(_ascii_stand_in, text))) is not None


def _ascii_stand_in(character: str) -> str:
    """In a host name, every letter counts as one of the alphabet, and every symbol as a digit."""
    return {"L": "a", "S": "0"}.get(unicodedata.category(character)[0], character)


def _is_duration(text: str) -> bool:
    try:
        string_formats.parse_duration(text)
    except ValueError:
        return False
    return True


def _isbn_checker(digits: int) -> Callable[[str], bool]:
    def check(text: str) -> bool:
        code = re.sub(r"[ \t\n\f\r-]+", "", text)
        if digits == 10:
            if not re.fullmatch(r"[0-9]{9}[0-9X]", code):
                return False
            total = sum((index + 1) * int(digit) for index, digit in enumerate(code[:9]))
            return (total + 10 * (10 if code[9] == "X" else int(code[9]))) % 11 == 0
        if not re.fullmatch(r"[0-9]{13}", code):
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


def _is_bson_object_id(text: str) -> bool:
    return re.fullmatch(r"[0-9a-fA-F]{24}", text) is not None


def _pattern_checker(pattern: re.Pattern[str]) -> Callable[[str], bool]:
    return lambda text: pattern.fullmatch(text) is not None


CHECKS: Final[dict[str, Callable[[str], bool]]] = {
    "bsonobjectid": _is_bson_object_id,
    "uri": urls.is_url,
    "email": email_addresses.is_email,
    "hostname": _is_hostname,
    "ipv4": _ip_checker(4),
    "ipv6": _ip_checker(6),
    "cidr": lambda text: validation_names.parse_cidr(text) is not None,
    "mac": _pattern_checker(_MAC),
    **{name: _pattern_checker(pattern) for name, pattern in _UUIDS.items()},
    "isbn": lambda text: _isbn_checker(10)(text) or _isbn_checker(13)(text),
    "isbn10": _isbn_checker(10),
    "isbn13": _isbn_checker(13),
    "creditcard": _is_credit_card,
    "ssn": _pattern_checker(_SSN),
    "hexcolor": _pattern_checker(_HEX_COLOR),
    "rgbcolor": _pattern_checker(_RGB_COLOR),
    "byte": string_formats.is_base64,
    "password": lambda text: True,
    "date": string_formats.is_date,
    "duration": _is_duration,
    "datetime": string_formats.is_date_time,
    "k8sshortname": lambda text: not validation_names.is_dns1123_label(text),
    "k8slongname": lambda text: not validation_names.is_dns1123_subdomain(text),
}


def checker_for_format(name: str) -> Callable[[str], bool] | None:
    """Returns the check for a format, or None if the format is unknown."""
    return CHECKS.get(name.replace("-", ""))
