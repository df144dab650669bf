"""Converts compact JSON to YAML or pretty JSON: one object, or a list one group of items at a time.

Indentation grows with depth, so a small but deep object can become very large. Such an object is written as
compact JSON instead, which is valid in both formats.
"""

from typing import Final

import msgspec

from control_plane.api import limits, nesting
from control_plane.api.meta import Object
from control_plane.apiserver.endpoints import yaml_writer

#: Bytes of JSON that cannot need more indentation than the limit, however they are nested.
_ALWAYS_INDENTABLE_BYTES: Final = int(limits.INDENTATION_BYTES**0.5)


def _is_within_indentation_limit(data: bytes, line_breaks: bytes = b"") -> bool:
    """Whether the indentation stays within the limit. `line_breaks`: where else a line may be broken."""
    if len(data) <= _ALWAYS_INDENTABLE_BYTES:
        return True
    depth, containers = nesting.measure_shape(data)
    lines = data.count(b",") + 2 * containers
    if line_breaks:  # YAML folds long strings, after every word once the indentation is wider than a line
        lines += data.count(b"\\n") + data.count(line_breaks) // (1 if depth > 30 else 4)
    return 2 * depth * lines <= limits.INDENTATION_BYTES


def to_yaml(data: bytes) -> bytes:
    return (
        yaml_writer.dump(msgspec.json.decode(data))
        if _is_within_indentation_limit(data, b" ")
        else _to_flow_yaml(data) + b"\n"
    )


def _to_flow_yaml(data: bytes) -> bytes:
    """Makes JSON valid one-line YAML by escaping the characters that YAML forbids or reads as newlines."""
    return data if data.isascii() and b"\x7f" not in data else data.decode().translate(_ESCAPES).encode()


_ESCAPES: Final = {code: f"\\u{code:04x}" for code in (*range(0x7F, 0xA0), 0x2028, 0x2029, 0xFFFE, 0xFFFF)}


def to_pretty_json(data: bytes) -> bytes:
    return (msgspec.json.format(data, indent=2) if _is_within_indentation_limit(data) else data) + b"\n"


def yaml_list_delimiters(head: Object, field: str) -> tuple[bytes, bytes]:
    """The YAML of a list before and after its items, which are in `field`."""
    leading_fields = {key: value for key, value in head.items() if key < field}
    trailing_fields = {key: value for key, value in head.items() if key > field}
    return yaml_writer.dump(leading_fields) + field.encode() + b":\n", yaml_writer.dump(
        trailing_fields
    ) if trailing_fields else b""


def to_yaml_list_items(items: bytes) -> bytes:
    """Converts comma-separated JSON values to YAML list items."""
    array = b"[%b]" % items
    if _is_within_indentation_limit(array, b" "):
        return yaml_writer.dump(msgspec.json.decode(array))
    return b"".join(b"- %b\n" % _to_flow_yaml(bytes(item)) for item in _split_json_array(array))


_split_json_array: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode


def pretty_json_list_delimiters(head: Object, field: str) -> tuple[bytes, bytes]:
    """Like `yaml_list_delimiters`."""
    opening_bytes = to_pretty_json(msgspec.json.encode(head)).removesuffix(b"\n}\n")
    return b'%b,\n  "%b": [\n' % (opening_bytes, field.encode()), b"\n  ]\n}\n"


def to_pretty_json_items(items: bytes) -> bytes:
    """Like `to_yaml_list_items`."""
    array = b"[[%b]]" % items
    if not _is_within_indentation_limit(array):
        return items
    return msgspec.json.format(array, indent=2).removeprefix(b"[\n  [\n").removesuffix(b"\n  ]\n]")
