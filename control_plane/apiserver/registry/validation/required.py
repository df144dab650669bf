"""Schema-based validation of required fields, for kinds with little or no validation code.

Source: the OpenAPI definitions' ``required`` lists, which stand for upstream's "Required value" checks.
"""

from collections.abc import Callable
from functools import cache
from typing import Any

from control_plane.api import errors, schema
from control_plane.api.errors import FieldError
from control_plane.api.meta import GroupVersionKind, Object

type Check = Callable[[Any, str, list[FieldError]], None]
#: Status is written by controllers and is not checked here; metadata has its own validation.
_SKIPPED_FIELDS = frozenset(("status", "metadata"))


@cache
def _required_field_set(definition_name: str) -> frozenset[str]:
    return frozenset(schema.required_fields(definition_name))


@cache
def _fields_to_traverse(definition_name: str) -> tuple[tuple[str, schema.Type], ...]:
    """Returns the fields that contain required fields. The others need no traversal."""
    return tuple(
        (name, field.type)
        for name, field in schema.fields_of_definition(definition_name).items()
        if name not in _SKIPPED_FIELDS
        and _contains_required_fields(field.type, frozenset((definition_name,)))
    )


def _element_definition(type_: schema.Type) -> str:
    while type_.element is not None:
        type_ = type_.element
    return type_.definition


def _contains_required_fields(type_: schema.Type, seen: frozenset[str]) -> bool:
    definition_name = _element_definition(type_)
    if not definition_name or definition_name in seen or definition_name == schema.JSON_SCHEMA_PROPS:
        return False
    if _required_field_set(definition_name):
        return True
    return any(
        _contains_required_fields(field.type, seen | {definition_name})
        for name, field in schema.fields_of_definition(definition_name).items()
        if name not in _SKIPPED_FIELDS
    )


def _validate_required_fields(
    obj: Object, definition_name: str, path: str, field_errors: list[FieldError]
) -> None:
    prefix = f"{path}." if path else ""
    for name in schema.required_fields(definition_name):
        value = obj.get(name)
        if (value is None or value == "") and not _can_be_null(definition_name, name):
            field_errors.append(errors.field_required(prefix + name))
    for name, type_ in _fields_to_traverse(definition_name):
        value = obj.get(name)
        if value:
            _validate_nested_value(value, type_, prefix + name, field_errors)


def _can_be_null(definition_name: str, name: str) -> bool:
    """Go clients write null for empty lists and maps that are marked required: they mean the zero value."""
    type_form = schema.fields_of_definition(definition_name)[name].type.form
    return type_form not in ("string", "object", "quantity", "bytes")


def _validate_nested_value(value: Any, type_: schema.Type, path: str, field_errors: list[FieldError]) -> None:
    if type_.form == "list" and type_.element is not None:
        for index, item in enumerate(value):
            if item is not None:
                _validate_nested_value(item, type_.element, f"{path}[{index}]", field_errors)
    elif type_.form == "map" and type_.element is not None:
        for key, item in value.items():
            if item is not None:
                _validate_nested_value(item, type_.element, f"{path}[{key}]", field_errors)
    elif type_.form == "object" and type_.definition != schema.JSON_SCHEMA_PROPS:
        _validate_required_fields(value, type_.definition, path, field_errors)


@cache
def build_validator(kind: GroupVersionKind) -> Callable[[Object], list[FieldError]]:
    """A function that lists the required fields an object of that kind lacks."""
    definition_name = schema.definition_of(kind)
    if definition_name is None:
        return lambda obj: []

    def validate_object(obj: Object) -> list[FieldError]:
        field_errors: list[FieldError] = []
        _validate_required_fields(obj, definition_name, "", field_errors)
        return field_errors

    return validate_object
