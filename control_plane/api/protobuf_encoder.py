"""Encodes plain objects as protobuf, with cached closures for each message type.

Each key has a function that returns the field's tag, length and value. Leaf encoders are small caching dicts,
because values repeat and a hit needs no Python call. Fields without a number are omitted. Objects come from
storage, so they are not validated.

Source: protobuf.dev/programming-guides/encoding; k8s.io/apimachinery and k8s.io/api, generated.pb.go.
"""

from __future__ import annotations

import base64
import struct
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Any, Final

import msgspec

from control_plane.api import go_json, meta, protobuf_table, schema

Encode = Callable[[Any], bytes]

_MASK: Final = (1 << 64) - 1
_MAX_CACHED: Final = 64
_MAX_CACHED_LENGTH: Final = 64
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_to_json: Final = msgspec.json.Encoder().encode


def varint(value: int) -> bytes:
    """A number of up to 64 bits; negative ones are their two's complement."""
    value &= _MASK
    result = bytearray()
    while value > 0x7F:
        result.append(value & 0x7F | 0x80)
        value >>= 7
    result.append(value)
    return bytes(result)


_SHORT: Final = tuple(varint(length) for length in range(2048))
_two_bytes: Final = struct.Struct("BB").pack


def sized(data: bytes) -> bytes:
    """Length-delimited data, without its tag."""
    size = len(data)
    return (_SHORT[size] if size < 2048 else length(size)) + data


def length(size: int) -> bytes:
    if size < 2048:
        return _SHORT[size]
    return _two_bytes(size & 0x7F | 0x80, size >> 7) if size < 16384 else varint(size)


def tag(number: int, wire: int = 2) -> bytes:
    return varint(number << 3 | wire)


class _Leaf(dict[Any, bytes]):
    """The recently encoded values of one field."""

    __slots__ = ("_make",)

    def __init__(self, make: Encode) -> None:
        super().__init__()
        self._make = make

    def __missing__(self, value: Any) -> bytes:
        made = self._make(value)
        if len(made) <= _MAX_CACHED_LENGTH:
            if len(self) >= _MAX_CACHED:
                self.clear()
            self[value] = made
        return made


class NoNumber(Exception):
    """An object has fields without a protobuf field number."""


@cache
def message(definition: str, strict: bool = False) -> Encode:
    """Returns the encoder for a bare message. With `strict`, unnumbered fields raise NoNumber."""
    layout = protobuf_table.layout(definition)
    encode = _of_layout(layout, strict)
    return _checked(encode, _names(layout)) if strict else encode


def _of_layout(layout: protobuf_table.Layout, strict: bool) -> Encode:
    own = {row.name: field(row.number, row.type, strict) for row in layout.rows}
    if not layout.inlined:
        return of_fields(own)
    inlined = [
        (tag(number), _names(inner), _of_layout(inner, strict)) for number, inner in layout.inlined.items()
    ]
    return with_inlined(own, inlined)


def _checked(encode: Encode, names: frozenset[str]) -> Encode:
    def check(obj: Any) -> bytes:
        if not names.issuperset(obj):
            raise NoNumber(", ".join(obj.keys() - names))
        return encode(obj)

    return check


def _names(layout: protobuf_table.Layout) -> frozenset[str]:
    below = (_names(inner) for inner in layout.inlined.values())
    return frozenset(row.name for row in layout.rows).union(*below)


def of_fields(fields: dict[str, Encode]) -> Encode:
    find = fields.get

    def encode(obj: Any) -> bytes:
        return b"".join(
            [
                put(value)
                for name, value in obj.items()
                if value is not None and (put := find(name)) is not None
            ]
        )

    return encode


def with_inlined(fields: dict[str, Encode], inlined: list[tuple[bytes, frozenset[str], Encode]]) -> Encode:
    """Returns an encoder for an object whose JSON includes the fields of `inlined` structs."""
    encode_own = of_fields(fields)

    def encode(obj: Any) -> bytes:
        data = encode_own(obj)
        for lead, names, encode_inner in inlined:
            if not names.isdisjoint(obj):
                data += lead + sized(encode_inner(obj))
        return data

    return encode


def field(number: int, type_: schema.Type, strict: bool) -> Encode:
    """Returns the encoder for one field, including its tag."""
    if type_.form == "list":
        assert type_.element is not None
        return _list(field(number, type_.element, strict))
    if type_.form == "map":
        assert type_.element is not None
        return _map(tag(number), type_.element, strict)
    if type_.form == "object":
        return _object(tag(number), type_.definition, strict)
    return _leaf(number, type_)


def _leaf(number: int, type_: schema.Type) -> Encode:
    form = type_.form
    if form == "bool":
        lead = tag(number, 0)
        return {True: lead + b"\1", False: lead + b"\0"}.__getitem__
    if form in ("int32", "int64"):
        lead = tag(number, 0)
        return _Leaf(lambda value: lead + varint(value)).__getitem__
    if form == "double":
        lead = tag(number, 1)
        return lambda value: lead + struct.pack("<d", value)
    lead = tag(number)
    if form == "string":
        return _Leaf(string_field(lead)).__getitem__
    make = _ENCODERS[form]
    if form in ("any", "bytes"):
        return lambda value: lead + sized(make(value))
    return _Leaf(lambda value: lead + sized(make(value))).__getitem__


def string_field(lead: bytes) -> Encode:
    def put(value: Any) -> bytes:
        data: bytes = value.encode("utf-8", "replace")
        size = len(data)
        return lead + (_SHORT[size] if size < 2048 else length(size)) + data

    return put


def _list(put: Encode) -> Encode:
    return lambda items: b"".join([put(item) for item in items])


def _object(lead: bytes, definition: str, strict: bool) -> Encode:
    if definition in schema.SCHEMA_OR:
        return _schema_or(lead, definition, strict)
    # Built on first use, which allows recursive types and skips unused fields.
    encode: Encode | None = None

    def put(value: Any) -> bytes:
        nonlocal encode
        if encode is None:
            encode = message(definition, strict) if protobuf_table.known(definition) else _unknown(strict)
        data = encode(value)
        size = len(data)
        return lead + (_SHORT[size] if size < 2048 else length(size)) + data

    return put


def _unknown(strict: bool) -> Encode:
    """Returns the encoder for a numbered field whose type is missing from the table."""

    def encode(obj: Any) -> bytes:
        if strict and obj:
            raise NoNumber(", ".join(obj))
        return b""

    return encode


def _map(lead: bytes, element: schema.Type, strict: bool) -> Encode:
    keys = _Leaf(lambda key: b"\x0a" + sized(key.encode())).__getitem__
    # Go names slices in maps, and protobuf wraps them in a message of their own.
    wrapped = element.form == "list"
    put_value = _wrapped(field(1, element, strict)) if wrapped else field(2, element, strict)

    def put(items: Any) -> bytes:
        return b"".join([lead + sized(keys(key) + put_value(value)) for key, value in items.items()])

    return put


def _wrapped(inner: Encode) -> Encode:
    return lambda value: b"\x12" + sized(inner(value))


def _schema_or(lead: bytes, definition: str, strict: bool) -> Encode:
    """A schema, or a boolean, a list of schemas or a list of strings in the same place."""

    def put(value: Any) -> bytes:
        encode = message(schema.JSON_SCHEMA_PROPS, strict)
        if isinstance(value, dict):
            number = 2 if definition.endswith("OrBool") else 1
            # Where there is a schema, upstream's decoder sets `allows` as well.
            data = (b"\x08\x01" if number == 2 else b"") + tag(number) + sized(encode(value))
        elif isinstance(value, list):
            data = b"".join(
                b"\x12" + sized(item.encode() if isinstance(item, str) else encode(item)) for item in value
            )
        else:
            data = b"\x08\x01" if value else b"\x08\x00"
        return lead + sized(data)

    return put


def _string(value: str) -> bytes:
    # Lone surrogates cannot come from UTF-8 bodies; patches may write them as escapes.
    return value.encode("utf-8", "replace")


def _quantity(value: Any) -> bytes:
    return b"\x0a" + sized(str(value).encode())


def _int_or_string(value: int | str) -> bytes:
    if isinstance(value, str):
        return b"\x08\x01\x10\x00\x1a" + sized(_string(value))
    return b"\x08\x00\x10" + varint(value) + b"\x1a\x00"


def _time(value: str | None) -> bytes:
    """A null (in a list or a map) is Go's zero time."""
    if value is None:
        return b""
    moment = meta.parse_time(value)
    seconds, microseconds = divmod((moment - _EPOCH) // _MICROSECOND, 1_000_000)
    return b"\x08" + varint(seconds) + b"\x10" + varint(microseconds * 1000)


def _raw(value: Any) -> bytes:
    return b"\x0a" + sized(go_json.escaped(_to_json(value)))


_ENCODERS: Final[dict[str, Encode]] = {
    "quantity": _quantity,
    "int_or_string": _int_or_string,
    "time": _time,
    "micro_time": _time,
    "bytes": base64.b64decode,
    "any": _raw,
}
