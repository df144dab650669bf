"""Resolves YAML scalars to strings, numbers, booleans and null, as upstream does.

Source: go.yaml.in/yaml/v2 resolve.go, sigs.k8s.io/yaml (convertToJSONableObject, for keys).
"""

import base64
import binascii
import json
import math
import re
import struct
from typing import Any, Final

_TAG: Final = "tag:yaml.org,2002:"
MERGE: Final = _TAG + "merge"
_BINARY: Final = _TAG + "binary"
_NAMES: Final = {str: "str", bool: "bool", int: "int", float: "float", type(None): "null"}
#: The tags that require a type. A scalar with another tag is a string.
_TYPES: Final = {_TAG + name: name for name in ("str", "bool", "int", "float", "null", "timestamp")}

_WORDS: Final[dict[str, Any]] = {
    **dict.fromkeys(("y", "Y", "yes", "Yes", "YES", "true", "True", "TRUE", "on", "On", "ON"), True),
    **dict.fromkeys(("n", "N", "no", "No", "NO", "false", "False", "FALSE", "off", "Off", "OFF"), False),
    **dict.fromkeys(("", "~", "null", "Null", "NULL"), None),
    **dict.fromkeys((".nan", ".NaN", ".NAN"), math.nan),
    **dict.fromkeys((".inf", ".Inf", ".INF", "+.inf", "+.Inf", "+.INF"), math.inf),
    **dict.fromkeys(("-.inf", "-.Inf", "-.INF"), -math.inf),
}
#: Only scalars that start with these characters can be non-strings.
_HINTS: Final = frozenset("+-.0123456789yYnNtTfFoO~")
_INTEGER: Final = re.compile(
    r"([+-]?)(?:0[xX]([0-9a-fA-F]+)|0[bB]([01]+)|0[oO]([0-7]+)|(0[0-7]*)|([1-9][0-9]*))"
)
_BASES: Final = (16, 2, 8, 8, 10)
_FLOAT: Final = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_DATE: Final = re.compile(r"\d{4}-\d{1,2}-\d{1,2}([Tt ]\d{1,2}:\d{1,2}:\d{1,2}(\.\d+)?(Z|[+-]\d\d:\d\d)?)?")
#: Digits of an integer that Go can hold; longer ones are floats there.
_MAX_DIGITS: Final = 70
#: From here on Go writes a number without a fraction with an exponent.
_EXPONENT_FROM: Final = 1e21
#: The same for keys, as a power of ten.
_LARGE: Final = 6


def resolve(tag: str | None, text: str) -> Any:
    """The JSON value of a plain scalar, or of one with a tag. Raises: ValueError."""
    if tag is None:
        return _number(_plain(text)) if not text or text[0] in _HINTS else text
    if tag == _BINARY:
        return _binary(text)
    wanted = _TYPES.get(tag)
    if wanted is None or wanted == "str":
        return text
    if wanted == "timestamp" and _DATE.fullmatch(text):
        return text
    value = _plain(text)
    found = _NAMES[type(value)]
    if found != wanted and (found, wanted) != ("int", "float"):
        raise ValueError(f"yaml: cannot decode !!{found} `{text}` as a !!{wanted}")
    return _number(value)


def _plain(text: str) -> Any:
    if text in _WORDS:
        return _WORDS[text]
    if text[0] not in "+-.0123456789":
        return text
    bare = text if text[0] == "." else text.replace("_", "")
    if len(bare) <= _MAX_DIGITS and (integer := _integer(bare)) is not None:
        return integer
    if _FLOAT.fullmatch(bare) and math.isfinite(value := float(bare)):
        return value
    return text


def _integer(text: str) -> int | None:
    match = _INTEGER.fullmatch(text)
    if match is None:
        return None
    sign, *digits = match.groups()
    value = next(int(part, base) for part, base in zip(digits, _BASES, strict=True) if part)
    if sign == "-":
        value = -value
    if -(2**63) <= value < (2**64 if not sign else 2**63):
        return value
    return None


def _number(value: Any) -> Any:
    """A float that has no fraction is written without one, and read as an integer."""
    if type(value) is not float:
        return value
    if not math.isfinite(value):
        shown = "NaN" if math.isnan(value) else "+Inf" if value > 0 else "-Inf"
        raise ValueError(f"json: unsupported value: {shown}")
    return int(value) if value.is_integer() and abs(value) < _EXPONENT_FROM else value


def _binary(text: str) -> str:
    try:
        return base64.b64decode(text.replace("\n", "").replace("\r", ""), validate=True).decode(
            errors="replace"
        )
    except binascii.Error as error:
        raise ValueError("yaml: !!binary value contains invalid base64 data") from error


def key(value: Any) -> str:
    """A scalar as the key of a JSON object. Raises: ValueError."""
    if type(value) is str:
        return value
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int) and value < 2**63:
        return str(value)
    if isinstance(value, float):
        return _short(value)
    if isinstance(value, (dict, list)):
        raise ValueError(f"yaml: invalid map key: {json.dumps(value)}")
    raise ValueError(f"unsupported map key: {json.dumps(value)}")


def _short(value: float) -> str:
    """Formats a number like Go's %g with 32-bit precision."""
    try:
        single = struct.pack("f", value)
    except OverflowError:
        return ".inf" if value > 0 else "-.inf"
    for digits in range(9):
        text = f"{struct.unpack('f', single)[0]:.{digits}e}"
        if struct.pack("f", float(text)) == single:
            break
    exponent = int(text.partition("e")[2])
    return f"{float(text):.{max(digits - exponent, 0)}f}" if -4 <= exponent < _LARGE else text


def of_node(node: Any) -> Any:
    """The value of a composed scalar; of other nodes their text."""
    if not isinstance(node.value, str):
        return repr(node.value)
    return node.value if node.style else _plain(node.value)


def shown(value: Any) -> str:
    """Go's %#v."""
    return json.dumps(value, ensure_ascii=False)
