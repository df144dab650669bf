"""Converts schemas to CEL types, and JSON to values of those types.

Values need conversion only for times, bytes, doubles written as integers, nullable fields, and unordered set
or map lists. Most schemas need no converter.

Source: k8s.io/apiserver/pkg/cel/common/{schemas,values}.go, pkg/cel/escaping.go, pkg/cel/types.go.
"""

import base64
import binascii
import datetime
import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Any, Final

from control_plane.api import memo
from control_plane.api import schema as definitions
from control_plane.lib.cel import errors, limits, string_formats, types, values
from control_plane.lib.cel.types import Type

type Converter = Callable[[Any], Any]
_RESERVED: Final = frozenset(
    (
        "true",
        "false",
        "null",
        "in",
        "as",
        "break",
        "const",
        "continue",
        "else",
        "for",
        "function",
        "if",
        "import",
        "let",
        "loop",
        "package",
        "namespace",
        "return",
        "var",
        "void",
        "while",
    )
)
_ESCAPES: Final = {"__": "__underscores__", ".": "__dot__", "-": "__dash__", "/": "__slash__"}
_ESCAPED: Final = re.compile(r"__|[.\-/]")
_NAME: Final = re.compile(r"[A-Za-z_.\-/][A-Za-z0-9_.\-/]*")
_STRING_SCHEMA: Final[dict[str, Any]] = {"type": "string"}
#: The maximum length of an object's name. generateName must leave at least one character for the suffix.
_NAME_MAX_LENGTH: Final = 253


@memo.bounded_cache(4096)
def escape_property_name(name: str) -> str | None:
    """A property's name as an identifier; None if it cannot be one."""
    if name in _RESERVED:
        return f"__{name}__"
    if not _NAME.fullmatch(name):
        return None
    return _ESCAPED.sub(lambda match: _ESCAPES[match[0]], name)


def object_type(
    name: str, fields: Mapping[str, Type], *, min_size: int = 2, schema: Mapping[str, Any] | None = None
) -> Type:
    escaped_fields: dict[str, Type] = {}
    names: dict[str, str] = {}
    for field, type_ in fields.items():
        identifier = escape_property_name(field)
        if identifier is not None:
            escaped_fields[identifier] = type_
            if identifier != field:
                names[identifier] = field
    return Type("struct", name, fields=escaped_fields, names=names, min_size=min_size, schema=schema)


def from_schema(
    schema: Mapping[str, Any], *, is_resource_root: bool = False, name: str = "object"
) -> Type | None:
    """The declared type of an OpenAPI v3 or structural schema; None if expressions cannot see such values.

    Roots of resources have apiVersion, kind and metadata.name and .generateName, whatever the schema says.
    """
    if schema.get("x-kubernetes-int-or-string"):
        length = schema.get("maxLength")
        max_length = limits.MAX_REQUEST_SIZE_BYTES - 2 if length is None else max(length, 0) * 4
        return Type("dyn", max_elements=max_length, min_size=1)
    schema_type = schema.get("type")
    if is_resource_root:
        schema = _with_type_and_object_meta(schema)
    match schema_type:
        case "array":
            return _list_schema_type(schema, name)
        case "object":
            return _object_schema_type(schema, name)
        case "string":
            return _string_schema_type(schema)
        case "boolean":
            return Type("bool", min_size=limits.MIN_BOOL_SIZE)
        case "number":
            return Type("double", min_size=limits.MIN_NUMBER_SIZE)
        case "integer":
            return Type("int", min_size=limits.MIN_NUMBER_SIZE)
    return None


def _with_type_and_object_meta(schema: Mapping[str, Any]) -> Mapping[str, Any]:
    """Adds apiVersion, kind, metadata.name and metadata.generateName to a resource's root schema.

    Unless the schema already declares all four, its other metadata fields are hidden.
    """
    properties = schema.get("properties") or {}
    metadata = properties.get("metadata") or {}
    names = metadata.get("properties") or {}
    string_fields = (
        properties.get("kind"),
        properties.get("apiVersion"),
        names.get("name"),
        names.get("generateName"),
    )
    if metadata.get("type") == "object" and all(
        (text or {}).get("type") == "string" for text in string_fields
    ):
        return schema
    name_schemas = {
        "name": _capped_string_schema(names.get("name"), _NAME_MAX_LENGTH),
        "generateName": _capped_string_schema(names.get("generateName"), _NAME_MAX_LENGTH - 1),
    }
    return {
        **schema,
        "properties": {
            **properties,
            "kind": _STRING_SCHEMA,
            "apiVersion": _STRING_SCHEMA,
            "metadata": {"type": "object", "properties": name_schemas},
        },
    }


def _capped_string_schema(schema: Any, max_length: int) -> Mapping[str, Any]:
    length = (schema or {}).get("maxLength")
    return {"type": "string", "maxLength": max_length if length is None else min(length, max_length)}


def _nested_schema_type(schema: Mapping[str, Any], name: str) -> Type | None:
    is_embedded = bool(schema.get("x-kubernetes-embedded-resource"))
    return from_schema(schema, is_resource_root=is_embedded, name=name)


def _list_schema_type(schema: Mapping[str, Any], name: str) -> Type | None:
    items = schema.get("items")
    element = _nested_schema_type(items, f"{name}.@idx") if isinstance(items, Mapping) else None
    if element is None:
        return None
    max_items = schema.get("maxItems")
    if max_items is None:
        max_items = (limits.MAX_REQUEST_SIZE_BYTES - 2) // (element.min_size + 1)
    return Type("list", "list", (element,), max_elements=max(max_items, 0), min_size=2, schema=schema)


def _object_schema_type(schema: Mapping[str, Any], name: str) -> Type | None:
    additional_schema = schema.get("additionalProperties")
    if isinstance(additional_schema, Mapping):
        value = _nested_schema_type(additional_schema, f"{name}.@elem")
        if value is None:
            return None
        max_properties = schema.get("maxProperties")
        if max_properties is None:
            max_properties = (limits.MAX_REQUEST_SIZE_BYTES - 2) // (value.min_size + 6)
        # Upstream gives keys no size, so reading one is free in an estimate.
        return Type("map", "map", (types.STRING, value), max_elements=max(max_properties, 0), min_size=2)
    required_fields = set(schema.get("required") or ())
    fields: dict[str, Type] = {}
    min_size = 2
    for field, property_ in (schema.get("properties") or {}).items():
        type_ = _nested_schema_type(property_, f"{name}.{escape_property_name(field) or field}")
        if type_ is not None:
            fields[field] = type_
            if field in required_fields and property_.get("default") is None:
                min_size += len(field) + type_.min_size + 4
    return object_type(name, fields, min_size=min_size, schema=schema)


def _string_schema_type(schema: Mapping[str, Any]) -> Type:
    length = schema.get("maxLength")
    max_length = limits.MAX_REQUEST_SIZE_BYTES - 2
    match schema.get("format"):
        case "byte":
            max_length = max_length if length is None else max(length, 0)
            return Type("bytes", max_elements=max_length, min_size=limits.MIN_STRING_SIZE)
        case "duration":
            return Type(
                "duration",
                max_elements=limits.MAX_DURATION_SIZE_JSON,
                min_size=limits.MIN_DURATION_SIZE_JSON,
                schema=schema,
            )
        case "date":
            size = limits.JSON_DATE_SIZE
            return Type("timestamp", max_elements=size, min_size=size, schema=schema)
        case "date-time":
            return Type(
                "timestamp",
                max_elements=limits.MAX_DATETIME_SIZE_JSON,
                min_size=limits.MIN_DATETIME_SIZE_JSON,
                schema=schema,
            )
    if length is not None:
        max_length = max(length, 0) * 4
    elif schema.get("enum"):
        max_length = max((len(v.encode()) for v in schema["enum"] if isinstance(v, str)), default=0)
    return Type("string", max_elements=max_length, min_size=limits.MIN_STRING_SIZE)


# --- built-in kinds ---


class _LazyFields(Mapping[str, Type]):
    """The fields of a built-in type, converted lazily because kinds are large."""

    def __init__(self, definition: str) -> None:
        self._fields = {
            escape_property_name(name) or name: field
            for name, field in definitions.fields_of_definition(definition).items()
        }

    def __getitem__(self, name: str) -> Type:
        return _field_type(self._fields[name].type)

    def __iter__(self) -> Iterator[str]:
        return iter(self._fields)

    def __len__(self) -> int:
        return len(self._fields)


_FORMS: Final[dict[str, Type]] = {
    "string": types.STRING,
    "int32": types.INT,
    "int64": types.INT,
    "bool": types.BOOL,
    "double": types.DOUBLE,
    "bytes": types.BYTES,
    "time": types.TIMESTAMP,
    "micro_time": types.TIMESTAMP,
    "quantity": types.STRING,
    "int_or_string": types.DYN,
    "any": types.DYN,
}


def from_definition(definition: str) -> Type | None:
    """The declared type of a built-in kind, for instance `io.k8s.api.apps.v1.Deployment`."""
    if definition not in definitions.definitions():
        return None
    return _field_type(definitions.type_of(definition))


@cache
def _definition_type(definition_name: str) -> Type:
    names = {
        escaped_name: name
        for name in definitions.fields_of_definition(definition_name)
        if (escaped_name := escape_property_name(name) or name) != name
    }
    return Type("struct", definition_name, fields=_LazyFields(definition_name), names=names)


def _field_type(type_: definitions.Type) -> Type:
    if type_.form == "object":
        return _definition_type(type_.definition)
    if type_.element is not None:
        element = _field_type(type_.element)
        if type_.form == "list":
            return types.list_of(element)
        return types.map_of(types.STRING, element)
    return _FORMS[type_.form]


# --- JSON to values ---


def json_converter(type_: Type) -> Converter | None:
    """Returns a function that converts JSON to the type, or None if no conversion is needed."""
    match type_.kind:
        case "timestamp":
            return _date_to_timestamp if (type_.schema or {}).get("format") == "date" else _to_timestamp
        case "duration":
            return _to_duration
        case "bytes":
            return _decode_base64
        case "double":
            return lambda value: float(value) if type(value) is int else value
        case "int":
            return None
        case "list":
            return _list_converter(type_)
        case "map":
            convert_item = json_converter(type_.parameters[1])
            return None if convert_item is None else _map_converter(convert_item)
        case "struct" if isinstance(type_.fields, dict):
            return _object_converter(type_)
    return None


def _list_converter(type_: Type) -> Converter | None:
    convert_item = json_converter(type_.parameters[0])
    schema = type_.schema or {}
    list_type = schema.get("x-kubernetes-list-type")
    keys = tuple(schema.get("x-kubernetes-list-map-keys") or ())
    if convert_item is None and list_type not in ("set", "map"):
        return None

    def convert(value: Any) -> Any:
        if not isinstance(value, list):
            return value
        items = value if convert_item is None else [convert_item(item) for item in value]
        if list_type == "set":
            return values.SetList(items)
        if list_type == "map":
            map_list = values.MapList(items)
            map_list.keys = keys
            return map_list
        return items

    return convert


def _map_converter(convert_item: Converter) -> Converter:
    def convert(value: Any) -> Any:
        if not isinstance(value, dict):
            return value
        return {key: convert_item(item) for key, item in value.items()}

    return convert


def _object_converter(type_: Type) -> Converter | None:
    assert type_.fields is not None
    fields = {
        type_.json_field_names.get(name, name): convert
        for name, field in type_.fields.items()
        if (convert := json_converter(field)) is not None
    }
    properties = (type_.schema or {}).get("properties") or {}
    nullable_names = [name for name, field in properties.items() if field.get("nullable")]
    if not fields and not nullable_names:
        return None

    def convert_fields(value: Any) -> Any:
        if not isinstance(value, dict):
            return value
        converted_fields = {name: fields[name](value[name]) for name in fields if name in value}
        null_names = [name for name in nullable_names if value.get(name, True) is None]
        if not converted_fields and not null_names:
            return value
        converted = {**value, **converted_fields}
        # Expressions take a null field for an absent one, but an object with it differs from one without.
        for name in null_names:
            converted[f"\0{name}"] = converted.pop(name)
        return converted

    return convert_fields


def _to_timestamp(value: Any) -> Any:
    try:
        return string_formats.parse_date_time(value) if isinstance(value, str) else value
    except ValueError, errors.EvaluationError:
        return value


def _date_to_timestamp(value: Any) -> Any:
    try:
        day = datetime.datetime.strptime(value, "%Y-%m-%d").replace(tzinfo=datetime.UTC)
    except TypeError, ValueError:
        return value
    return values.Timestamp(int(day.timestamp()) * values.SECOND)


def _to_duration(value: Any) -> Any:
    try:
        return string_formats.parse_duration(value) if isinstance(value, str) else value
    except ValueError:
        return value


def _decode_base64(value: Any) -> Any:
    try:
        return base64.b64decode(value, validate=True)
    except TypeError, ValueError, binascii.Error:
        return value
