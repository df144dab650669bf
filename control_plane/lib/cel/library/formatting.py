"""`"...".format([...])`: printf's verbs s, d, f, e, b, x, X and o.

Source: cel-go ext/formatting.go.
"""

import math
from collections.abc import Callable
from typing import Any, Final

from control_plane.lib.cel import functions, limits
from control_plane.lib.cel.errors import CostLimitExceeded, EvaluationError
from control_plane.lib.cel.functions import LISTS, MAPS
from control_plane.lib.cel.library.standard import go_quote, to_cel_string
from control_plane.lib.cel.types import Type
from control_plane.lib.cel.values import Duration, Timestamp, Uint

_DEFAULT_PRECISION: Final = 6
_SPECIAL: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
_SUPERSCRIPT: Final = str.maketrans("0123456789", "⁰¹²³⁴⁵⁶⁷⁸⁹")


def format_text(template: str, args: list[Any]) -> str:
    output: list[str] = []
    position, arg_index, length = 0, 0, len(template)
    while True:
        percent = template.find("%", position)
        if percent < 0:
            output.append(template[position:])
            return "".join(output)
        output.append(template[position:percent])
        if template[percent + 1 : percent + 2] == "%":
            output.append("%")
            position = percent + 2
            continue
        if arg_index >= len(args):
            raise EvaluationError(f"index {arg_index} out of range")
        if percent + 1 >= len(template):
            raise EvaluationError("unexpected end of string")
        format_verb, precision, position = _parse_clause(template, percent + 1)
        try:
            output.append(format_verb(args[arg_index], precision))
        except EvaluationError as error:
            raise EvaluationError(f"error during formatting: {error}") from None
        length += len(output[-1])
        if length > limits.MAX_TEXT:
            raise CostLimitExceeded
        arg_index += 1


type _Verb = Callable[[Any, int | None], str]


def _parse_clause(template: str, position: int) -> tuple[_Verb, int | None, int]:
    precision: int | None = None
    if template[position] == ".":
        end = position + 1
        while end < len(template) and template[end] in "0123456789":
            end += 1
        digits = template[position + 1 : end]
        problem = ""
        if end == len(template):
            problem = "could not find end of precision specifier"
        elif not digits:
            problem = 'error while converting precision to integer: strconv.Atoi: parsing "": invalid syntax'
        elif len(digits) > 4:
            problem = f"precision {digits} is too large"
        if problem:
            raise EvaluationError(
                f"could not parse formatting clause: error while parsing precision: {problem}"
            )
        precision = int(digits)
        position = end
    letter = template[position]
    format_verb = _VERBS.get(letter)
    if format_verb is None:
        raise EvaluationError(f'could not parse formatting clause: unrecognized formatting clause "{letter}"')
    return format_verb, precision, position + 1


def _type_name(value: Any) -> str:
    return functions.type_of(value).runtime_name


def _format_string(value: Any, precision: int | None = None) -> str:
    if type(value) in LISTS:
        return "[" + ", ".join(map(_format_literal, value)) + "]"
    if type(value) in MAPS:
        return _format_map(value)
    if isinstance(value, str | int | float | bytes | Timestamp | Duration | Type | type(None)):
        return to_cel_string(value)
    raise EvaluationError(
        "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, "
        f"durations, and timestamps, was given {_type_name(value)}"
    )


def _format_map(value: dict[Any, Any]) -> str:
    entries = []
    for key, item in value.items():
        if not isinstance(key, str | int):
            raise EvaluationError(f"no formatting function for map key of type {_type_name(key)}")
        entries.append((_format_literal(key), _format_literal(item)))
    return "{" + ", ".join(f"{key}:{item}" for key, item in sorted(entries)) + "}"


def _format_literal(value: Any) -> str:
    """Formats a value as a CEL literal."""
    value_type = type(value)
    if value_type is str:
        return go_quote(value)
    if value_type is bytes:
        return "b" + go_quote(to_cel_string(value))
    if value_type is float:
        if math.isnan(value):
            return '"NaN"'
        return f"{value:.6f}" if math.isfinite(value) else go_quote("+Inf" if value > 0 else "-Inf")
    if value_type is Timestamp:
        return f"timestamp({go_quote(str(value))})"
    if value_type is Duration:
        return f"duration({go_quote(str(value))})"
    if value_type in LISTS or value_type in MAPS or isinstance(value, bool | int | Type | type(None)):
        return _format_string(value)
    raise EvaluationError(f"no formatting function for {_type_name(value)}")


def _format_decimal(value: Any, precision: int | None) -> str:
    if type(value) is int or type(value) is Uint:
        return str(int(value))
    raise EvaluationError(f"decimal clause can only be used on integers, was given {_type_name(value)}")


def _to_double(value: Any, clause: str) -> float:
    if type(value) is str and value in _SPECIAL:
        return _SPECIAL[value]
    if type(value) is not float:
        raise EvaluationError(f"{clause} clause can only be used on doubles, was given {_type_name(value)}")
    return value


def _format_non_finite(value: float) -> str:
    return "NaN" if math.isnan(value) else ("∞" if value > 0 else "-∞")


def _format_fixed_point(value: Any, precision: int | None) -> str:
    number = _to_double(value, "fixed-point")
    if not math.isfinite(number):
        return _format_non_finite(number)
    return f"{number:,.{_DEFAULT_PRECISION if precision is None else precision}f}"


def _format_scientific(value: Any, precision: int | None) -> str:
    number = _to_double(value, "scientific")
    if not math.isfinite(number):
        return _format_non_finite(number)
    mantissa, _, exponent = f"{number:.{_DEFAULT_PRECISION if precision is None else precision}e}".partition(
        "e"
    )
    sign = "⁻" if exponent[0] == "-" else ""
    return f"{mantissa}\u202f×\u202f10{sign}{exponent[1:].translate(_SUPERSCRIPT)}"


def _format_binary(value: Any, precision: int | None) -> str:
    if isinstance(value, int):
        return f"{int(value):b}"
    raise EvaluationError(
        f"only integers and bools can be formatted as binary, was given {_type_name(value)}"
    )


def _format_hexadecimal(value: Any, precision: int | None) -> str:
    if type(value) is int or type(value) is Uint:
        return f"{int(value):x}"
    if type(value) is str:
        return value.encode("utf-8", "surrogatepass").hex()
    if type(value) is bytes:
        return value.hex()
    raise EvaluationError(
        f"only integers, byte buffers, and strings can be formatted as hex, was given {_type_name(value)}"
    )


def _format_octal(value: Any, precision: int | None) -> str:
    if type(value) is int or type(value) is Uint:
        return f"{int(value):o}"
    raise EvaluationError(f"octal clause can only be used on integers, was given {_type_name(value)}")


_VERBS: Final[dict[str, _Verb]] = {
    "s": _format_string,
    "d": _format_decimal,
    "f": _format_fixed_point,
    "e": _format_scientific,
    "b": _format_binary,
    "x": _format_hexadecimal,
    "X": lambda value, precision: _format_hexadecimal(value, precision).upper(),
    "o": _format_octal,
}


_ACCEPTED: Final[dict[str, tuple[str, ...]]] = {
    "d": ("int", "uint"),
    "o": ("int", "uint"),
    "b": ("int", "uint", "bool"),
    "x": ("int", "uint", "string", "bytes"),
    "X": ("int", "uint", "string", "bytes"),
    "f": ("double", "string"),
    "e": ("double", "string"),
}
_SAMPLES: Final[dict[str, Any]] = {
    "null": None, "bool": True, "int": 0, "uint": Uint(0), "double": 0.0, "string": "", "bytes": b"",
    "list": [], "map": {}, "timestamp": Timestamp(0), "duration": Duration(0), "type": Type("type"),
}  # fmt: skip


def check_format_string(template: str, args: list[Type]) -> tuple[str, int | None] | None:
    """Checks a format string against argument types. Returns an error and its argument index, if any."""
    position, arg_index = 0, 0
    while (percent := template.find("%", position)) >= 0:
        if template[percent + 1 : percent + 2] == "%":
            position = percent + 2
            continue
        if arg_index >= len(args):
            return f"index {arg_index} out of range", None
        if percent + 1 >= len(template):
            return "unexpected end of string", None
        try:
            format_verb, precision, position = _parse_clause(template, percent + 1)
        except EvaluationError as error:
            return str(error), None
        accepted_types = _ACCEPTED.get(template[position - 1])
        arg_kind = args[arg_index].kind
        if accepted_types is not None and arg_kind in _SAMPLES and arg_kind not in accepted_types:
            try:
                format_verb(_SAMPLES[arg_kind], precision)
            except EvaluationError as error:
                return f"error during formatting: {error}", arg_index
        arg_index += 1
    return None
