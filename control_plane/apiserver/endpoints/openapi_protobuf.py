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
type Writer = Callable[[int, Any], bytes]
type Table = Mapping[str, tuple[int, Writer]]

_VARINT: Final = 0
_DOUBLE: Final = 1
_BYTES: Final = 2


def _encode_varint(value: int) -> bytes:
    data = bytearray()
    while value > 0x7F:
        data.append(value & 0x7F | 0x80)
        value >>= 7
    data.append(value)
    return bytes(data)


def _write_length_delimited(field_number: int, data: bytes) -> bytes:
    return _encode_varint(field_number << 3 | _BYTES) + _encode_varint(len(data)) + data


def write_string(number: int, value: str) -> bytes:
    return _write_length_delimited(number, value.encode())


def write_bool(number: int, value: bool) -> bytes:
    return _encode_varint(number << 3 | _VARINT) + _encode_varint(int(value))


def write_int(number: int, value: int) -> bytes:
    return _encode_varint(number << 3 | _VARINT) + _encode_varint(value & (1 << 64) - 1)


def write_double(number: int, value: float) -> bytes:
    return _encode_varint(number << 3 | _DOUBLE) + struct.pack("<d", value)


def write_any(number: int, value: Any) -> bytes:
    """Writes an `Any` message. It holds YAML, so JSON is valid too."""
    return _write_length_delimited(number, write_string(2, codec.encode(value).decode() + "\n"))


def repeated_writer(writer: Writer) -> Writer:
    return lambda field_number, values: b"".join(writer(field_number, value) for value in values)


def named_pairs_writer(writer: Writer, extensions: int = 0) -> Writer:
    """Returns a writer of (name, value) pairs. `extensions` is as in `message_writer`."""

    def encode_pair(name: str, value: Any) -> bytes:
        if extensions and name.startswith("x-"):
            return _write_length_delimited(extensions, write_string(1, name) + write_any(2, value))
        return _write_length_delimited(1, write_string(1, name) + writer(2, value))

    return lambda field_number, values: _write_length_delimited(
        field_number, b"".join(encode_pair(*item) for item in values.items())
    )


def message_writer(table: Table, extensions: int = 0) -> Writer:
    """Returns a message writer. `extensions` is the field number for keys that start with x-.

    Raises: KeyError, from the writer, for a key that the table lacks.
    """

    def encode_fields(value: Mapping[str, Any]) -> Iterable[bytes]:
        for key, item in value.items():
            if extensions and key.startswith("x-"):
                yield _write_length_delimited(extensions, write_string(1, key) + write_any(2, item))
            else:
                field_number, writer = table[key]
                yield writer(field_number, item)

    return lambda field_number, value: _write_length_delimited(field_number, b"".join(encode_fields(value)))


def wrapper_writer(number: int, writer: Writer) -> Writer:
    """The value as the only field of a message around it."""
    return lambda outer_number, value: _write_length_delimited(outer_number, writer(number, value))


def _write_schema(field_number: int, value: Mapping[str, Any]) -> bytes:
    return _SCHEMA(field_number, value)


def _write_schema_list(field_number: int, value: Mapping[str, Any] | list[Mapping[str, Any]]) -> bytes:
    return _write_length_delimited(
        field_number, repeated_writer(_write_schema)(1, value if isinstance(value, list) else [value])
    )


def _write_type(field_number: int, value: str | list[str]) -> bytes:
    return _write_length_delimited(
        field_number, repeated_writer(write_string)(1, [value] if isinstance(value, str) else value)
    )


def _write_additional_properties(field_number: int, value: bool | Mapping[str, Any]) -> bytes:
    return _write_length_delimited(
        field_number, write_bool(2, value) if isinstance(value, bool) else _write_schema(1, value)
    )


_CONSTRAINT_FIELDS: Final[tuple[tuple[str, Writer], ...]] = (
    ("maximum", write_double),
    ("exclusiveMaximum", write_bool),
    ("minimum", write_double),
    ("exclusiveMinimum", write_bool),
    ("maxLength", write_int),
    ("minLength", write_int),
    ("pattern", write_string),
    ("maxItems", write_int),
    ("minItems", write_int),
    ("uniqueItems", write_bool),
)


def _constraint_field_table(first_number: int) -> dict[str, tuple[int, Writer]]:
    return {key: (first_number + offset, writer) for offset, (key, writer) in enumerate(_CONSTRAINT_FIELDS)}


_EXTERNAL_DOCS: Final = message_writer(
    {"description": (1, write_string), "url": (2, write_string)}, extensions=3
)
_XML: Final = message_writer(
    {
        "name": (1, write_string),
        "namespace": (2, write_string),
        "prefix": (3, write_string),
        "attribute": (4, write_bool),
        "wrapped": (5, write_bool),
    },
    extensions=6,
)
_SCHEMA: Final = message_writer(
    {
        "$ref": (1, write_string),
        "format": (2, write_string),
        "title": (3, write_string),
        "description": (4, write_string),
        "default": (5, write_any),
        "multipleOf": (6, write_double),
        **_constraint_field_table(7),
        "maxProperties": (17, write_int),
        "minProperties": (18, write_int),
        "required": (19, repeated_writer(write_string)),
        "enum": (20, repeated_writer(write_any)),
        "additionalProperties": (21, _write_additional_properties),
        "type": (22, _write_type),
        "items": (23, _write_schema_list),
        "allOf": (24, repeated_writer(_write_schema)),
        "properties": (25, named_pairs_writer(_write_schema)),
        "discriminator": (26, write_string),
        "readOnly": (27, write_bool),
        "xml": (28, _XML),
        "externalDocs": (29, _EXTERNAL_DOCS),
        "example": (30, write_any),
    },
    extensions=31,
)
_BODY: Final = message_writer(
    {
        "description": (1, write_string),
        "name": (2, write_string),
        "in": (3, write_string),
        "required": (4, write_bool),
        "schema": (5, _write_schema),
    },
    extensions=6,
)


def _write_items(field_number: int, value: Mapping[str, Any]) -> bytes:
    return _ITEMS(field_number, value)


def _primitive_field_table(first_number: int) -> Table:
    """Returns the fields of a value outside the body. `first_number` is the field number of `type`."""
    return {
        "type": (first_number, write_string),
        "format": (first_number + 1, write_string),
        "items": (first_number + 2, _write_items),
        "collectionFormat": (first_number + 3, write_string),
        "default": (first_number + 4, write_any),
        **_constraint_field_table(first_number + 5),
        "enum": (first_number + 15, repeated_writer(write_any)),
        "multipleOf": (first_number + 16, write_double),
    }


_ITEMS: Final = message_writer(_primitive_field_table(1), extensions=18)
_HEADER: Final = message_writer(
    {**_primitive_field_table(1), "description": (18, write_string)}, extensions=19
)
_PARAMETER: Final[Table] = {
    "required": (1, write_bool),
    "in": (2, write_string),
    "description": (3, write_string),
    "name": (4, write_string),
}
_QUERY: Final = message_writer(
    {**_PARAMETER, "allowEmptyValue": (5, write_bool), **_primitive_field_table(6)}, extensions=23
)
_NON_QUERY_PARAMETER: Final = message_writer({**_PARAMETER, **_primitive_field_table(5)}, extensions=22)
#: (field of NonBodyParameter, writer)
_PARAMETER_LOCATIONS: Final[dict[str, tuple[int, Writer]]] = {
    "header": (1, _NON_QUERY_PARAMETER),
    "formData": (2, _QUERY),
    "query": (3, _QUERY),
    "path": (4, _NON_QUERY_PARAMETER),
}


def _write_parameter(number: int, value: Mapping[str, Any]) -> bytes:
    if value["in"] == "body":
        encoded_parameter = _BODY(1, value)
    else:
        field_number, writer = _PARAMETER_LOCATIONS[value["in"]]
        encoded_parameter = _write_length_delimited(2, writer(field_number, value))
    return _write_length_delimited(number, encoded_parameter)


def _value_or_reference_writer(writer: Writer) -> Writer:
    """Returns a writer for a message that holds either a value or a `$ref` to a shared one."""
    return lambda field_number, value: _write_length_delimited(
        field_number,
        _write_length_delimited(2, write_string(1, value["$ref"])) if "$ref" in value else writer(1, value),
    )


_RESPONSE: Final = message_writer(
    {
        "description": (1, write_string),
        "schema": (2, wrapper_writer(1, _write_schema)),
        "headers": (3, named_pairs_writer(_HEADER)),
        "examples": (4, named_pairs_writer(write_any)),
    },
    extensions=5,
)
_SECURITY: Final = repeated_writer(named_pairs_writer(wrapper_writer(1, repeated_writer(write_string))))
_OPERATION: Final = message_writer(
    {
        "tags": (1, repeated_writer(write_string)),
        "summary": (2, write_string),
        "description": (3, write_string),
        "externalDocs": (4, _EXTERNAL_DOCS),
        "operationId": (5, write_string),
        "produces": (6, repeated_writer(write_string)),
        "consumes": (7, repeated_writer(write_string)),
        "parameters": (8, repeated_writer(_value_or_reference_writer(_write_parameter))),
        "responses": (9, named_pairs_writer(_value_or_reference_writer(_RESPONSE), extensions=2)),
        "schemes": (10, repeated_writer(write_string)),
        "deprecated": (11, write_bool),
        "security": (12, _SECURITY),
    },
    extensions=13,
)
_METHODS: Final = ("get", "put", "post", "delete", "options", "head", "patch")
_PATH_ITEM: Final = message_writer(
    {method: (number, _OPERATION) for number, method in enumerate(_METHODS, 2)}
    | {
        "$ref": (1, write_string),
        "parameters": (9, repeated_writer(_value_or_reference_writer(_write_parameter))),
    },
    extensions=10,
)
_API_KEY: Final = message_writer(
    {
        "type": (1, write_string),
        "name": (2, write_string),
        "in": (3, write_string),
        "description": (4, write_string),
    }
)
_DOCUMENT: Final[Table] = {
    "swagger": (1, write_string),
    "info": (2, message_writer({"title": (1, write_string), "version": (2, write_string)})),
    "security": (12, _SECURITY),
    "securityDefinitions": (13, named_pairs_writer(wrapper_writer(2, _API_KEY))),
}


_PATHS: Final = 2
_SCHEMAS: Final = 1


def encode_entries(section: str, values: Mapping[str, Any]) -> bytes:
    """Encodes paths or definitions without the enclosing message, so that parts can be concatenated."""
    field, writer = (_PATHS, _PATH_ITEM) if section == "paths" else (_SCHEMAS, _write_schema)
    return b"".join(
        _write_length_delimited(field, write_string(1, name) + writer(2, value))
        for name, value in values.items()
    )


def encode(document: Mapping[str, Any]) -> bytes:
    """Encodes a complete v2 document."""
    return join_document(
        document, *(encode_entries(section, document[section]) for section in ("paths", "definitions"))
    )


def join_document(top_level: Mapping[str, Any], paths: bytes, definitions: bytes) -> bytes:
    """Builds a document from the results of `encode_entries` and the remaining fields."""
    header_bytes = b"".join(
        writer(field_number, top_level[key]) for key, (field_number, writer) in _DOCUMENT.items()
    )
    encoded_parameters = (
        named_pairs_writer(_write_parameter)(10, top_level["parameters"])
        if top_level.get("parameters")
        else b""
    )
    return (
        header_bytes
        + _write_length_delimited(8, paths)
        + _write_length_delimited(9, definitions)
        + encoded_parameters
    )
