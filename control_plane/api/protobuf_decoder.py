"""Decodes protobuf messages into plain objects, with one cached reader per message type.

Readers use offsets into one buffer and copy only leaf values. Go encodes the zero values of non-pointer
fields. They are dropped if the field is `omitempty`, as in JSON.

Source: protobuf.dev/programming-guides/encoding; k8s.io/apimachinery and k8s.io/api, generated.pb.go.
"""

import base64
import struct
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Any, Final

import msgspec

from control_plane.api import errors, jsontext, meta, nesting, protobuf_table, schema

#: Decodes a value, given the data, start, end and depth.
type Read = Callable[[bytes, int, int, int], Any]
#: Stores a field in an object, given the arguments of `Read` or a number.
type _BytesSetter = Callable[[meta.Object, bytes, int, int, int], None]
type _NumberSetter = Callable[[meta.Object, int], None]

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_NUMBERS: Final = ("int32", "int64", "bool")
_INVALID_BYTES: Final = dict.fromkeys(range(0xDC80, 0xDD00), 0xFFFD)
_from_json: Final = msgspec.json.Decoder().decode


class Malformed(ValueError):
    """The data is not a valid message of this type."""


class _DecodeBudget:
    """The depth that messages may reach, and how many more of them may be created."""

    __slots__ = ("max_depth", "remaining_containers")

    def __init__(self, allowed: nesting.Shape) -> None:
        self.max_depth, self.remaining_containers = allowed


#: Stored objects have no limits.
_budget: Final = ContextVar("protobuf_budget", default=_DecodeBudget(nesting.UNLIMITED))  # noqa: B039


def read_body(definition: str, data: bytes) -> Any:
    """Reads a client's message within the limits of `nesting`. An empty message is two bytes on the wire and
    a hundred times that in memory, so messages are counted while they are read."""
    token = _budget.set(_DecodeBudget(nesting.get_limits()))
    try:
        return message_decoder(definition)(data, 0, len(data), 0)
    finally:
        _budget.reset(token)


def read_varint(data: bytes, position: int) -> tuple[int, int]:
    """A number and the position behind it. Raises IndexError at the end of the data."""
    result = shift = 0
    while True:
        byte = data[position]
        position += 1
        result |= (byte & 0x7F) << shift
        if byte < 0x80:
            return result, position
        shift += 7
        if shift > 63:
            raise Malformed("a number is too long")


def read_fields(data: bytes, position: int, end: int) -> list[tuple[int, int | bytes]]:
    """All fields in order: numbers for varints, bytes for everything else. For small messages."""
    return list(iter_fields(data, position, end))


def iter_fields(data: bytes, position: int, end: int) -> Iterator[tuple[int, int | bytes]]:
    """Like `read_fields`, but one at a time: a client can repeat a field a million times."""
    while position < end:
        key, position = read_varint(data, position)
        wire_type = key & 7
        if wire_type == 0:
            value, position = read_varint(data, position)
            yield key >> 3, value
            continue
        position, stop = _field_bounds(data, position, end, wire_type)
        yield key >> 3, data[position:stop]
        position = stop
    if position > end:
        raise Malformed("a field extends past the end of its message")


def _field_bounds(data: bytes, position: int, end: int, wire_type: int) -> tuple[int, int]:
    """Where the bytes of a field begin and end."""
    if wire_type == 2:
        size, position = read_varint(data, position)
    elif wire_type in (1, 5):
        size = 8 if wire_type == 1 else 4
    else:
        raise Malformed(f"unknown wire type {wire_type}")
    stop = position + size
    if stop > end:
        raise Malformed("a field extends past the end of its message")
    return position, stop


class _Reader:
    """A message type's fields by tag."""

    __slots__ = (
        "bytes_setters",
        "definition",
        "known_field_numbers",
        "number_setters",
        "required_fields",
        "strings",
    )

    def __init__(self, definition: str) -> None:
        self.definition = definition
        #: The fields that JSON always has, even if the message lacks them.
        self.required_fields: tuple[tuple[str, Callable[[], Any]], ...] = ()
        self.bytes_setters: dict[int, _BytesSetter] = {}
        self.number_setters: dict[int, _NumberSetter] = {}
        #: The name of each string field, and whether it is kept if empty. Most fields are strings, so they
        #: are read without a setter.
        self.strings: dict[int, tuple[str, bool]] = {}
        self.known_field_numbers: set[int] = set()

    def add(self, row: protobuf_table.Row) -> None:
        self.known_field_numbers.add(row.number)
        if row.type.form == "string":
            self.strings[row.number << 3 | 2] = row.name, row.pointer or not row.omitempty
            return
        bytes_fields, number_fields = _field_setters(row)
        if bytes_fields is not None:
            self.bytes_setters[row.number << 3 | (1 if row.type.form == "double" else 2)] = bytes_fields
        if number_fields is not None:
            self.number_setters[row.number << 3] = number_fields

    def read(self, data: bytes, position: int, end: int, depth: int) -> meta.Object:
        decode_budget = _budget.get()
        decode_budget.remaining_containers -= 1
        if decode_budget.remaining_containers < 0 or depth > decode_budget.max_depth:
            raise (
                nesting.too_many_containers_error()
                if decode_budget.remaining_containers < 0
                else nesting.too_deep_error()
            )
        result: meta.Object = {}
        self.read_into(result, data, position, end, depth)
        for name, factory in self.required_fields:
            if name not in result:
                result[name] = factory()
        return result

    def read_into(self, result: meta.Object, data: bytes, position: int, end: int, depth: int) -> None:
        bytes_fields, number_fields, strings = self.bytes_setters, self.number_setters, self.strings
        while position < end:
            key = data[position]
            position += 1
            if key > 127:
                key, position = read_varint(data, position - 1)
            wire_type = key & 7
            if wire_type == 0:
                number = data[position]
                position += 1
                if number > 127:
                    number, position = read_varint(data, position - 1)
                put_number = number_fields.get(key)
                if put_number is not None:
                    put_number(result, number)
                else:
                    self._skip_unknown_field(key)
                continue
            if wire_type == 2:
                size = data[position]
                position += 1
                if size > 127:
                    size, position = read_varint(data, position - 1)
                stop = position + size
                if stop > end:
                    raise Malformed("a field extends past the end of its message")
            else:
                position, stop = _field_bounds(data, position, end, wire_type)
            if key in strings:
                name, keeps_empty = strings[key]
                if stop > position or keeps_empty:
                    result[name] = _read_string(data, position, stop, depth)
            elif (setter := bytes_fields.get(key)) is not None:
                setter(result, data, position, stop, depth)
            else:
                self._skip_unknown_field(key)
            position = stop
        if position > end:
            raise Malformed("a field extends past the end of its message")

    def _skip_unknown_field(self, key: int) -> None:
        """Skips an unknown field, as upstream does. Clients before 1.24 always send clusterName."""
        field_number, wire_type = key >> 3, key & 7
        if field_number in self.known_field_numbers:
            raise Malformed(
                f"field {field_number} of {schema.go_name(self.definition)} has wire type {wire_type}"
            )


@cache
def message_decoder(definition: str) -> Read:
    """Returns the decoder for a bare message. Raises: KeyError if the type has no protobuf form."""
    return _build_reader(definition, protobuf_table.layout(definition)).read


def _build_reader(definition_name: str, layout: protobuf_table.Layout) -> _Reader:
    reader = _Reader(definition_name)
    if definition_name in schema.definitions():
        reader.required_fields = schema.never_omitted_fields(definition_name)
    for row in layout.rows:
        reader.add(row)
    for field_number, inner_layout in layout.inlined.items():
        reader.known_field_numbers.add(field_number)
        reader.bytes_setters[field_number << 3 | 2] = _inlined_struct_setter(
            _build_reader(definition_name, inner_layout)
        )
    return reader


def _inlined_struct_setter(inner_reader: _Reader) -> _BytesSetter:
    return lambda result, data, position, end, depth: inner_reader.read_into(
        result, data, position, end, depth
    )


def _field_setters(row: protobuf_table.Row) -> tuple[_BytesSetter | None, _NumberSetter | None]:
    type_ = row.type
    if type_.form == "list":
        assert type_.element is not None
        return _list_setters(row.name, type_.element)
    if type_.form == "map":
        assert type_.element is not None
        return _map_setter(row.name, type_.element), None
    # `omitempty` has no effect on Go structs.
    drop_zero = row.omitempty and not row.pointer and type_.form != "object"
    if type_.form in _NUMBERS:
        return None, _number_setter(row.name, type_.form, drop_zero)
    return _value_setter(row.name, _bytes_reader(type_), keep_none=row.pointer, drop=drop_zero), None


def _value_setter(name: str, read_value: Read, *, keep_none: bool, drop: bool) -> _BytesSetter:
    def set_field(result: meta.Object, data: bytes, position: int, end: int, depth: int) -> None:
        value = read_value(data, position, end, depth)
        if keep_none or not (value is None or (drop and not value)):
            result[name] = value

    return set_field


def _number_setter(name: str, type_form: str, drop_zero: bool) -> _NumberSetter:
    convert_number = _number_converter(type_form)

    def set_field(result: meta.Object, number: int) -> None:
        if number or not drop_zero:
            result[name] = convert_number(number)

    return set_field


def _number_converter(type_form: str) -> Callable[[int], Any]:
    return bool if type_form == "bool" else _to_signed_int64


def _to_signed_int64(number: int) -> int:
    number &= (1 << 64) - 1
    return number - (1 << 64) if number >= 1 << 63 else number


def _list_setters(name: str, element: schema.Type) -> tuple[_BytesSetter, _NumberSetter | None]:
    if element.form in _NUMBERS:
        read_number = _number_converter(element.form)

        def append_number(result: meta.Object, number: int) -> None:
            result.setdefault(name, []).append(read_number(number))

        def append_packed(result: meta.Object, data: bytes, position: int, end: int, depth: int) -> None:
            while position < end:
                number, position = read_varint(data, position)
                append_number(result, number)

        return append_packed, append_number
    read_value = _bytes_reader(element)

    def set_field(result: meta.Object, data: bytes, position: int, end: int, depth: int) -> None:
        value = read_value(data, position, end, depth)
        items = result.get(name)
        if items is None:
            result[name] = [value]
        else:
            items.append(value)

    return set_field, None


def _map_setter(name: str, element: schema.Type) -> _BytesSetter:
    zero_value_factory = _ZERO_VALUE_FACTORIES.get(element.form, dict)
    if element.form in _NUMBERS:
        read_number = _number_converter(element.form)
    elif element.form == "list":
        assert element.element is not None
        # Go names the slice, and protobuf wraps it in a message of its own.
        read_value = _wrapped_list_reader(_bytes_reader(element.element))
    else:
        read_value = _bytes_reader(element)

    def set_field(result: meta.Object, data: bytes, position: int, end: int, depth: int) -> None:
        key, value = "", zero_value_factory()
        while position < end:
            field, position = read_varint(data, position)
            if field & 7 == 0:
                number, position = read_varint(data, position)
                if field == 16 and element.form in _NUMBERS:
                    value = read_number(number)
                continue
            position, stop = _field_bounds(data, position, end, field & 7)
            if field == 10:
                key = _read_string(data, position, stop, depth)
            elif field == 18 and element.form not in _NUMBERS:
                value = read_value(data, position, stop, depth)
            position = stop
        result.setdefault(name, {})[key] = value

    return set_field


_ZERO_VALUE_FACTORIES: Final[dict[str, Callable[[], Any]]] = {
    "string": str, "bytes": str, "bool": bool, "int32": int, "int64": int, "double": float, "list": list,
    "quantity": lambda: "0",
}  # fmt: skip


def _wrapped_list_reader(read_value: Read) -> Read:
    def read_list(data: bytes, position: int, end: int, depth: int) -> list[Any]:
        items: list[Any] = []
        for field_number, value in iter_fields(data, position, end):
            if field_number == 1 and isinstance(value, bytes):
                items.append(read_value(value, 0, len(value), depth))
        return items

    return read_list


def _bytes_reader(type_: schema.Type) -> Read:
    if type_.form == "object":
        return _object_reader(type_.definition)
    read_value = _READERS.get(type_.form)
    if read_value is None:
        raise Malformed(f"{type_.go} has no protobuf form")
    return read_value


def _object_reader(definition_name: str) -> Read:
    if definition_name in schema.SCHEMA_UNIONS:
        return _schema_union_reader(definition_name)
    read_value: Read | None = None

    def read_object(data: bytes, position: int, end: int, depth: int) -> Any:
        nonlocal read_value
        if read_value is None:
            if not protobuf_table.has_layout(definition_name):
                raise errors.StatusError(
                    415,
                    "UnsupportedMediaType",
                    f"{schema.go_name(definition_name)} is not known in its protobuf form; use JSON",
                )
            read_value = message_decoder(definition_name)
        return read_value(data, position, end, depth + 1)

    return read_object


def _schema_union_reader(definition_name: str) -> Read:
    def read(data: bytes, position: int, end: int, depth: int) -> Any:
        decode_schema = message_decoder(schema.JSON_SCHEMA_PROPS)
        is_allowed, alternatives = False, []
        for field_number, value in iter_fields(data, position, end):
            if isinstance(value, int):
                is_allowed = bool(value)
            elif field_number == (2 if definition_name.endswith("OrBool") else 1):
                return decode_schema(value, 0, len(value), depth + 1)
            elif definition_name.endswith("StringArray"):
                alternatives.append(_read_string(value, 0, len(value), depth))
            else:
                alternatives.append(decode_schema(value, 0, len(value), depth + 1))
        return is_allowed if definition_name.endswith("OrBool") else alternatives

    return read


def _read_string(data: bytes, position: int, end: int, depth: int) -> str:
    """Go's strings can hold any bytes. Each invalid one becomes U+FFFD, as it does in upstream's JSON."""
    try:
        return data[position:end].decode()
    except UnicodeDecodeError:
        return data[position:end].decode(errors="surrogateescape").translate(_INVALID_BYTES)


def _read_base64(data: bytes, position: int, end: int, depth: int) -> str:
    return base64.b64encode(data[position:end]).decode()


def _read_double(data: bytes, position: int, end: int, depth: int) -> float:
    value: float = struct.unpack("<d", data[position:end])[0]
    return value


def _read_quantity(data: bytes, position: int, end: int, depth: int) -> str:
    string_fields = (
        value.decode() for _, value in iter_fields(data, position, end) if isinstance(value, bytes)
    )
    return next(string_fields, "0")


def _read_int_or_string(data: bytes, position: int, end: int, depth: int) -> int | str:
    value_type, int_value, text = 0, 0, ""
    for field, value in iter_fields(data, position, end):
        if field == 1 and isinstance(value, int):
            value_type = value
        elif field == 2 and isinstance(value, int):
            int_value = _to_signed_int64(value)
        elif field == 3 and isinstance(value, bytes):
            text = _read_string(value, 0, len(value), depth)
    return text if value_type == 1 else int_value


def _read_timestamp(data: bytes, position: int, end: int) -> datetime | None:
    """Decodes a timestamp, or returns None for an empty message, which is Go's zero time."""
    if position == end:
        return None
    seconds = nanos = 0
    for field, value in iter_fields(data, position, end):
        if isinstance(value, int):
            if field == 1:
                seconds = _to_signed_int64(value)
            elif field == 2:
                nanos = _to_signed_int64(value)
    return _EPOCH + timedelta(seconds=seconds, microseconds=nanos // 1000)


def _read_time(data: bytes, position: int, end: int, depth: int) -> str | None:
    timestamp = _read_timestamp(data, position, end)
    return meta.format_time(timestamp) if timestamp else None


def _read_micro_time(data: bytes, position: int, end: int, depth: int) -> str | None:
    timestamp = _read_timestamp(data, position, end)
    return meta.format_micro_time(timestamp) if timestamp else None


def _read_raw_json(data: bytes, position: int, end: int, depth: int) -> Any:
    """RawExtension, FieldsV1 and JSON: JSON in a bytes field."""
    for _, value in iter_fields(data, position, end):
        if isinstance(value, bytes):
            return _decode_embedded_json(value)
    return None


def _decode_embedded_json(text: bytes) -> Any:
    decode_budget = _budget.get()
    if decode_budget.max_depth < nesting.UNLIMITED.depth:
        nesting.check(text)
        open_count = text.count(b"{") + text.count(b"[")
        decode_budget.remaining_containers -= (
            open_count
            if open_count <= decode_budget.remaining_containers
            else nesting.measure_shape(text).containers
        )
        if decode_budget.remaining_containers < 0:
            raise nesting.too_many_containers_error()
    try:
        return _from_json(text)
    except msgspec.DecodeError, UnicodeDecodeError:
        return _from_json(jsontext.repair_unicode(text))


_READERS: Final[dict[str, Read]] = {
    "string": _read_string,
    "bytes": _read_base64,
    "double": _read_double,
    "quantity": _read_quantity,
    "int_or_string": _read_int_or_string,
    "time": _read_time,
    "micro_time": _read_micro_time,
    "any": _read_raw_json,
}
