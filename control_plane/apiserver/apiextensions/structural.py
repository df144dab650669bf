"""Checks that a schema is structural: each field has a type outside allOf, anyOf, oneOf and not.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/schema/validation.go; KEP
sig-api-machinery/20190425-structural-openapi.
"""

from collections.abc import Iterator
from typing import Any

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import schemas
lazy from control_plane.lib.cel import errors as cel_errors
lazy from control_plane.lib.cel import regex

_INT_OR_STRING = [{"type": "integer"}, {"type": "string"}]
_ROOT, _ITEM, _FIELD = "root", "item", "field"
_MISSING_TYPE_MESSAGES = {
    _ROOT: "must not be empty at the root",
    _ITEM: "must not be empty for specified array items",
    _FIELD: "must not be empty for specified object fields",
}
#: Fields that are forbidden inside a logical junctor, and their error messages.
_FORBIDDEN = (
    ("type", "must be empty to be structural"),
    ("additionalProperties", "must be undefined to be structural"),
    ("default", "must be undefined to be structural"),
    ("title", "must be empty to be structural"),
    ("description", "must be empty to be structural"),
    ("nullable", "must be false to be structural"),
    (schemas.PRESERVE, "must be false to be structural"),
    (schemas.EMBEDDED, "must be false to be structural"),
    (schemas.INT_OR_STRING, "must be false to be structural"),
    (schemas.LIST_MAP_KEYS, "must be empty to be structural"),
    (schemas.LIST_TYPE, "must be undefined to be structural"),
    (schemas.MAP_TYPE, "must be undefined to be structural"),
    (schemas.VALIDATIONS, "must be empty to be structural"),
)
#: Present even when false or empty, because of their type upstream.
_POINTER_FIELDS = frozenset(("additionalProperties", "default", schemas.LIST_TYPE, schemas.MAP_TYPE))


def validate(schema: Object, path: str) -> list[FieldError]:
    field_errors = [*_validate_invariants(schema, _ROOT, path), *_validate_completeness(schema, path)]
    return sorted(field_errors, key=str)


def _validate_invariants(schema: Object, level: str, path: str) -> Iterator[FieldError]:
    schema_type = schema.get("type") or ""
    item, value = schemas.items(schema), schemas.additional_properties(schema)
    fields = schemas.properties(schema)
    if schema_type == "array" and item is None:
        yield errors.field_required(f"{path}.items", "must be specified")
    if item is not None:
        yield from _validate_invariants(item, _ITEM, f"{path}.items")
    for name, field in fields.items():
        yield from _validate_invariants(field, _FIELD, f"{path}.properties[{name}]")
    if schema.get("additionalProperties") is not None:
        if level == _ROOT:
            yield errors.field_forbidden(f"{path}.additionalProperties", "must not be used at the root")
        if value is not None:
            yield from _validate_invariants(value, _FIELD, f"{path}.additionalProperties")
    yield from _validate_extensions(schema, path)
    skip_any = schema.get("anyOf") == _INT_OR_STRING
    all_of = schema.get("allOf") or []
    skip_all = bool(all_of) and all_of[0].get("anyOf") == _INT_OR_STRING
    yield from _validate_value_validation(schema, skip_any, skip_all, path)
    is_embedded = bool(schema.get(schemas.EMBEDDED))
    if is_embedded and schema_type != "object":
        text = "must be object if x-kubernetes-embedded-resource is true"
        yield _wrong_type_error(path, schema_type, text)
    elif not schema_type and not schema.get(schemas.INT_OR_STRING) and not schema.get(schemas.PRESERVE):
        yield errors.field_required(f"{path}.type", _MISSING_TYPE_MESSAGES[level])
    if is_embedded and schema.get("additionalProperties") is not None:
        text = "must not be used if x-kubernetes-embedded-resource is set"
        yield errors.field_forbidden(f"{path}.additionalProperties", text)
    if level == _ROOT and schema_type and schema_type != "object":
        yield errors.field_invalid(f"{path}.type", schema_type, "must be object at the root")
    yield from _validate_metadata_schema(schema, level, path)
    if is_embedded and not schema.get(schemas.PRESERVE) and not fields:
        text = (
            "must not be empty if x-kubernetes-embedded-resource is true without "
            "x-kubernetes-preserve-unknown-fields"
        )
        yield errors.field_required(f"{path}.properties", text)


def _wrong_type_error(path: str, schema_type: str, text: str) -> FieldError:
    if not schema_type:
        return errors.field_required(f"{path}.type", text)
    return errors.field_invalid(f"{path}.type", schema_type, text)


def _validate_extensions(schema: Object, path: str) -> Iterator[FieldError]:
    if not schema.get(schemas.INT_OR_STRING):
        return
    for name in (schemas.PRESERVE, schemas.EMBEDDED):
        if schema.get(name):
            text = "must be false if x-kubernetes-int-or-string is true"
            yield errors.field_invalid(f"{path}.{name}", True, text)


def _validate_metadata_schema(schema: Object, level: str, path: str) -> Iterator[FieldError]:
    is_resource = level == _ROOT or bool(schema.get(schemas.EMBEDDED))
    fields = schemas.properties(schema)
    for name in ("kind", "apiVersion"):
        if is_resource and name in fields and fields[name].get("type") != "string":
            field_path = f"{path}.properties[{name}].type"
            yield errors.field_invalid(field_path, fields[name].get("type") or "", "must be string")
    metadata = fields.get("metadata")
    if metadata is None:
        return
    field_path = f"{path}.properties[metadata]"
    if is_resource and metadata.get("type") != "object":
        yield errors.field_invalid(f"{field_path}.type", metadata.get("type") or "", "must be object")
    if level == _ROOT:
        property_names = set(schemas.properties(metadata))
        other_keywords = {
            key: value
            for key, value in metadata.items()
            if key not in ("type", "default")
            and not (key == "properties" and property_names <= {"name", "generateName"})
        }
        if any(other_keywords.values()):
            text = (
                "must not specify anything other than name and generateName, but metadata is implicitly "
                "specified"
            )
            yield errors.field_forbidden(field_path, text)


def _validate_value_validation(
    schema: Object, skip_any: bool, skip_first_all: bool, path: str
) -> Iterator[FieldError]:
    if not skip_any:
        for index, subschema in enumerate(schema.get("anyOf") or ()):
            yield from _validate_nested_value_validation(subschema, False, f"{path}.anyOf[{index}]")
    for index, subschema in enumerate(schema.get("allOf") or ()):
        yield from _validate_nested_value_validation(
            subschema, skip_first_all and not index, f"{path}.allOf[{index}]"
        )
    for index, subschema in enumerate(schema.get("oneOf") or ()):
        yield from _validate_nested_value_validation(subschema, False, f"{path}.oneOf[{index}]")
    if isinstance(schema.get("not"), dict):
        yield from _validate_nested_value_validation(schema["not"], False, f"{path}.not")
    pattern = schema.get("pattern")
    if pattern:
        problem = pattern_syntax_error(pattern)
        if problem:
            text = f"must be a valid regular expression, but isn't: {problem}"
            yield errors.field_invalid(f"{path}.pattern", pattern, text)


def pattern_syntax_error(pattern: str) -> str:
    """Returns the syntax error of a regular expression, or an empty string."""
    try:
        regex.compile_pattern(pattern)
    except cel_errors.EvaluationError as error:
        return str(error)
    return ""


def _validate_nested_value_validation(schema: Any, skip_any: bool, path: str) -> Iterator[FieldError]:
    if not isinstance(schema, dict):
        return
    yield from _validate_value_validation(schema, skip_any, False, path)
    item = schemas.items(schema)
    if item is not None:
        yield from _validate_nested_value_validation(item, False, f"{path}.items")
    for name, field in schemas.properties(schema).items():
        yield from _validate_nested_value_validation(field, False, f"{path}.properties[{name}]")
    for name, text in _FORBIDDEN:
        value = schema.get(name)
        if value or (value is not None and name in _POINTER_FIELDS):
            yield errors.field_forbidden(f"{path}.{name}", text)
    if "metadata" in schemas.properties(schema):
        field_path = f"{path}.properties[metadata]"
        yield errors.field_forbidden(field_path, "must not be specified in a nested context")


def _validate_completeness(schema: Object, path: str) -> Iterator[FieldError]:
    """Requires fields inside junctors to be declared outside too. Upstream only checks the root's."""
    yield from _validate_junctor_completeness(schema, schema, path, path)


def _validate_junctor_completeness(
    values: Object, schema: Object, path: str, junctor_path: str
) -> Iterator[FieldError]:
    if isinstance(values.get("not"), dict):
        yield from _validate_nested_completeness(values["not"], schema, path, f"{junctor_path}.not")
    for name in ("allOf", "anyOf", "oneOf"):
        for index, subschema in enumerate(values.get(name) or ()):
            yield from _validate_nested_completeness(
                subschema, schema, path, f"{junctor_path}.{name}[{index}]"
            )


def _validate_nested_completeness(
    values: Any, schema: Object | None, path: str, junctor_path: str
) -> Iterator[FieldError]:
    if not isinstance(values, dict):
        return
    if schema is None:
        yield errors.field_required(path, f"because it is defined in {junctor_path}")
        return
    yield from _validate_junctor_completeness(values, schema, path, junctor_path)
    item = schemas.items(values)
    if item is not None:
        yield from _validate_nested_completeness(
            item, schemas.items(schema), f"{path}.items", f"{junctor_path}.items"
        )
    properties = schemas.properties(schema)
    for name, field in schemas.properties(values).items():
        suffix = f"properties[{name}]"
        yield from _validate_nested_completeness(
            field, properties.get(name), f"{path}.{suffix}", f"{junctor_path}.{suffix}"
        )
