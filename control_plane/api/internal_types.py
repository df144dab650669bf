"""Values as upstream's messages print them: its internal types, with all fields in their order, as JSON.

Types are named as in Go, `core.PodSpec`, after `*` for a pointer, `[]` for a list and `{}` for a map. The
table is read with the first message that needs it.

Source: `data/internal.json.gz`, made by `control_plane.api.generate_internal`; encoding/json (how Go writes
values); k8s.io/apimachinery pkg/util/diff.
"""

import difflib
import gzip
import json
from functools import cache
from pathlib import Path
from typing import Any, Final

import msgspec

from control_plane.api import errors
from control_plane.api.meta import Object

DATA: Final = Path(__file__).parent / "data" / "internal.json.gz"
#: The zero values of non-pointer types.
_ZEROES: Final = {"string": "", "int": 0, "bool": False, "float": 0, "quantity": "0"}
#: Longer values are not diffed, because the quadratic cost would stall other requests.
_MAX_LINES: Final = 2000
_MIN_LINES: Final = 3  # of a struct


@cache
def _load_type_table() -> dict[str, list[tuple[str, str, str, bool]]]:
    """Returns each type's fields as (printed name, JSON name, shape, omitempty)."""
    rows = dict[str, list[tuple[str, str, str, bool]]]
    return msgspec.json.decode(gzip.decompress(DATA.read_bytes()), type=rows)


def to_internal_type(kind: str, value: Any) -> Any:
    """Converts a wire value to its internal form, ready for JSON encoding."""
    if kind in _load_type_table():
        return _struct_to_internal(kind, value or {})
    if value is None:
        return _ZEROES.get(kind)
    if kind.startswith("*"):
        return to_internal_type(kind[1:], value)
    if kind.startswith("[]"):
        return [to_internal_type(kind[2:], item) for item in value]
    if kind.startswith("{}"):
        return {key: to_internal_type(kind[2:], value[key]) for key in sorted(value)}
    return value


def _struct_to_internal(type_name: str, value: Object) -> Object:
    fields: Object = {}
    for name, wire_name, type_shape, omit_empty in _load_type_table()[type_name]:
        converted_value = to_internal_type(type_shape, value.get(wire_name) if wire_name else value)
        if not name:
            fields.update(converted_value)
        elif not omit_empty or (
            converted_value is not None if type_shape.startswith("*") else converted_value
        ):
            fields[name] = converted_value
    return fields


def field_invalid(path: str, kind: str, value: Any, detail: str) -> errors.FieldError:
    return errors.field_invalid(path, to_internal_type(kind, value), detail)


def unified_diff(kind: str, old: Any, new: Any) -> str:
    """Returns a unified diff of two values, or an empty string if they are too long."""
    if any(json.dumps(value).count("{") * _MIN_LINES > _MAX_LINES for value in (old, new)):
        return ""
    old_lines, new_lines = (_json_lines(to_internal_type(kind, value)) for value in (old, new))
    if max(len(old_lines), len(new_lines)) > _MAX_LINES:
        return ""
    return "".join(list(difflib.unified_diff(old_lines, new_lines))[2:])


def _json_lines(value: Any) -> list[str]:
    text = msgspec.json.format(errors.encode_go_json(value), indent=1)
    return [f"{line}\n" for line in text.split("\n")]
