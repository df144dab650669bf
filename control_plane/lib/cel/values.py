"""The CEL values that JSON lacks, and their conversion to strings and JSON.

JSON values use dict, list, str, int (64 bits), float, bool and None. Bytes are bytes, and a type is a
`types.Type`.

Source: cel-go common/types (timestamp.go, duration.go, optional.go, ...), Go's time package for the texts.
"""

import base64
import datetime
import re
from collections.abc import Callable
from typing import Any, ClassVar, Final

from control_plane.lib.cel import errors, types

SECOND: Final = 1_000_000_000
MINUTE: Final = 60 * SECOND
HOUR: Final = 60 * MINUTE
_MIN_SECONDS: Final = -62135596800  # 0001-01-01T00:00:00Z
_MAX_SECONDS: Final = 253402300799  # 9999-12-31T23:59:59Z
_MAX_INT64: Final = 2**63 - 1
_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_RFC3339: Final = re.compile(
    r"(\d{4})-(\d\d)-(\d\d)T(\d\d):(\d\d):(\d\d)(?:[.,](\d+))?(Z|[+-]\d\d:\d\d)", re.ASCII
)
_DURATION_PART: Final = re.compile(r"(\d*)(?:\.(\d*))?(ns|us|µs|μs|ms|s|m|h)", re.ASCII)
_UNITS: Final = {
    "ns": 1, "us": 1000, "µs": 1000, "μs": 1000, "ms": 1_000_000, "s": SECOND, "m": MINUTE, "h": HOUR,
}  # fmt: skip


class Uint(int):
    """An unsigned 64-bit integer; a plain int is a signed one."""

    __slots__ = ()

    def __repr__(self) -> str:
        return f"{int(self)}u"


class SetList(list[Any]):
    """A list of a schema with list type "set": equal in any order."""

    __slots__ = ()


class MapList(list[Any]):
    """A list of a schema with list type "map": equal in any order, added up by key."""

    __slots__ = ("keys",)
    keys: tuple[str, ...]


class ObjectValue(dict[str, Any]):
    """An object that an expression constructed with a type name, for instance `Object.spec{...}`."""

    __slots__ = ("type",)

    def __init__(self, type_: types.Type, fields: dict[str, Any]) -> None:
        super().__init__(fields)
        self.type = type_


class Domains(dict[str, Any]):
    """Device attributes by domain. A missing domain reads as empty, although `in` reports it as absent."""

    __slots__ = ()


class Opaque:
    """A value of a library's own type. Subclasses define equality and, if it makes sense, size."""

    __slots__ = ()
    cel_type: ClassVar[types.Type]


class Lazy:
    """A binding that is computed on first use. Both its value and its error are cached."""

    __slots__ = ("_compute", "_error", "_value")

    def __init__(self, make: Callable[[], Any]) -> None:
        self._compute: Callable[[], Any] | None = make
        self._value: Any = None
        self._error: errors.EvaluationError | None = None

    def get(self) -> Any:
        if self._compute is not None:
            try:
                self._value = self._compute()
            except errors.EvaluationError as error:
                self._error = error
            self._compute = None
        if self._error is not None:
            raise self._error
        return self._value


class Optional:
    """A value that may be absent."""

    __slots__ = ("present", "value")

    def __init__(self, present: bool, value: Any = None) -> None:
        self.present = present
        self.value = value


NONE: Final = Optional(False)


class Timestamp:
    """A point in time in nanoseconds since 1970; ``offset`` (seconds east of UTC) is how it was written."""

    __slots__ = ("nanoseconds", "offset")

    def __init__(self, nanoseconds: int, offset: int = 0) -> None:
        if not _MIN_SECONDS <= nanoseconds // SECOND <= _MAX_SECONDS:
            raise errors.EvaluationError("timestamp overflow")
        self.nanoseconds = nanoseconds
        self.offset = offset

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Timestamp) and self.nanoseconds == other.nanoseconds

    def __hash__(self) -> int:
        return hash(self.nanoseconds)

    def __str__(self) -> str:
        seconds, fraction = divmod(self.nanoseconds, SECOND)
        instant = _EPOCH + datetime.timedelta(seconds=seconds)
        if self.offset:
            try:
                instant += datetime.timedelta(seconds=self.offset)
                sign = "-" if self.offset < 0 else "+"
                zone = f"{sign}{abs(self.offset) // 3600:02d}:{abs(self.offset) // 60 % 60:02d}"
            except OverflowError:
                zone = "Z"
        else:
            zone = "Z"
        text = f"{instant.year:04d}" + instant.strftime("-%m-%dT%H:%M:%S")
        if fraction:
            text += f".{fraction:09d}".rstrip("0")
        return text + zone

    @property
    def datetime(self) -> datetime.datetime:
        """In UTC, whole seconds."""
        return _EPOCH + datetime.timedelta(seconds=self.nanoseconds // SECOND)

    @classmethod
    def parse(cls, text: str) -> Timestamp:
        """RFC 3339. Raises: ValueError."""
        match = _RFC3339.fullmatch(text)
        if match is None:
            raise ValueError(f'parsing time "{text}" as "2006-01-02T15:04:05Z07:00": cannot parse')
        year, month, day, hour, minute, second = (int(digits) for digits in match.groups()[:6])
        zone = match[8]
        offset = 0
        if zone != "Z":
            if int(zone[1:3]) > 24 or int(zone[4:6]) > 60:
                raise ValueError(f'parsing time "{text}": time zone offset out of range')
            offset = (int(zone[1:3]) * 60 + int(zone[4:6])) * 60 * (-1 if zone[0] == "-" else 1)
        try:
            instant = datetime.datetime(max(year, 1), month, day, hour, minute, second, tzinfo=datetime.UTC)
        except ValueError as error:
            raise ValueError(f'parsing time "{text}": {error}') from error
        if year == 0:
            raise errors.EvaluationError("timestamp overflow")
        fraction = int((match[7] or "0")[:9].ljust(9, "0"))
        seconds = int((instant - _EPOCH) / datetime.timedelta(seconds=1)) - offset
        return cls(seconds * SECOND + fraction, offset)


class Duration:
    """A span of time in nanoseconds, as many as fit 64 bits."""

    __slots__ = ("nanoseconds",)

    def __init__(self, nanoseconds: int) -> None:
        if not -(2**63) <= nanoseconds <= _MAX_INT64:
            raise errors.EvaluationError("duration overflow")
        self.nanoseconds = nanoseconds

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Duration) and self.nanoseconds == other.nanoseconds

    def __hash__(self) -> int:
        return hash(self.nanoseconds)

    def __str__(self) -> str:
        """Seconds, as string(duration) prints: `3600s`, `1.5s`."""
        sign = "-" if self.nanoseconds < 0 else ""
        seconds, fraction = divmod(abs(self.nanoseconds), SECOND)
        text = f"{seconds}"
        if fraction:
            text += f".{fraction:09d}".rstrip("0")
        return f"{sign}{text}s"

    @classmethod
    def parse(cls, text: str) -> Duration:
        """Go's format: `1h30m`, `-1.5s`. Raises: ValueError."""
        remaining_text = text[1:] if text[:1] in ("-", "+") else text
        if remaining_text == "0":
            return cls(0)
        if not remaining_text:
            raise ValueError(f'time: invalid duration "{text}"')
        total, position = 0, 0
        while position < len(remaining_text):
            match = _DURATION_PART.match(remaining_text, position)
            if match is None or not (match[1] or match[2]):
                raise ValueError(f'time: invalid duration "{text}"')
            unit = _UNITS[match[3]]
            total += int(match[1] or "0") * unit
            if match[2]:
                total += int(match[2]) * unit // 10 ** len(match[2])
            position = match.end()
        if total > 2**63:
            raise ValueError(f'time: invalid duration "{text}"')
        return cls(-total if text[0] == "-" else total)


def format_double(value: float) -> str:
    """As Go prints a float64 with %g and the shortest exact digits."""
    if value != value:
        return "NaN"
    if value in (float("inf"), float("-inf")):
        return "+Inf" if value > 0 else "-Inf"
    if value == 0:
        return "-0" if str(value).startswith("-") else "0"
    digits, _, exponent = f"{value!r}".partition("e")
    is_negative = digits.startswith("-")
    integer, _, fraction = digits.lstrip("-").partition(".")
    if fraction == "0":
        fraction = ""
    power = int(exponent or "0") + len(integer) - 1
    all_digits = integer + fraction
    stripped_digits = all_digits.lstrip("0")
    power -= len(all_digits) - len(stripped_digits)
    stripped_digits = stripped_digits.rstrip("0") or "0"
    if power < -4 or power >= 6:
        mantissa = stripped_digits[0] + ("." + stripped_digits[1:] if len(stripped_digits) > 1 else "")
        text = f"{mantissa}e{'-' if power < 0 else '+'}{abs(power):02d}"
    elif power < 0:
        text = "0." + "0" * (-power - 1) + stripped_digits
    elif len(stripped_digits) <= power + 1:
        text = stripped_digits + "0" * (power + 1 - len(stripped_digits))
    else:
        text = stripped_digits[: power + 1] + "." + stripped_digits[power + 1 :]
    return ("-" if is_negative else "") + text


def to_json(value: Any) -> Any:
    """A value as JSON: bytes in base64, times and durations as texts, unsigned numbers as numbers."""
    value_type = type(value)
    if value_type in (str, bool, int, float) or value is None:
        return value
    if isinstance(value, dict):
        return {
            (key if isinstance(key, str) else map_key_to_string(key)): to_json(item)
            for key, item in value.items()
        }
    if isinstance(value, list):
        return [to_json(item) for item in value]
    if value_type is Uint:
        return int(value)
    if value_type is bytes:
        return base64.b64encode(value).decode()
    if value_type is Optional:
        return to_json(value.value) if value.present else None
    if value_type is types.Type:
        return value.runtime_name
    return str(value)


def map_key_to_string(key: Any) -> str:
    if isinstance(key, bool):
        return "true" if key else "false"
    return str(int(key)) if isinstance(key, int) else str(key)
