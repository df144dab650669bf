"""Keywords and helpers for CRD schemas, which are kept as plain dicts."""

from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from control_plane.api.meta import Object

PRESERVE = "x-kubernetes-preserve-unknown-fields"
EMBEDDED = "x-kubernetes-embedded-resource"
INT_OR_STRING = "x-kubernetes-int-or-string"
LIST_TYPE = "x-kubernetes-list-type"
LIST_MAP_KEYS = "x-kubernetes-list-map-keys"
MAP_TYPE = "x-kubernetes-map-type"
VALIDATIONS = "x-kubernetes-validations"

#: The fields that every kind has.
META_FIELDS = frozenset(("apiVersion", "kind", "metadata"))
NUMBER_FORMATS = {"integer": ("int32", "int64"), "number": ("float", "double")}

_SCHEMA_LIST_KEYWORDS = ("allOf", "anyOf", "oneOf")
_SCHEMA_MAP_KEYWORDS = ("properties", "patternProperties", "definitions")
_encode = msgspec.json.Encoder().encode


def properties(schema: Object) -> dict[str, Object]:
    result: dict[str, Object] = schema.get("properties") or {}
    return result


def items(schema: Object) -> Object | None:
    """The schema of a list's items; None where there is none, or several."""
    result = schema.get("items")
    return result if isinstance(result, dict) else None


def additional_properties(schema: Object) -> Object | None:
    """The schema of the values of a map; None where it is not given as a schema."""
    result = schema.get("additionalProperties")
    return result if isinstance(result, dict) else None


def allows_additional_properties(schema: Object) -> bool:
    """Whether ``additionalProperties`` is there at all, and not false."""
    result = schema.get("additionalProperties")
    return isinstance(result, dict) or result is True


def effective_format(schema: Object) -> str:
    """The format, unless it is one that the schema's type cannot have."""
    name: str = schema.get("format") or ""
    schema_type = schema.get("type") or "string"
    return name if schema_type == "string" or name in NUMBER_FORMATS.get(schema_type, ()) else ""


def walk(schema: Any) -> Iterator[Object]:
    """The schema and every schema in it."""
    pending_schemas: list[Any] = [schema]
    while pending_schemas:
        current_schema = pending_schemas.pop()
        if not isinstance(current_schema, dict):
            continue
        yield current_schema
        item_schema = current_schema.get("items")
        pending_schemas += item_schema if isinstance(item_schema, list) else [item_schema]
        pending_schemas += [
            current_schema.get("additionalProperties"),
            current_schema.get("additionalItems"),
            current_schema.get("not"),
        ]
        for name in _SCHEMA_LIST_KEYWORDS:
            pending_schemas += current_schema.get(name) or ()
        for name in _SCHEMA_MAP_KEYWORDS:
            pending_schemas += (current_schema.get(name) or {}).values()
        pending_schemas += (current_schema.get("dependencies") or {}).values()


def has_matching_subschema(schema: Any, predicate: Callable[[Object], bool]) -> bool:
    """Whether the predicate holds for the schema or any subschema."""
    return any(predicate(subschema) for subschema in walk(schema))


def has_match_outside_junctors(schema: Object | None, predicate: Callable[[Object], bool]) -> bool:
    """Like ``has_matching_subschema``, but skips allOf, anyOf, oneOf and not."""
    if schema is None:
        return False
    pending_schemas = [schema]
    while pending_schemas:
        current_schema = pending_schemas.pop()
        if predicate(current_schema):
            return True
        pending_schemas += properties(current_schema).values()
        pending_schemas += [
            subschema
            for subschema in (items(current_schema), additional_properties(current_schema))
            if subschema is not None
        ]
    return False


def is_unchanged(new: Any, old: Any) -> bool:
    """A quick and stricter ``is_json_equal``: the order of keys and the form of numbers count too."""
    return new is old or (new == old and _encode(new) == _encode(old))


def is_json_equal(left: Any, right: Any) -> bool:
    """Equality of JSON values: true is not 1, and 1 is 1.0 (numbers are compared as numbers)."""
    if isinstance(left, bool) or isinstance(right, bool):
        return left is right
    if isinstance(left, dict):
        return (
            isinstance(right, dict)
            and left.keys() == right.keys()
            and all(is_json_equal(value, right[key]) for key, value in left.items())
        )
    if isinstance(left, list):
        return isinstance(right, list) and len(left) == len(right) and all(map(is_json_equal, left, right))
    return bool(left == right)


def is_same_value(schema: Object, new: Any, old: Any) -> bool:
    """Whether an update leaves a value as it was, for ratcheting. The order in a map list does not count."""
    if isinstance(new, dict) and isinstance(old, dict):
        fields, values = properties(schema), additional_properties(schema) or {}
        return new.keys() == old.keys() and all(
            is_same_value(fields.get(name, values), child, old[name]) for name, child in new.items()
        )
    if isinstance(new, list) and isinstance(old, list) and schema.get(LIST_TYPE) == "map":
        keys, item_schema = schema.get(LIST_MAP_KEYS) or (), items(schema) or {}

        def sort_key(item: Any) -> bytes:
            return _encode([item.get(key) for key in keys]) if isinstance(item, dict) else b""

        return len(new) == len(old) and all(
            is_same_value(item_schema, *pair)
            for pair in zip(sorted(new, key=sort_key), sorted(old, key=sort_key), strict=True)
        )
    return is_json_equal(new, old)
