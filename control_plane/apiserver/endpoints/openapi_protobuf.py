"""Encodes the OpenAPI v2 document as protobuf, the only v2 format that kubectl accepts.

kubectl needs it for objects of `kind: List`, and up to 1.26 for everything that it validates. The messages
are few and the document is only written, so the wire format is produced from tables: JSON key to field number
and writer.

Source: google/gnostic openapiv2/OpenAPIv2.proto; protobuf.dev/programming-guides/encoding.
"""

import struct
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from control_plane.api import codec

#: Writes a value under a field number.
Writer = Callable[[int, Any], bytes]
Table = Mapping[str, tuple[int, Writer]]

_VARINT: Final = 0
_DOUBLE: Final = 1
_BYTES: Final = 2


def _varint(value: int) -> bytes:
    data = bytearray()
    while value > 0x7F:
        data.append(value & 0x7F | 0x80)
        value >>= 7
    data.append(value)
    return bytes(data)


def _block(number: int, data: bytes) -> bytes:
    return _varint(number << 3 | _BYTES) + _varint(len(data)) + data


def text(number: int, value: str) -> bytes:
    return _block(number, value.encode())


def boolean(number: int, value: bool) -> bytes:
    return _varint(number << 3 | _VARINT) + _varint(int(value))


def integer(number: int, value: int) -> bytes:
    return _varint(number << 3 | _VARINT) + _varint(value & (1 << 64) - 1)


def double(number: int, value: float) -> bytes:
    return _varint(number << 3 | _DOUBLE) + struct.pack("<d", value)


def anything(number: int, value: Any) -> bytes:
    """Writes an `Any` message. It holds YAML, so JSON is valid too."""
    return _block(number, text(2, codec.encode(value).decode() + "\n"))


def repeated(writer: Writer) -> Writer:
    return lambda number, values: b"".join(writer(number, value) for value in values)


def named(writer: Writer, extensions: int = 0) -> Writer:
    """Returns a writer of (name, value) pairs. `extensions` is as in `message`."""

    def pair(name: str, value: Any) -> bytes:
        if extensions and name.startswith("x-"):
            return _block(extensions, text(1, name) + anything(2, value))
        return _block(1, text(1, name) + writer(2, value))

    return lambda number, values: _block(number, b"".join(pair(*item) for item in values.items()))


def message(table: Table, extensions: int = 0) -> Writer:
    """Returns a message writer. `extensions` is the field number for keys that start with x-.

    Raises: KeyError, from the writer, for a key that the table lacks.
    """

    def fields(value: Mapping[str, Any]) -> Iterable[bytes]:
        for key, item in value.items():
            if extensions and key.startswith("x-"):
                yield _block(extensions, text(1, key) + anything(2, item))
            else:
                number, writer = table[key]
                yield writer(number, item)

    return lambda number, value: _block(number, b"".join(fields(value)))


def within(number: int, writer: Writer) -> Writer:
    """The value as the only field of a message around it."""
    return lambda outer, value: _block(outer, writer(number, value))


def _schema(number: int, value: Mapping[str, Any]) -> bytes:
    return _SCHEMA(number, value)


def _schemas(number: int, value: Mapping[str, Any] | list[Mapping[str, Any]]) -> bytes:
    return _block(number, repeated(_schema)(1, value if isinstance(value, list) else [value]))


def _type(number: int, value: str | list[str]) -> bytes:
    return _block(number, repeated(text)(1, [value] if isinstance(value, str) else value))


def _additional(number: int, value: bool | Mapping[str, Any]) -> bytes:
    return _block(number, boolean(2, value) if isinstance(value, bool) else _schema(1, value))


_LIMITS: Final[tuple[tuple[str, Writer], ...]] = (
    ("maximum", double),
    ("exclusiveMaximum", boolean),
    ("minimum", double),
    ("exclusiveMinimum", boolean),
    ("maxLength", integer),
    ("minLength", integer),
    ("pattern", text),
    ("maxItems", integer),
    ("minItems", integer),
    ("uniqueItems", boolean),
)


def _limits(first: int) -> dict[str, tuple[int, Writer]]:
    return {key: (first + place, writer) for place, (key, writer) in enumerate(_LIMITS)}


_EXTERNAL_DOCS: Final = message({"description": (1, text), "url": (2, text)}, extensions=3)
_XML: Final = message(
    {
        "name": (1, text),
        "namespace": (2, text),
        "prefix": (3, text),
        "attribute": (4, boolean),
        "wrapped": (5, boolean),
    },
    extensions=6,
)
_SCHEMA: Final = message(
    {
        "$ref": (1, text),
        "format": (2, text),
        "title": (3, text),
        "description": (4, text),
        "default": (5, anything),
        "multipleOf": (6, double),
        **_limits(7),
        "maxProperties": (17, integer),
        "minProperties": (18, integer),
        "required": (19, repeated(text)),
        "enum": (20, repeated(anything)),
        "additionalProperties": (21, _additional),
        "type": (22, _type),
        "items": (23, _schemas),
        "allOf": (24, repeated(_schema)),
        "properties": (25, named(_schema)),
        "discriminator": (26, text),
        "readOnly": (27, boolean),
        "xml": (28, _XML),
        "externalDocs": (29, _EXTERNAL_DOCS),
        "example": (30, anything),
    },
    extensions=31,
)
_BODY: Final = message(
    {
        "description": (1, text),
        "name": (2, text),
        "in": (3, text),
        "required": (4, boolean),
        "schema": (5, _schema),
    },
    extensions=6,
)


def _items(number: int, value: Mapping[str, Any]) -> bytes:
    return _ITEMS(number, value)


def _primitive(first: int) -> Table:
    """Returns the fields of a value outside the body. `first` is the field number of `type`."""
    return {
        "type": (first, text),
        "format": (first + 1, text),
        "items": (first + 2, _items),
        "collectionFormat": (first + 3, text),
        "default": (first + 4, anything),
        **_limits(first + 5),
        "enum": (first + 15, repeated(anything)),
        "multipleOf": (first + 16, double),
    }


_ITEMS: Final = message(_primitive(1), extensions=18)
_HEADER: Final = message({**_primitive(1), "description": (18, text)}, extensions=19)
_PARAMETER: Final[Table] = {
    "required": (1, boolean),
    "in": (2, text),
    "description": (3, text),
    "name": (4, text),
}
_QUERY: Final = message({**_PARAMETER, "allowEmptyValue": (5, boolean), **_primitive(6)}, extensions=23)
_PLAIN: Final = message({**_PARAMETER, **_primitive(5)}, extensions=22)
#: (field of NonBodyParameter, writer)
_PLACES: Final[dict[str, tuple[int, Writer]]] = {
    "header": (1, _PLAIN),
    "formData": (2, _QUERY),
    "query": (3, _QUERY),
    "path": (4, _PLAIN),
}


def _parameter(number: int, value: Mapping[str, Any]) -> bytes:
    if value["in"] == "body":
        inner = _BODY(1, value)
    else:
        place, writer = _PLACES[value["in"]]
        inner = _block(2, writer(place, value))
    return _block(number, inner)


def _or_reference(writer: Writer) -> Writer:
    """Returns a writer for a message that holds either a value or a `$ref` to a shared one."""
    return lambda number, value: _block(
        number, _block(2, text(1, value["$ref"])) if "$ref" in value else writer(1, value)
    )


_RESPONSE: Final = message(
    {
        "description": (1, text),
        "schema": (2, within(1, _schema)),
        "headers": (3, named(_HEADER)),
        "examples": (4, named(anything)),
    },
    extensions=5,
)
_SECURITY: Final = repeated(named(within(1, repeated(text))))
_OPERATION: Final = message(
    {
        "tags": (1, repeated(text)),
        "summary": (2, text),
        "description": (3, text),
        "externalDocs": (4, _EXTERNAL_DOCS),
        "operationId": (5, text),
        "produces": (6, repeated(text)),
        "consumes": (7, repeated(text)),
        "parameters": (8, repeated(_or_reference(_parameter))),
        "responses": (9, named(_or_reference(_RESPONSE), extensions=2)),
        "schemes": (10, repeated(text)),
        "deprecated": (11, boolean),
        "security": (12, _SECURITY),
    },
    extensions=13,
)
_METHODS: Final = ("get", "put", "post", "delete", "options", "head", "patch")
_PATH_ITEM: Final = message(
    {method: (number, _OPERATION) for number, method in enumerate(_METHODS, 2)}
    | {"$ref": (1, text), "parameters": (9, repeated(_or_reference(_parameter)))},
    extensions=10,
)
_API_KEY: Final = message({"type": (1, text), "name": (2, text), "in": (3, text), "description": (4, text)})
_DOCUMENT: Final[Table] = {
    "swagger": (1, text),
    "info": (2, message({"title": (1, text), "version": (2, text)})),
    "security": (12, _SECURITY),
    "securityDefinitions": (13, named(within(2, _API_KEY))),
}


_PATHS: Final = 2
_SCHEMAS: Final = 1


def entries(section: str, values: Mapping[str, Any]) -> bytes:
    """Encodes paths or definitions without the enclosing message, so that parts can be concatenated."""
    field, writer = (_PATHS, _PATH_ITEM) if section == "paths" else (_SCHEMAS, _schema)
    return b"".join(_block(field, text(1, name) + writer(2, value)) for name, value in values.items())


def encode(document: Mapping[str, Any]) -> bytes:
    """Encodes a complete v2 document."""
    return join(document, *(entries(section, document[section]) for section in ("paths", "definitions")))


def join(rest: Mapping[str, Any], paths: bytes, definitions: bytes) -> bytes:
    """Builds a document from encoded `entries` and the remaining fields."""
    head = b"".join(writer(number, rest[key]) for key, (number, writer) in _DOCUMENT.items())
    shared = named(_parameter)(10, rest["parameters"]) if rest.get("parameters") else b""
    return head + _block(8, paths) + _block(9, definitions) + shared
