"""Converts the JSON of many objects to protobuf, one field at a time.

The values that a field has in all objects form a column. Built-in functions loop over a column, so most
values need no Python call, and a list or map that repeats in it is decoded only once. Unlike templates, this
works for every kind and for objects that differ. The messages are those that `protobuf_transcoder` builds.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import cache, partial
from itertools import chain, islice, repeat
from operator import add
from typing import Any, Final, TypedDict

import msgspec

from control_plane.api import protobuf_encoder, protobuf_table, protobuf_transcoder, schema
from control_plane.api.protobuf_encoder import encode_length, encode_tag

#: Fewer objects, or fewer values in a column, are cheaper to convert one by one.
MIN_OBJECTS: Final = 16
_MIN_VALUES: Final = 8

#: Returns the encoding of each value.
EncodeColumn = Callable[[Sequence[Any]], Iterable[bytes]]

_decode: Final = msgspec.json.Decoder().decode
_join: Final = b"".join
_typed_dict: Final[Any] = TypedDict


@cache
def batch_transcoder(definition: str, only_field: str = "") -> Callable[[Sequence[bytes]], list[bytes]]:
    """Like `protobuf_transcoder.message_transcoder`, but the function converts many objects."""
    layout = protobuf_transcoder.top_level_layout(definition, only_field)
    types, encoders = _compile_outer_layout(layout, top=True)
    decode = protobuf_transcoder.top_level_decoder(types)

    def transcode(texts: Sequence[bytes]) -> list[bytes]:
        try:
            objects = list(map(decode, texts))
        except msgspec.ValidationError:  # For example, base64 with line breaks.
            return list(map(protobuf_transcoder.message_transcoder(definition, only_field), texts))
        return list(_encode_messages(encoders, objects))

    return transcode


# -- outer messages, whose lists, maps and messages stay JSON text


def _compile_outer_layout(
    layout: protobuf_table.Layout, *, top: bool
) -> tuple[dict[str, Any], dict[str, EncodeColumn]]:
    """The type that each field is decoded to, and its encoder."""
    types: dict[str, Any] = {}
    encoders: dict[str, EncodeColumn] = {}
    for row in layout.rows:
        types[row.name], encoders[row.name] = _compile_outer_field(row.number, row.type, top=top)
    for number, inner_layout in layout.inlined.items():
        inner_types, inner_encoders = _compile_outer_layout(inner_layout, top=False)
        types |= inner_types
        encoders |= {name: _as_field(number, encode) for name, encode in inner_encoders.items()}
    return types, encoders


def _compile_outer_field(number: int, type_: schema.Type, *, top: bool) -> tuple[Any, EncodeColumn]:
    element = type_.element
    if type_.form == "object" and top and protobuf_table.has_layout(type_.definition):
        decoded_type, encode = _compile_outer_message(type_.definition)
        return decoded_type | None, _as_field(number, encode)
    if type_.form == "list" and element and protobuf_transcoder.differs_per_object(element.definition):
        decoded_type, encode = _compile_outer_message(element.definition)
        list_type = list[decoded_type] | None  # type: ignore[valid-type]
        return list_type, partial(_encode_lists, _as_field(number, encode))
    if copied_field := protobuf_transcoder.compile_copied_field(encode_tag(number), type_):
        decoded_type, encode_value = copied_field
        return decoded_type, partial(map, encode_value)
    if type_.form in ("object", "list", "map") and not top:
        return msgspec.Raw, partial(_encode_json_texts, _column_encoder(number, type_))
    return Any, _column_encoder(number, type_)


@cache
def _compile_outer_message(definition: str) -> tuple[Any, EncodeColumn]:
    types, encoders = _compile_outer_layout(protobuf_table.layout(definition), top=False)
    return _typed_dict("Fields", types, total=False), partial(_encode_messages, encoders)


def _encode_json_texts(encode: EncodeColumn, column: Sequence[msgspec.Raw]) -> Iterable[bytes]:
    texts = [b"%b" % raw for raw in column]  # Faster than bytes(raw).
    distinct_texts = dict.fromkeys(texts)
    fields = _encode_nullable(encode, list(map(_decode, distinct_texts)))
    return map(dict(zip(distinct_texts, fields, strict=True)).__getitem__, texts)


# -- decoded values


def _column_encoder(number: int, type_: schema.Type) -> EncodeColumn:
    """Like `protobuf_encoder.field_encoder`, for a column."""
    element = type_.element
    if type_.form == "list" and element:
        return partial(_encode_lists, _column_encoder(number, element))
    encode_value = protobuf_encoder.field_encoder(number, type_, False)
    if type_.form == "string":
        encode = _as_field(number, partial(map, str.encode))
    elif type_.form == "map" and element and element.form == "string":
        encode = partial(_encode_string_maps, encode_tag(number))
    elif type_.form == "object" and _is_plain_message(type_.definition):
        encode = _as_field(number, lambda column: _encode_messages(_field_encoders(type_.definition), column))
    else:
        return partial(map, encode_value)

    def encode_column(column: Sequence[Any]) -> Iterable[bytes]:
        if len(column) < _MIN_VALUES:
            return map(encode_value, column)
        if type(first := column[0]) is str and first == column[-1] and column.count(first) == len(column):
            return repeat(encode_value(first), len(column))
        return encode(column)

    return encode_column


def _is_plain_message(definition: str) -> bool:
    """Schemas are excluded, because they can be nested too deeply for this module's recursion."""
    return (
        definition not in (schema.JSON_SCHEMA_PROPS, *schema.SCHEMA_UNIONS)
        and protobuf_table.has_layout(definition)
        and not protobuf_table.layout(definition).inlined
    )


@cache
def _field_encoders(definition: str) -> dict[str, EncodeColumn]:
    return {row.name: _column_encoder(row.number, row.type) for row in protobuf_table.layout(definition).rows}


def _encode_messages(encoders: dict[str, EncodeColumn], objects: Sequence[dict[str, Any]]) -> Iterable[bytes]:
    """Bare messages, with the fields in the order of each object's keys."""
    names = list(chain.from_iterable(objects))
    values = list(chain.from_iterable(map(dict.values, objects)))
    if not names:
        return repeat(b"", len(objects))
    width = len(objects[0])
    if set(map(len, objects)) == {width} and names == names[:width] * len(objects):
        # All objects have the same keys in the same order, so each column is a slice.
        fields = [_encode_nullable(encoders.get(names[n]), values[n::width]) for n in range(width)]
        return map(_join, zip(*fields, strict=True))
    columns: defaultdict[str, list[Any]] = defaultdict(list)
    for name, value in zip(names, values, strict=True):
        columns[name].append(value)
    by_name = {name: iter(_encode_nullable(encoders.get(name), column)) for name, column in columns.items()}
    return _join_groups(map(next, map(by_name.__getitem__, names)), objects)


def _encode_nullable(encode: EncodeColumn | None, column: Sequence[Any]) -> Iterable[bytes]:
    """Nulls are omitted, and so are fields without an encoder."""
    if encode is None:
        return repeat(b"", len(column))
    if all(column) or None not in column:  # The first test is faster.
        return encode(column)
    fields = iter(encode([value for value in column if value is not None]))
    return [b"" if value is None else next(fields) for value in column]


def _encode_lists(encode: EncodeColumn, lists: Sequence[list[Any]]) -> Iterable[bytes]:
    return _join_groups(encode(list(chain.from_iterable(lists))), lists)


def _encode_string_maps(tag: bytes, maps: Sequence[dict[str, str]]) -> Iterable[bytes]:
    keys = _delimit(b"\x0a", map(str.encode, chain.from_iterable(maps)))
    values = _delimit(b"\x12", map(str.encode, chain.from_iterable(map(dict.values, maps))))
    return _join_groups(_delimit(tag, map(add, keys, values)), maps)


def _join_groups(parts: Iterable[bytes], groups: Sequence[Any]) -> Iterable[bytes]:
    """For each group, joins as many of the parts as it has items."""
    return map(_join, map(islice, repeat(iter(parts)), map(len, groups)))


def _as_field(number: int, encode: EncodeColumn) -> EncodeColumn:
    tag = encode_tag(number)
    return lambda column: _delimit(tag, encode(column))


def _delimit(tag: bytes, payloads: Iterable[bytes]) -> Iterable[bytes]:
    """Puts the tag and the length before each payload."""
    prefixes = _short_prefixes(tag)
    for data in payloads:
        size = len(data)
        yield (prefixes[size] if size < 128 else tag + encode_length(size)) + data


@cache
def _short_prefixes(tag: bytes) -> list[bytes]:
    return [tag + encode_length(size) for size in range(128)]
