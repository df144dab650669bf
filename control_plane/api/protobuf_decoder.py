"""Decodes protobuf messages into plain objects, with one cached reader per message type.

Readers use offsets into one buffer and copy only leaf values. Go encodes the zero values of non-pointer
fields. They are dropped if the field is `omitempty`, as in JSON.

Source: protobuf.dev/programming-guides/encoding; k8s.io/apimachinery and k8s.io/api, generated.pb.go.
"""

from __future__ import annotations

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
Read = Callable[[bytes, int, int, int], Any]
#: Stores a field in an object, given the arguments of `Read` or a number.
_PutBytes = Callable[[meta.Object, bytes, int, int, int], None]
_PutNumber = Callable[[meta.Object, int], None]

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_NUMBERS: Final = ("int32", "int64", "bool")
_from_json: Final = msgspec.json.Decoder().decode


class Malformed(ValueError):
    """The data is not a valid message of this type."""


class _Budget:
    """The depth that messages may reach, and how many more of them may be created."""

    __slots__ = ("containers", "depth")

    def __init__(self, allowed: nesting.Shape) -> None:
        self.depth, self.containers = allowed


#: Stored objects have no limits.
_budget: Final = ContextVar("protobuf_budget", default=_Budget(nesting.UNLIMITED))  # noqa: B039


def read_body(definition: str, data: bytes) -> Any:
    """Reads a client's message within the limits of `nesting`. An empty message is two bytes on the wire and
    a hundred times that in memory, so messages are counted while they are read."""
    token = _budget.set(_Budget(nesting.allowed()))
    try:
        return message(definition)(data, 0, len(data), 0)
    finally:
        _budget.reset(token)


def varint(data: bytes, position: int) -> tuple[int, int]:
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


def fields(data: bytes, position: int, end: int) -> list[tuple[int, int | bytes]]:
    """All fields in order: numbers for varints, bytes for everything else. For small messages."""
    return list(each_field(data, position, end))


def each_field(data: bytes, position: int, end: int) -> Iterator[tuple[int, int | bytes]]:
    """Like `fields`, but one at a time: a client can repeat a field a million times."""
    while position < end:
        key, position = varint(data, position)
        wire = key & 7
        if wire == 0:
            value, position = varint(data, position)
            yield key >> 3, value
            continue
        position, stop = _extent(data, position, end, wire)
        yield key >> 3, data[position:stop]
        position = stop
    if position > end:
        raise Malformed("a field extends past the end of its message")


def _extent(data: bytes, position: int, end: int, wire: int) -> tuple[int, int]:
    """Where the bytes of a field begin and end."""
    if wire == 2:
        size, position = varint(data, position)
    elif wire in (1, 5):
        size = 8 if wire == 1 else 4
    else:
        raise Malformed(f"unknown wire type {wire}")
    stop = position + size
    if stop > end:
        raise Malformed("a field extends past the end of its message")
    return position, stop


class _Reader:
    """A message type's fields by tag."""

    __slots__ = ("always", "definition", "known", "of_bytes", "of_numbers")

    def __init__(self, definition: str) -> None:
        self.definition = definition
        #: The fields that JSON always has, even if the message lacks them.
        self.always: tuple[tuple[str, Callable[[], Any]], ...] = ()
        self.of_bytes: dict[int, _PutBytes] = {}
        self.of_numbers: dict[int, _PutNumber] = {}
        self.known: set[int] = set()

    def add(self, row: protobuf_table.Row) -> None:
        self.known.add(row.number)
        of_bytes, of_numbers = _putters(row)
        if of_bytes is not None:
            self.of_bytes[row.number << 3 | (1 if row.type.form == "double" else 2)] = of_bytes
        if of_numbers is not None:
            self.of_numbers[row.number << 3] = of_numbers

    def read(self, data: bytes, position: int, end: int, depth: int) -> meta.Object:
        budget = _budget.get()
        budget.containers -= 1
        if budget.containers < 0 or depth > budget.depth:
            raise nesting.too_many() if budget.containers < 0 else nesting.too_deep()
        result: meta.Object = {}
        self.fill(result, data, position, end, depth)
        for name, make in self.always:
            if name not in result:
                result[name] = make()
        return result

    def fill(self, result: meta.Object, data: bytes, position: int, end: int, depth: int) -> None:
        of_bytes, of_numbers = self.of_bytes, self.of_numbers
        while position < end:
            key = data[position]
            position += 1
            if key > 127:
                key, position = varint(data, position - 1)
            wire = key & 7
            if wire == 0:
                number = data[position]
                position += 1
                if number > 127:
                    number, position = varint(data, position - 1)
                put_number = of_numbers.get(key)
                if put_number is not None:
                    put_number(result, number)
                else:
                    self._skip(key)
                continue
            if wire == 2:
                size = data[position]
                position += 1
                if size > 127:
                    size, position = varint(data, position - 1)
                stop = position + size
                if stop > end:
                    raise Malformed("a field extends past the end of its message")
            else:
                position, stop = _extent(data, position, end, wire)
            put = of_bytes.get(key)
            if put is not None:
                put(result, data, position, stop, depth)
            else:
                self._skip(key)
            position = stop
        if position > end:
            raise Malformed("a field extends past the end of its message")

    def _skip(self, key: int) -> None:
        """Skips an unknown field, as upstream does. Clients before 1.24 always send clusterName."""
        number, wire = key >> 3, key & 7
        if number in self.known:
            raise Malformed(f"field {number} of {schema.go_name(self.definition)} has wire type {wire}")


@cache
def message(definition: str) -> Read:
    """Returns the decoder for a bare message. Raises: KeyError if the type has no protobuf form."""
    return _reader(definition, protobuf_table.layout(definition)).read


def _reader(definition: str, layout: protobuf_table.Layout) -> _Reader:
    reader = _Reader(definition)
    if definition in schema.definitions():
        reader.always = schema.always_written(definition)
    for row in layout.rows:
        reader.add(row)
    for number, inner in layout.inlined.items():
        reader.known.add(number)
        reader.of_bytes[number << 3 | 2] = _inline(_reader(definition, inner))
    return reader


def _inline(inner: _Reader) -> _PutBytes:
    return lambda result, data, position, end, depth: inner.fill(result, data, position, end, depth)


def _putters(row: protobuf_table.Row) -> tuple[_PutBytes | None, _PutNumber | None]:
    type_ = row.type
    if type_.form == "list":
        assert type_.element is not None
        return _list_putters(row.name, type_.element)
    if type_.form == "map":
        assert type_.element is not None
        return _map_putter(row.name, type_.element), None
    # `omitempty` has no effect on Go structs.
    drop = row.omitempty and not row.pointer and type_.form != "object"
    if type_.form in _NUMBERS:
        return None, _number_putter(row.name, type_.form, drop)
    return _value_putter(row.name, _bytes_reader(type_), keep_none=row.pointer, drop=drop), None


def _value_putter(name: str, read: Read, *, keep_none: bool, drop: bool) -> _PutBytes:
    def put(result: meta.Object, data: bytes, position: int, end: int, depth: int) -> None:
        value = read(data, position, end, depth)
        if keep_none or not (value is None or (drop and not value)):
            result[name] = value

    return put


def _number_putter(name: str, form: str, drop: bool) -> _PutNumber:
    read = _number(form)

    def put(result: meta.Object, number: int) -> None:
        if number or not drop:
            result[name] = read(number)

    return put


def _number(form: str) -> Callable[[int], Any]:
    return bool if form == "bool" else _signed


def _signed(number: int) -> int:
    number &= (1 << 64) - 1
    return number - (1 << 64) if number >= 1 << 63 else number


def _list_putters(name: str, element: schema.Type) -> tuple[_PutBytes, _PutNumber | None]:
    if element.form in _NUMBERS:
        read_number = _number(element.form)

        def put_number(result: meta.Object, number: int) -> None:
            result.setdefault(name, []).append(read_number(number))

        def put_packed(result: meta.Object, data: bytes, position: int, end: int, depth: int) -> None:
            while position < end:
                number, position = varint(data, position)
                put_number(result, number)

        return put_packed, put_number
    read = _bytes_reader(element)

    def put(result: meta.Object, data: bytes, position: int, end: int, depth: int) -> None:
        value = read(data, position, end, depth)
        items = result.get(name)
        if items is None:
            result[name] = [value]
        else:
            items.append(value)

    return put, None


def _map_putter(name: str, element: schema.Type) -> _PutBytes:
    missing = _MISSING.get(element.form, dict)
    if element.form in _NUMBERS:
        read_number = _number(element.form)
    elif element.form == "list":
        assert element.element is not None
        # Go names the slice, and protobuf wraps it in a message of its own.
        read = _wrapped_list(_bytes_reader(element.element))
    else:
        read = _bytes_reader(element)

    def put(result: meta.Object, data: bytes, position: int, end: int, depth: int) -> None:
        key, value = "", missing()
        while position < end:
            field, position = varint(data, position)
            if field & 7 == 0:
                number, position = varint(data, position)
                if field == 16 and element.form in _NUMBERS:
                    value = read_number(number)
                continue
            position, stop = _extent(data, position, end, field & 7)
            if field == 10:
                key = data[position:stop].decode()
            elif field == 18 and element.form not in _NUMBERS:
                value = read(data, position, stop, depth)
            position = stop
        result.setdefault(name, {})[key] = value

    return put


_MISSING: Final[dict[str, Callable[[], Any]]] = {
    "string": str, "bytes": str, "bool": bool, "int32": int, "int64": int, "double": float, "list": list,
    "quantity": lambda: "0",
}  # fmt: skip


def _wrapped_list(read: Read) -> Read:
    def read_list(data: bytes, position: int, end: int, depth: int) -> list[Any]:
        items: list[Any] = []
        for number, value in each_field(data, position, end):
            if number == 1 and isinstance(value, bytes):
                items.append(read(value, 0, len(value), depth))
        return items

    return read_list


def _bytes_reader(type_: schema.Type) -> Read:
    if type_.form == "object":
        return _object(type_.definition)
    read = _READERS.get(type_.form)
    if read is None:
        raise Malformed(f"{type_.go} has no protobuf form")
    return read


def _object(definition: str) -> Read:
    if definition in schema.SCHEMA_OR:
        return _schema_or(definition)
    read: Read | None = None

    def read_object(data: bytes, position: int, end: int, depth: int) -> Any:
        nonlocal read
        if read is None:
            if not protobuf_table.known(definition):
                raise errors.StatusError(
                    415,
                    "UnsupportedMediaType",
                    f"{schema.go_name(definition)} is not known in its protobuf form; use JSON",
                )
            read = message(definition)
        return read(data, position, end, depth + 1)

    return read_object


def _schema_or(definition: str) -> Read:
    def read(data: bytes, position: int, end: int, depth: int) -> Any:
        inner = message(schema.JSON_SCHEMA_PROPS)
        allows, others = False, []
        for number, value in each_field(data, position, end):
            if isinstance(value, int):
                allows = bool(value)
            elif number == (2 if definition.endswith("OrBool") else 1):
                return inner(value, 0, len(value), depth + 1)
            elif definition.endswith("StringArray"):
                others.append(value.decode())
            else:
                others.append(inner(value, 0, len(value), depth + 1))
        return allows if definition.endswith("OrBool") else others

    return read


def _string(data: bytes, position: int, end: int, depth: int) -> str:
    return data[position:end].decode()


def _base64(data: bytes, position: int, end: int, depth: int) -> str:
    return base64.b64encode(data[position:end]).decode()


def _double(data: bytes, position: int, end: int, depth: int) -> float:
    found: float = struct.unpack("<d", data[position:end])[0]
    return found


def _quantity(data: bytes, position: int, end: int, depth: int) -> str:
    texts = (value.decode() for _, value in each_field(data, position, end) if isinstance(value, bytes))
    return next(texts, "0")


def _int_or_string(data: bytes, position: int, end: int, depth: int) -> int | str:
    kind, number, text = 0, 0, ""
    for field, value in each_field(data, position, end):
        if field == 1 and isinstance(value, int):
            kind = value
        elif field == 2 and isinstance(value, int):
            number = _signed(value)
        elif field == 3 and isinstance(value, bytes):
            text = value.decode()
    return text if kind == 1 else number


def _moment(data: bytes, position: int, end: int) -> datetime | None:
    """Decodes a timestamp, or returns None for an empty message, which is Go's zero time."""
    if position == end:
        return None
    seconds = nanos = 0
    for field, value in each_field(data, position, end):
        if isinstance(value, int):
            if field == 1:
                seconds = _signed(value)
            elif field == 2:
                nanos = _signed(value)
    return _EPOCH + timedelta(seconds=seconds, microseconds=nanos // 1000)


def _time(data: bytes, position: int, end: int, depth: int) -> str | None:
    moment = _moment(data, position, end)
    return meta.format_time(moment) if moment else None


def _micro_time(data: bytes, position: int, end: int, depth: int) -> str | None:
    moment = _moment(data, position, end)
    return meta.format_micro_time(moment) if moment else None


def _raw(data: bytes, position: int, end: int, depth: int) -> Any:
    """RawExtension, FieldsV1 and JSON: JSON in a bytes field."""
    for _, value in each_field(data, position, end):
        if isinstance(value, bytes):
            return _json(value)
    return None


def _json(text: bytes) -> Any:
    budget = _budget.get()
    if budget.depth < nesting.UNLIMITED.depth:
        nesting.check(text)
        opened = text.count(b"{") + text.count(b"[")
        budget.containers -= opened if opened <= budget.containers else nesting.measure(text).containers
        if budget.containers < 0:
            raise nesting.too_many()
    try:
        return _from_json(text)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return _from_json(jsontext.repaired(text))


_READERS: Final[dict[str, Read]] = {
    "string": _string,
    "bytes": _base64,
    "double": _double,
    "quantity": _quantity,
    "int_or_string": _int_or_string,
    "time": _time,
    "micro_time": _micro_time,
    "any": _raw,
}
