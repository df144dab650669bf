"""Resolves YAML scalars to strings, numbers, booleans and null, as upstream does.

Source: go.yaml.in/yaml/v2 resolve.go, sigs.k8s.io/yaml (convertToJSONableObject, for keys).
"""

import base64
import json
import math
import re
import struct
from typing import Any, Final

_TAG: Final = "tag:yaml.org,2002:"
MERGE: Final = _TAG + "merge"
_BINARY: Final = _TAG + "binary"
_TYPE_NAMES: Final = {str: "str", bool: "bool", int: "int", float: "float", type(None): "null"}
#: The tags that require a type. A scalar with another tag is a string.
_TYPE_NAMES_BY_TAG: Final = {
    _TAG + name: name for name in ("str", "bool", "int", "float", "null", "timestamp")
}

_KEYWORD_VALUES: Final[dict[str, Any]] = {
    **dict.fromkeys(("y", "Y", "yes", "Yes", "YES", "true", "True", "TRUE", "on", "On", "ON"), True),
    **dict.fromkeys(("n", "N", "no", "No", "NO", "false", "False", "FALSE", "off", "Off", "OFF"), False),
    **dict.fromkeys(("", "~", "null", "Null", "NULL"), None),
    **dict.fromkeys((".nan", ".NaN", ".NAN"), math.nan),
    **dict.fromkeys((".inf", ".Inf", ".INF", "+.inf", "+.Inf", "+.INF"), math.inf),
    **dict.fromkeys(("-.inf", "-.Inf", "-.INF"), -math.inf),
}
#: Only scalars that start with these characters can be non-strings.
_NON_STRING_FIRST_CHARS: Final = frozenset("+-.0123456789yYnNtTfFoO~")
_INTEGER: Final = re.compile(
    r"([+-]?)(?:0[xX]([0-9a-fA-F]+)|0[bB]([01]+)|0[oO]([0-7]+)|(0[0-7]*)|([1-9][0-9]*))"
)
_BASES: Final = (16, 2, 8, 8, 10)
_FLOAT: Final = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_DATE: Final = re.compile(r"\d{4}-\d{1,2}-\d{1,2}([Tt ]\d{1,2}:\d{1,2}:\d{1,2}(\.\d+)?(Z|[+-]\d\d:\d\d)?)?")
#: Digits of an integer that Go can hold; longer ones are floats there.
_MAX_DIGITS: Final = 70
#: From here on Go writes a number without a fraction with an exponent.
_EXPONENT_THRESHOLD: Final = 1e21
#: The same for keys, as a power of ten.
_KEY_EXPONENT_THRESHOLD: Final = 6


def resolve_scalar(tag: str | None, text: str) -> Any:
    """The JSON value of a plain scalar, or of one with a tag. Raises: ValueError."""
    if tag is None:
        return (
            _to_json_number(_resolve_plain_scalar(text))
            if not text or text[0] in _NON_STRING_FIRST_CHARS
            else text
        )
    if tag == _BINARY:
        return _decode_binary(text)
    expected_type = _TYPE_NAMES_BY_TAG.get(tag)
    if expected_type is None or expected_type == "str":
        return text
    if expected_type == "timestamp" and _DATE.fullmatch(text):
        return text
    value = _resolve_plain_scalar(text)
    actual_type = _TYPE_NAMES[type(value)]
    if actual_type != expected_type and (actual_type, expected_type) != ("int", "float"):
        raise ValueError(f"yaml: cannot decode !!{actual_type} `{text}` as a !!{expected_type}")
    return _to_json_number(value)


def _resolve_plain_scalar(text: str) -> Any:
    if text in _KEYWORD_VALUES:
        return _KEYWORD_VALUES[text]
    if text[0] not in "+-.0123456789":
        return text
    digits = text if text[0] == "." else text.replace("_", "")
    if len(digits) <= _MAX_DIGITS and (integer := _parse_integer(digits)) is not None:
        return integer
    if _FLOAT.fullmatch(digits) and math.isfinite(value := float(digits)):
        return value
    return text


def _parse_integer(text: str) -> int | None:
    match = _INTEGER.fullmatch(text)
    if match is None:
        return None
    sign, *digits = match.groups()
    value = next(
        int(digit_group, base) for digit_group, base in zip(digits, _BASES, strict=True) if digit_group
    )
    if sign == "-":
        value = -value
    if -(2**63) <= value < (2**64 if not sign else 2**63):
        return value
    return None


def _to_json_number(value: Any) -> Any:
    """A float that has no fraction is written without one, and read as an integer."""
    if type(value) is not float:
        return value
    if not math.isfinite(value):
        text = "NaN" if math.isnan(value) else "+Inf" if value > 0 else "-Inf"
        raise ValueError(f"json: unsupported value: {text}")
    return int(value) if value.is_integer() and abs(value) < _EXPONENT_THRESHOLD else value


def _decode_binary(text: str) -> str:
    try:
        return base64.b64decode(text.replace("\n", "").replace("\r", ""), validate=True).decode(
            errors="replace"
        )
    except ValueError as error:
        raise ValueError("yaml: !!binary value contains invalid base64 data") from error


def to_json_key(value: Any) -> str:
    """A scalar as the key of a JSON object. Raises: ValueError."""
    if type(value) is str:
        return value
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int) and value < 2**63:
        return str(value)
    if isinstance(value, float):
        return _format_float32(value)
    if isinstance(value, (dict, list)):
        raise ValueError(f"yaml: invalid map key: {json.dumps(value)}")
    raise ValueError(f"unsupported map key: {json.dumps(value)}")


def _format_float32(value: float) -> str:
    """Formats a number like Go's %g with 32-bit precision."""
    try:
        float32_bytes = struct.pack("f", value)
    except OverflowError:
        return ".inf" if value > 0 else "-.inf"
    for digits in range(9):
        text = f"{struct.unpack('f', float32_bytes)[0]:.{digits}e}"
        if struct.pack("f", float(text)) == float32_bytes:
            break
    exponent = int(text.partition("e")[2])
    return (
        f"{float(text):.{max(digits - exponent, 0)}f}" if -4 <= exponent < _KEY_EXPONENT_THRESHOLD else text
    )


def resolve_node(node: Any) -> Any:
    """The value of a composed scalar; of other nodes their text."""
    if not isinstance(node.value, str):
        return repr(node.value)
    return node.value if node.style else _resolve_plain_scalar(node.value)


def format_go_syntax(value: Any) -> str:
    """Go's %#v."""
    return json.dumps(value, ensure_ascii=False)
