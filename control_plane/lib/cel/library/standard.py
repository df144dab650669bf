"""CEL's standard functions for conversions, sizes, strings and times.

Source: cel-go common/stdlib/standard.go, cel/library.go (time zones), common/types.
"""

import datetime
import re
import zoneinfo
from collections.abc import Callable
from typing import Any, Final

from control_plane.lib.cel import functions, operators, regex, values
from control_plane.lib.cel.errors import EvaluationError, no_such_overload
from control_plane.lib.cel.types import (
    BOOL,
    BYTES,
    DOUBLE,
    DURATION,
    DYN,
    INT,
    NULL,
    STRING,
    TIMESTAMP,
    TYPE,
    UINT,
    Type,
    list_of,
    map_of,
    type_of,
    type_parameter,
)  # fmt: skip
from control_plane.lib.cel.values import SECOND, Duration, Timestamp, Uint
from control_plane.lib.go_quote import go_quote as go_quote

_A: Final = type_parameter("A")
_B: Final = type_parameter("B")
_LIST: Final = list_of(_A)
_MAP: Final = map_of(_A, _B)
_INTEGER: Final = re.compile(r"[+-]?[0-9]+", re.ASCII)
_FLOAT: Final = re.compile(
    r"[+-]?(?:(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?|inf(?:inity)?|nan)",
    re.IGNORECASE | re.ASCII,
)
_BOOLEANS: Final = {
    **dict.fromkeys(("1", "t", "T", "true", "TRUE", "True"), True),
    **dict.fromkeys(("0", "f", "F", "false", "FALSE", "False"), False),
}


def register(registry: functions.Registry) -> None:
    for name, type_ in (
        ("bool", BOOL), ("bytes", BYTES), ("double", DOUBLE), ("int", INT), ("list", list_of(DYN)),
        ("map", map_of(DYN, DYN)), ("null_type", NULL), ("string", STRING), ("type", TYPE), ("uint", UINT),
        ("dyn", DYN), ("google.protobuf.Timestamp", TIMESTAMP), ("google.protobuf.Duration", DURATION),
    ):  # fmt: skip
        registry.types_by_name[name] = type_
    _register_operators(registry)
    _register_conversions(registry)
    _register_string_functions(registry)
    _register_time_functions(registry)


def _raise_no_such_overload(*args: Any) -> Any:
    raise no_such_overload()


def _register_operators(registry: functions.Registry) -> None:
    add = registry.add
    add("_?_:_", "conditional", (BOOL, _A, _A), _A, _raise_no_such_overload)
    add("_&&_", "logical_and", (BOOL, BOOL), BOOL, _raise_no_such_overload)
    add("_||_", "logical_or", (BOOL, BOOL), BOOL, _raise_no_such_overload)
    add("!_", "logical_not", (BOOL,), BOOL, operators.logical_not)
    add("@not_strictly_false", "not_strictly_false", (BOOL,), BOOL, _raise_no_such_overload)
    add("_==_", "equals", (_A, _A), BOOL, operators.equal)
    add("_!=_", "not_equals", (_A, _A), BOOL, operators.not_equal)
    for name, id_, operands, result in (
        ("_+_", "add_bytes", (BYTES, BYTES), BYTES),
        ("_+_", "add_double", (DOUBLE, DOUBLE), DOUBLE),
        ("_+_", "add_duration_duration", (DURATION, DURATION), DURATION),
        ("_+_", "add_duration_timestamp", (DURATION, TIMESTAMP), TIMESTAMP),
        ("_+_", "add_timestamp_duration", (TIMESTAMP, DURATION), TIMESTAMP),
        ("_+_", "add_int64", (INT, INT), INT),
        ("_+_", "add_list", (_LIST, _LIST), _LIST),
        ("_+_", "add_string", (STRING, STRING), STRING),
        ("_+_", "add_uint64", (UINT, UINT), UINT),
        ("_/_", "divide_double", (DOUBLE, DOUBLE), DOUBLE),
        ("_/_", "divide_int64", (INT, INT), INT),
        ("_/_", "divide_uint64", (UINT, UINT), UINT),
        ("_%_", "modulo_int64", (INT, INT), INT),
        ("_%_", "modulo_uint64", (UINT, UINT), UINT),
        ("_*_", "multiply_double", (DOUBLE, DOUBLE), DOUBLE),
        ("_*_", "multiply_int64", (INT, INT), INT),
        ("_*_", "multiply_uint64", (UINT, UINT), UINT),
        ("-_", "negate_double", (DOUBLE,), DOUBLE),
        ("-_", "negate_int64", (INT,), INT),
        ("_-_", "subtract_double", (DOUBLE, DOUBLE), DOUBLE),
        ("_-_", "subtract_duration_duration", (DURATION, DURATION), DURATION),
        ("_-_", "subtract_int64", (INT, INT), INT),
        ("_-_", "subtract_timestamp_duration", (TIMESTAMP, DURATION), TIMESTAMP),
        ("_-_", "subtract_timestamp_timestamp", (TIMESTAMP, TIMESTAMP), DURATION),
        ("_-_", "subtract_uint64", (UINT, UINT), UINT),
    ):
        add(name, id_, operands, result, operators.OPERATORS[name])
    pairs = (
        ("bool", BOOL, BOOL), ("int64", INT, INT), ("int64_double", INT, DOUBLE), ("int64_uint64", INT, UINT),
        ("uint64", UINT, UINT), ("uint64_double", UINT, DOUBLE), ("uint64_int64", UINT, INT),
        ("double", DOUBLE, DOUBLE), ("double_int64", DOUBLE, INT), ("double_uint64", DOUBLE, UINT),
        ("string", STRING, STRING), ("bytes", BYTES, BYTES), ("timestamp", TIMESTAMP, TIMESTAMP),
        ("duration", DURATION, DURATION),
    )  # fmt: skip
    for name, prefix in (
        ("_<_", "less"), ("_<=_", "less_equals"), ("_>_", "greater"), ("_>=_", "greater_equals")
    ):  # fmt: skip
        for suffix, left, right in pairs:
            add(name, f"{prefix}_{suffix}", (left, right), BOOL, operators.OPERATORS[name])
    add("_[_]", "index_list", (_LIST, INT), _A, operators.index)
    add("_[_]", "index_map", (_MAP, _A), _B, operators.index)
    add("@in", "in_list", (_A, _LIST), BOOL, operators.contains)
    add("@in", "in_map", (_A, _MAP), BOOL, operators.contains)
    for id_, type_ in (
        ("size_bytes", BYTES),
        ("size_list", _LIST),
        ("size_map", _MAP),
        ("size_string", STRING),
    ):
        add("size", id_, (type_,), INT, len)
        registry.add_member_function("size", f"{id_.removeprefix('size_')}_size", (type_,), INT, len)


# --- conversions ---


def _identity(value: Any) -> Any:
    return value


def _checked_int64(value: int) -> int:
    if not -(2**63) <= value < 2**63:
        raise EvaluationError("integer overflow")
    return value


def _checked_uint64(value: int) -> Uint:
    if not 0 <= value < 2**64:
        raise EvaluationError("unsigned integer overflow")
    return Uint(value)


def _double_to_int(value: float) -> int:
    if value != value or not -(2.0**63) < value < 2.0**63:
        raise EvaluationError("integer overflow")
    return int(value)


def _double_to_uint(value: float) -> Uint:
    if value != value or not 0 <= value < 2.0**64:
        raise EvaluationError("unsigned integer overflow")
    return Uint(int(value))


def _conversion_error(target: Type) -> EvaluationError:
    return EvaluationError(f"type conversion error from 'string' to '{target.runtime_name}'")


def _string_to_int(text: str) -> int:
    if not _INTEGER.fullmatch(text) or len(text) > 30 or not -(2**63) <= int(text) < 2**63:
        raise _conversion_error(INT)
    return int(text)


def _string_to_uint(text: str) -> Uint:
    if not text.isascii() or not text.isdigit() or len(text) > 30 or int(text) >= 2**64:
        raise _conversion_error(UINT)
    return Uint(int(text))


def _string_to_double(text: str) -> float:
    if not _FLOAT.fullmatch(text):
        raise _conversion_error(DOUBLE)
    value = float(text)
    if value in (float("inf"), float("-inf")) and "inf" not in text.lower():
        raise _conversion_error(DOUBLE)
    return value


def _string_to_bool(text: str) -> bool:
    parsed_bool = _BOOLEANS.get(text)
    if parsed_bool is None:
        raise _conversion_error(BOOL)
    return parsed_bool


def _bytes_to_string(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        raise EvaluationError("invalid UTF-8 in bytes, cannot convert to string") from None


def _string_to_timestamp(text: str) -> Timestamp:
    try:
        return Timestamp.parse(text)
    except ValueError:
        raise _conversion_error(TIMESTAMP) from None


def _string_to_duration(text: str) -> Duration:
    try:
        return Duration.parse(text)
    except ValueError:
        raise _conversion_error(DURATION) from None


def to_cel_string(value: Any) -> str:
    """Implements string(value)."""
    if type(value) is bytes:
        return _bytes_to_string(value)
    return operators.format_value(value)


def _register_conversions(registry: functions.Registry) -> None:
    add = registry.add
    add("type", "type", (_A,), type_of(_A), functions.type_of)
    add("dyn", "to_dyn", (_A,), DYN, _identity)
    tables: tuple[tuple[str, Type, tuple[tuple[str, Type, functions.Implementation], ...]], ...] = (
        ("bool", BOOL, (("bool", BOOL, _identity), ("string", STRING, _string_to_bool))),
        (
            "bytes",
            BYTES,
            (
                ("bytes", BYTES, _identity),
                ("string", STRING, lambda value: value.encode("utf-8", "surrogatepass")),
            ),
        ),
        (
            "double",
            DOUBLE,
            (
                ("double", DOUBLE, _identity),
                ("int64", INT, float),
                ("string", STRING, _string_to_double),
                ("uint64", UINT, float),
            ),
        ),
        (
            "duration",
            DURATION,
            (
                ("duration", DURATION, _identity),
                ("int64", INT, Duration),
                ("string", STRING, _string_to_duration),
            ),
        ),
        (
            "int64",
            INT,
            (
                ("int64", INT, _identity),
                ("double", DOUBLE, _double_to_int),
                ("duration", DURATION, lambda value: value.nanoseconds),
                ("string", STRING, _string_to_int),
                ("timestamp", TIMESTAMP, lambda value: value.nanoseconds // SECOND),
                ("uint64", UINT, lambda value: _checked_int64(int(value))),
            ),
        ),
        (
            "string",
            STRING,
            (
                ("string", STRING, _identity),
                ("bool", BOOL, to_cel_string),
                ("bytes", BYTES, _bytes_to_string),
                ("double", DOUBLE, to_cel_string),
                ("duration", DURATION, to_cel_string),
                ("int64", INT, to_cel_string),
                ("timestamp", TIMESTAMP, to_cel_string),
                ("uint64", UINT, to_cel_string),
            ),
        ),
        (
            "timestamp",
            TIMESTAMP,
            (
                ("timestamp", TIMESTAMP, _identity),
                ("int64", INT, lambda value: Timestamp(value * SECOND)),
                ("string", STRING, _string_to_timestamp),
            ),
        ),
        (
            "uint64",
            UINT,
            (
                ("uint64", UINT, _identity),
                ("double", DOUBLE, _double_to_uint),
                ("int64", INT, _checked_uint64),
                ("string", STRING, _string_to_uint),
            ),
        ),
    )
    for target, result, sources in tables:
        name = target.removesuffix("64")
        for source, argument, implementation in sources:
            add(name, f"{source}_to_{target}", (argument,), result, implementation)


# --- texts ---


def _matches_regex(text: str, pattern: str) -> bool:
    return regex.matches(pattern, text)


def _register_string_functions(registry: functions.Registry) -> None:
    add_member = registry.add_member_function
    add_member("contains", "contains_string", (STRING, STRING), BOOL, lambda text, part: part in text)
    add_member("endsWith", "ends_with_string", (STRING, STRING), BOOL, str.endswith)
    add_member("startsWith", "starts_with_string", (STRING, STRING), BOOL, str.startswith)
    registry.add("matches", "matches", (STRING, STRING), BOOL, _matches_regex)
    add_member("matches", "matches_string", (STRING, STRING), BOOL, _matches_regex)


# --- times ---


def _to_time_zone(timestamp: Timestamp, zone: str) -> datetime.datetime:
    utc = timestamp.datetime
    if zone in ("UTC", ""):
        return utc
    if ":" in zone:
        match = re.fullmatch(r"([+-]?)(\d+):(\d+)", zone, re.ASCII)
        if match is None or len(zone) > 12:
            raise EvaluationError(f"invalid timezone: {zone}")
        minutes = int(match[2]) * 60 + int(match[3])
        sign = -1 if match[1] == "-" else 1
        try:
            return utc.astimezone(datetime.timezone(sign * datetime.timedelta(minutes=minutes)))
        except ValueError, OverflowError:
            raise EvaluationError(f"invalid timezone: {zone}") from None
    try:
        return utc.astimezone(zoneinfo.ZoneInfo(zone))
    except zoneinfo.ZoneInfoNotFoundError, ValueError, OSError:
        raise EvaluationError(f"unknown time zone {zone}") from None
    except OverflowError:
        return utc


_FIELDS: Final[dict[str, tuple[str, Callable[[datetime.datetime], int]]]] = {
    "getFullYear": ("year", lambda moment: moment.year),
    "getMonth": ("month", lambda moment: moment.month - 1),
    "getDayOfYear": ("day_of_year", lambda moment: moment.timetuple().tm_yday - 1),
    "getDayOfMonth": ("day_of_month", lambda moment: moment.day - 1),
    "getDate": ("day_of_month_1_based", lambda moment: moment.day),
    "getDayOfWeek": ("day_of_week", lambda moment: moment.isoweekday() % 7),
    "getHours": ("hours", lambda moment: moment.hour),
    "getMinutes": ("minutes", lambda moment: moment.minute),
    "getSeconds": ("seconds", lambda moment: moment.second),
}


def _duration_accessor(divisor: int) -> Callable[[Duration], int]:
    def to_whole_units(duration: Duration) -> int:
        units = abs(duration.nanoseconds) // divisor
        return -units if duration.nanoseconds < 0 else units

    return to_whole_units


def _timestamp_milliseconds(timestamp: Timestamp, zone: str = "UTC") -> int:
    _to_time_zone(timestamp, zone)
    return timestamp.nanoseconds % SECOND // 1_000_000


def _register_time_functions(registry: functions.Registry) -> None:
    add_member = registry.add_member_function

    def timestamp_accessor(getter: Callable[[datetime.datetime], int]) -> functions.Implementation:
        return lambda timestamp, zone="UTC": getter(_to_time_zone(timestamp, zone))

    for name, (id_, getter) in _FIELDS.items():
        add_member(name, f"timestamp_to_{id_}", (TIMESTAMP,), INT, timestamp_accessor(getter))
        add_member(name, f"timestamp_to_{id_}_with_tz", (TIMESTAMP, STRING), INT, timestamp_accessor(getter))
    add_member("getMilliseconds", "timestamp_to_milliseconds", (TIMESTAMP,), INT, _timestamp_milliseconds)
    add_member(
        "getMilliseconds",
        "timestamp_to_milliseconds_with_tz",
        (TIMESTAMP, STRING),
        INT,
        _timestamp_milliseconds,
    )
    for name, id_, divisor in (
        ("getHours", "hours", values.HOUR),
        ("getMinutes", "minutes", values.MINUTE),
        ("getSeconds", "seconds", SECOND),
        ("getMilliseconds", "milliseconds", 1_000_000),
    ):
        add_member(name, f"duration_to_{id_}", (DURATION,), INT, _duration_accessor(divisor))
