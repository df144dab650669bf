"""Encodes plain objects as protobuf, with cached closures for each message type.

Each key has a function that returns the field's tag, length and value. Leaf encoders are small caching dicts,
because values repeat and a hit needs no Python call. Fields without a number are omitted. Objects come from
storage, so they are not validated. `protobuf_native.c` must give the same bytes.

Source: protobuf.dev/programming-guides/encoding; k8s.io/apimachinery and k8s.io/api, generated.pb.go.
"""

import base64
import struct
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Any, Final

import msgspec

from control_plane.api import go_json, meta, protobuf_table, schema

type Encode = Callable[[Any], bytes]

_MASK: Final = (1 << 64) - 1
_MAX_CACHED: Final = 64
_MAX_CACHED_LENGTH: Final = 64
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_to_json: Final = msgspec.json.Encoder().encode


def encode_varint(value: int) -> bytes:
    """A number of up to 64 bits; negative ones are their two's complement."""
    value &= _MASK
    result = bytearray()
    while value > 0x7F:
        result.append(value & 0x7F | 0x80)
        value >>= 7
    result.append(value)
    return bytes(result)


_SHORT_VARINTS: Final = tuple(encode_varint(length) for length in range(2048))
_two_bytes: Final = struct.Struct("BB").pack


def encode_length_delimited(data: bytes) -> bytes:
    """Length-delimited data, without its tag."""
    size = len(data)
    return (_SHORT_VARINTS[size] if size < 2048 else encode_length(size)) + data


def encode_length(size: int) -> bytes:
    if size < 2048:
        return _SHORT_VARINTS[size]
    return _two_bytes(size & 0x7F | 0x80, size >> 7) if size < 16384 else encode_varint(size)


def encode_tag(number: int, wire: int = 2) -> bytes:
    return encode_varint(number << 3 | wire)


class _LeafCache(dict[Any, bytes]):
    """The recently encoded values of one field."""

    __slots__ = ("_encoder",)

    def __init__(self, encoder: Encode) -> None:
        super().__init__()
        self._encoder = encoder

    def __missing__(self, value: Any) -> bytes:
        encoded_value = self._encoder(value)
        if len(encoded_value) <= _MAX_CACHED_LENGTH:
            if len(self) >= _MAX_CACHED:
                self.clear()
            self[value] = encoded_value
        return encoded_value


class MissingFieldNumber(Exception):
    """An object has fields without a protobuf field number."""


@cache
def message_encoder(definition: str, strict: bool = False) -> Encode:
    """Returns the encoder for a bare message. With `strict`, unnumbered fields raise NoNumber."""
    layout = protobuf_table.layout(definition)
    encode = layout_encoder(layout, strict)
    return _with_field_number_check(encode, _field_names(layout)) if strict else encode


def layout_encoder(layout: protobuf_table.Layout, strict: bool) -> Encode:
    field_encoders = {row.name: field_encoder(row.number, row.type, strict) for row in layout.rows}
    if not layout.inlined:
        return fields_encoder(field_encoders)
    inlined_encoders = [
        (encode_tag(field_number), _field_names(inner_layout), layout_encoder(inner_layout, strict))
        for field_number, inner_layout in layout.inlined.items()
    ]
    return inlined_fields_encoder(field_encoders, inlined_encoders)


def _with_field_number_check(encode: Encode, names: frozenset[str]) -> Encode:
    def encode_checked(obj: Any) -> bytes:
        if not names.issuperset(obj):
            raise MissingFieldNumber(", ".join(obj.keys() - names))
        return encode(obj)

    return encode_checked


_field_names: Final = protobuf_table.field_names


def fields_encoder(fields: dict[str, Encode]) -> Encode:
    get_encoder = fields.get

    def encode(obj: Any) -> bytes:
        return b"".join(
            [
                encoder(value)
                for name, value in obj.items()
                if value is not None and (encoder := get_encoder(name)) is not None
            ]
        )

    return encode


def inlined_fields_encoder(
    fields: dict[str, Encode], inlined: list[tuple[bytes, frozenset[str], Encode]]
) -> Encode:
    """Returns an encoder for an object whose JSON includes the fields of `inlined` structs."""
    encode_own = fields_encoder(fields)

    def encode(obj: Any) -> bytes:
        data = encode_own(obj)
        for prefix, names, encode_inner in inlined:
            if not names.isdisjoint(obj):
                data += prefix + encode_length_delimited(encode_inner(obj))
        return data

    return encode


def field_encoder(number: int, type_: schema.Type, strict: bool) -> Encode:
    """Returns the encoder for one field, including its tag."""
    if type_.form == "list":
        assert type_.element is not None
        return _list_encoder(field_encoder(number, type_.element, strict))
    if type_.form == "map":
        assert type_.element is not None
        return _map_encoder(encode_tag(number), type_.element, strict)
    if type_.form == "object":
        return _object_encoder(encode_tag(number), type_.definition, strict)
    return _leaf_encoder(number, type_)


def _leaf_encoder(field_number: int, type_: schema.Type) -> Encode:
    type_form = type_.form
    if type_form == "bool":
        prefix = encode_tag(field_number, 0)
        return {True: prefix + b"\1", False: prefix + b"\0"}.__getitem__
    if type_form in ("int32", "int64"):
        prefix = encode_tag(field_number, 0)
        return _LeafCache(lambda value: prefix + encode_varint(value)).__getitem__
    if type_form == "double":
        prefix = encode_tag(field_number, 1)
        return lambda value: prefix + struct.pack("<d", value)
    prefix = encode_tag(field_number)
    if type_form == "string":
        return _LeafCache(string_field_encoder(prefix)).__getitem__
    encoder = _ENCODERS[type_form]
    if type_form in ("any", "bytes"):
        return lambda value: prefix + encode_length_delimited(encoder(value))
    return _LeafCache(lambda value: prefix + encode_length_delimited(encoder(value))).__getitem__


def string_field_encoder(prefix: bytes) -> Encode:
    def encode_string_field(value: Any) -> bytes:
        data: bytes = value.encode("utf-8", "replace")
        size = len(data)
        return prefix + (_SHORT_VARINTS[size] if size < 2048 else encode_length(size)) + data

    return encode_string_field


def _list_encoder(encoder: Encode) -> Encode:
    return lambda items: b"".join(map(encoder, items))


def _object_encoder(prefix: bytes, definition_name: str, strict: bool) -> Encode:
    if definition_name in schema.SCHEMA_UNIONS:
        return _schema_union_encoder(prefix, definition_name, strict)
    # Built on first use, which allows recursive types and skips unused fields.
    encode: Encode | None = None

    def encode_object(value: Any) -> bytes:
        nonlocal encode
        if encode is None:
            encode = (
                message_encoder(definition_name, strict)
                if protobuf_table.has_layout(definition_name)
                else _unknown_type_encoder(strict)
            )
        data = encode(value)
        size = len(data)
        return prefix + (_SHORT_VARINTS[size] if size < 2048 else encode_length(size)) + data

    return encode_object


def _unknown_type_encoder(strict: bool) -> Encode:
    """Returns the encoder for a numbered field whose type is missing from the table."""

    def encode(obj: Any) -> bytes:
        if strict and obj:
            raise MissingFieldNumber(", ".join(obj))
        return b""

    return encode


def _map_encoder(prefix: bytes, element: schema.Type, strict: bool) -> Encode:
    keys = _LeafCache(lambda key: b"\x0a" + encode_length_delimited(key.encode())).__getitem__
    # Go names slices in maps, and protobuf wraps them in a message of their own.
    is_wrapped = element.form == "list"
    put_value = (
        _map_value_encoder(field_encoder(1, element, strict))
        if is_wrapped
        else field_encoder(2, element, strict)
    )

    def encode_map(items: Any) -> bytes:
        return b"".join(
            [prefix + encode_length_delimited(keys(key) + put_value(value)) for key, value in items.items()]
        )

    return encode_map


def _map_value_encoder(encode_inner: Encode) -> Encode:
    return lambda value: b"\x12" + encode_length_delimited(encode_inner(value))


def _schema_union_encoder(prefix: bytes, definition_name: str, strict: bool) -> Encode:
    """A schema, or a boolean, a list of schemas or a list of strings in the same place."""

    def encode_union(value: Any) -> bytes:
        encode = message_encoder(schema.JSON_SCHEMA_PROPS, strict)
        if isinstance(value, dict):
            field_number = 2 if definition_name.endswith("OrBool") else 1
            # Where there is a schema, upstream's decoder sets `allows` as well.
            data = (
                (b"\x08\x01" if field_number == 2 else b"")
                + encode_tag(field_number)
                + encode_length_delimited(encode(value))
            )
        elif isinstance(value, list):
            data = b"".join(
                b"\x12" + encode_length_delimited(item.encode() if isinstance(item, str) else encode(item))
                for item in value
            )
        else:
            data = b"\x08\x01" if value else b"\x08\x00"
        return prefix + encode_length_delimited(data)

    return encode_union


def _encode_string(value: str) -> bytes:
    # Lone surrogates cannot come from UTF-8 bodies; patches may write them as escapes.
    return value.encode("utf-8", "replace")


def _encode_quantity(value: Any) -> bytes:
    return b"\x0a" + encode_length_delimited(str(value).encode())


def _encode_int_or_string(value: int | str) -> bytes:
    if isinstance(value, str):
        return b"\x08\x01\x10\x00\x1a" + encode_length_delimited(_encode_string(value))
    return b"\x08\x00\x10" + encode_varint(value) + b"\x1a\x00"


def _encode_time(value: str | None) -> bytes:
    """A null (in a list or a map) is Go's zero time."""
    if value is None:
        return b""
    timestamp = meta.parse_time(value)
    seconds, microseconds = divmod((timestamp - _EPOCH) // _MICROSECOND, 1_000_000)
    return b"\x08" + encode_varint(seconds) + b"\x10" + encode_varint(microseconds * 1000)


def _encode_raw_extension(value: Any) -> bytes:
    return b"\x0a" + encode_length_delimited(go_json.escape_html(_to_json(value)))


_ENCODERS: Final[dict[str, Encode]] = {
    "quantity": _encode_quantity,
    "int_or_string": _encode_int_or_string,
    "time": _encode_time,
    "micro_time": _encode_time,
    "bytes": base64.b64decode,
    "any": _encode_raw_extension,
}
