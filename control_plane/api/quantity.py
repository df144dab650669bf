"""Resource quantities such as `500m`, `1Gi` or `1e3`, exact and canonical.

Everything that counts CPU, memory or storage reads quantities here: the codec canonicalises them when an
object comes in, so a stored object always holds the shortest form, and the schedulers and quotas compute with
`milli_value`. Values are exact fractions of at least one nano unit; rounding is always away from zero.

Source: kubernetes/apimachinery pkg/api/resource/quantity.go, suffix.go, amount.go.
"""

import re
from collections.abc import Iterable
from decimal import Decimal
from enum import StrEnum
from fractions import Fraction
from typing import Final

from control_plane.api import memo

FORMAT_ERROR: Final = (
    "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'"
)
NUMERIC_ERROR: Final = "unable to parse numeric part of quantity"
SUFFIX_ERROR: Final = "unable to parse quantity's suffix"

_CACHE_SIZE: Final = 16_384
_MAX_INT64: Final = 2**63 - 1
_FAST_PATH_DIGITS: Final = 18
#: Python refuses to parse longer integers, because the cost is quadratic.
_MAX_DIGITS: Final = 4300
_NANO: Final = 10**9


class Format(StrEnum):
    """How a quantity was written, which decides how it is written again."""

    DECIMAL_SI = "DecimalSI"
    BINARY_SI = "BinarySI"
    DECIMAL_EXPONENT = "DecimalExponent"


_DECIMAL_SUFFIXES: Final = {
    "n": -9, "u": -6, "m": -3, "": 0, "k": 3, "M": 6, "G": 9, "T": 12, "P": 15, "E": 18,
}  # fmt: skip
_DECIMAL_NAMES: Final = {exponent: suffix for suffix, exponent in _DECIMAL_SUFFIXES.items()}
_BINARY_SUFFIXES: Final = {"Ki": 10, "Mi": 20, "Gi": 30, "Ti": 40, "Pi": 50, "Ei": 60}
_BINARY_NAMES: Final = {exponent: suffix for suffix, exponent in _BINARY_SUFFIXES.items()}
_SYNTAX: Final = re.compile(r"([+-]?)([0-9]*+)(?:\.([0-9]*+))?(.*)", re.DOTALL)
_SHAPE: Final = re.compile(r"[+-]?[0-9.]++[eEinumkKMGTP]*+[-+]?[0-9]*+\Z")
_EXPONENT: Final = re.compile(r"[eE]([+-]?[0-9]+)\Z")


def parse(text: str | int | float) -> Fraction:
    """The exact value of a quantity.

    Raises: ValueError with upstream's message.
    """
    return _parse_with_format(text if type(text) is str else _number_text(text))[0]


def value(text: str | int | float) -> int:
    """The quantity in whole units, rounded away from zero."""
    return _cached_value(text if type(text) is str else _number_text(text))


def milli_value(text: str | int | float) -> int:
    """The quantity in thousandths, rounded away from zero."""
    return _cached_milli_value(text if type(text) is str else _number_text(text))


def is_integer(text: str) -> bool:
    """Whether the quantity, rounded to thousandths, is an integer that fits in 64 bits."""
    return milli_value(text) % 1000 == 0 and abs(value(text)) <= _MAX_INT64


def canonicalize(text: str | int | float) -> str:
    """Returns the API's canonical form, with no fraction and the largest exact suffix.

    Surrounding whitespace is ignored, as it is in objects. ``parse``, which reads flags and annotations,
    rejects it.
    """
    return _canonicalize_cached(text if type(text) is str else _number_text(text))


def compare(left: str, right: str) -> int:
    """-1, 0 or 1 as `left` is smaller than, equal to or larger than `right`."""
    if left == right:
        return 0
    left_amount, right_amount = parse(left), parse(right)
    return (left_amount > right_amount) - (left_amount < right_amount)


def add(left: str, right: str) -> str:
    """The canonical sum. It is written in the left one's format unless that one is zero, as upstream's `Add`
    does.
    """
    return sum_quantities((left, right))


def subtract(left: str, right: str) -> str:
    """The canonical difference, written in the left one's format unless that one is zero."""
    (left_amount, quantity_format), (right_amount, other_form) = (
        _parse_with_format(left),
        _parse_with_format(right),
    )
    return render(left_amount - right_amount, other_form if left_amount == 0 else quantity_format)


def sum_quantities(quantities: Iterable[str]) -> str:
    """The canonical sum of all; "0" for none."""
    result, quantity_format = Fraction(0), Format.DECIMAL_SI
    for text in quantities:
        amount, other_form = _parse_with_format(text)
        if result == 0:
            quantity_format = other_form
        result += amount
    return render(result, quantity_format)


def format_of(text: str) -> Format:
    """How the quantity is written."""
    return _parse_with_format(text)[1]


def render(amount: Fraction, form: Format = Format.DECIMAL_SI) -> str:
    """The canonical text of a value in a format; finer than nano is rounded away from zero."""
    nanos = _round_away_from_zero(amount * _NANO)
    if nanos == 0:
        return "0"
    if form is Format.BINARY_SI and (abs(nanos) < 1024 * _NANO or nanos % _NANO):
        form = Format.DECIMAL_SI
    sign, nanos = ("-", -nanos) if nanos < 0 else ("", nanos)
    if form is Format.BINARY_SI:
        number, exponent = nanos // _NANO, 0
        while exponent < 60 and number % 1024 == 0:
            number, exponent = number >> 10, exponent + 10
        return f"{sign}{number}{_BINARY_NAMES.get(exponent, '')}"
    number, exponent = nanos, -9
    while number % 1000 == 0 and exponent < (18 if form is Format.DECIMAL_SI else 300):
        number, exponent = number // 1000, exponent + 3
    # A sum can have more digits than `str` converts.
    digits = str(number if number <= _MAX_INT64 else Decimal(number))
    if form is Format.DECIMAL_EXPONENT:
        return f"{sign}{digits}e{exponent}" if exponent else f"{sign}{digits}"
    return f"{sign}{digits}{_DECIMAL_NAMES[exponent]}"


def _number_text(number: int | float | str) -> str:
    """A JSON number as the text a client might have written."""
    if isinstance(number, bool):
        raise ValueError(FORMAT_ERROR)
    return repr(number) if isinstance(number, float) else str(number)


@memo.bounded_cache(_CACHE_SIZE)
def _cached_value(text: str) -> int:
    return _round_away_from_zero(_parse_with_format(text)[0])


@memo.bounded_cache(_CACHE_SIZE)
def _cached_milli_value(text: str) -> int:
    return _round_away_from_zero(_parse_with_format(text)[0] * 1000)


@memo.bounded_cache(_CACHE_SIZE)
def _canonicalize_cached(text: str) -> str:
    result = render(*_parse_with_format(text.strip()))
    if len(result) > _MAX_DIGITS:
        _parse_with_format(result)  # Rejects what could not be read again.
    return result


@memo.bounded_cache(_CACHE_SIZE)
def _parse_with_format(text: str) -> tuple[Fraction, Format]:
    if not text:
        raise ValueError(FORMAT_ERROR)
    if text == "0":
        return Fraction(0), Format.DECIMAL_SI
    match = _SYNTAX.match(text)
    if match is None or not _SHAPE.match(text):
        raise ValueError(FORMAT_ERROR)
    sign, integer, fraction_digits, suffix = (
        match.group(1),
        match.group(2),
        match.group(3) or "",
        match.group(4),
    )
    if not integer and not fraction_digits:
        raise ValueError(NUMERIC_ERROR if match.group(3) is None or not suffix else FORMAT_ERROR)
    if len(integer) + len(fraction_digits) > _MAX_DIGITS:
        raise ValueError(NUMERIC_ERROR)
    base, exponent, quantity_format = _parse_suffix(suffix)
    digits = integer.lstrip("0") + fraction_digits
    amount = (
        Fraction(int(integer + fraction_digits or "0"), 10 ** len(fraction_digits))
        * Fraction(base) ** exponent
    )
    # Upstream keeps small numbers as a scaled int64 of any size and caps only binary ones beyond it.
    use_fast_path = len(digits) < _FAST_PATH_DIGITS and (
        (base == 10 and exponent - len(fraction_digits) >= -9)
        or (base == 2 and not fraction_digits and amount <= _MAX_INT64)
    )
    if not use_fast_path:
        amount = Fraction(_round_away_from_zero(amount * _NANO), _NANO)
        if quantity_format is Format.BINARY_SI:
            amount = min(amount, Fraction(_MAX_INT64))
    return (-amount if sign == "-" else amount), quantity_format


def _parse_suffix(suffix: str) -> tuple[int, int, Format]:
    if suffix in _DECIMAL_SUFFIXES:
        return 10, _DECIMAL_SUFFIXES[suffix], Format.DECIMAL_SI
    if suffix in _BINARY_SUFFIXES:
        return 2, _BINARY_SUFFIXES[suffix], Format.BINARY_SI
    match = _EXPONENT.match(suffix)
    if match is None or len(suffix) > _MAX_DIGITS or abs(int(match.group(1))) > 1000:
        raise ValueError(SUFFIX_ERROR)
    return 10, int(match.group(1)), Format.DECIMAL_EXPONENT


def _round_away_from_zero(amount: Fraction) -> int:
    if amount.denominator == 1:
        return amount.numerator
    if amount < 0:
        return -(-amount.numerator // amount.denominator) - 1
    return amount.numerator // amount.denominator + 1
