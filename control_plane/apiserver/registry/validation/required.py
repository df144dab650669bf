"""Schema-based validation of required fields, for kinds with little or no validation code.

Source: the OpenAPI definitions' ``required`` lists, which stand for upstream's "Required value" checks.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from control_plane.api import errors, schema
from control_plane.api.errors import FieldError
from control_plane.api.meta import GroupVersionKind, Object

Check = Callable[[Any, str, list[FieldError]], None]
#: Status is written by controllers and is not checked here; metadata has its own validation.
_NOT_CHECKED = frozenset(("status", "metadata"))


@cache
def _needed(definition: str) -> frozenset[str]:
    return frozenset(schema.required_fields(definition))


@cache
def _interesting(definition: str) -> tuple[tuple[str, schema.Type], ...]:
    """Returns the fields that contain required fields. The others need no traversal."""
    return tuple(
        (name, field.type)
        for name, field in schema.fields(definition).items()
        if name not in _NOT_CHECKED and _reaches(field.type, frozenset((definition,)))
    )


def _definition(type_: schema.Type) -> str:
    while type_.element is not None:
        type_ = type_.element
    return type_.definition


def _reaches(type_: schema.Type, seen: frozenset[str]) -> bool:
    definition = _definition(type_)
    if not definition or definition in seen or definition == schema.JSON_SCHEMA_PROPS:
        return False
    if _needed(definition):
        return True
    return any(
        _reaches(field.type, seen | {definition})
        for name, field in schema.fields(definition).items()
        if name not in _NOT_CHECKED
    )


def _walk(obj: Object, definition: str, path: str, found: list[FieldError]) -> None:
    prefix = f"{path}." if path else ""
    for name in schema.required_fields(definition):
        value = obj.get(name)
        if (value is None or value == "") and not _may_be_empty(definition, name):
            found.append(errors.field_required(prefix + name))
    for name, type_ in _interesting(definition):
        value = obj.get(name)
        if value:
            _descend(value, type_, prefix + name, found)


def _may_be_empty(definition: str, name: str) -> bool:
    """Go clients write null for empty lists and maps that are marked required: they mean the zero value."""
    form = schema.fields(definition)[name].type.form
    return form not in ("string", "object", "quantity", "bytes")


def _descend(value: Any, type_: schema.Type, path: str, found: list[FieldError]) -> None:
    if type_.form == "list" and type_.element is not None:
        for index, item in enumerate(value):
            if item is not None:
                _descend(item, type_.element, f"{path}[{index}]", found)
    elif type_.form == "map" and type_.element is not None:
        for key, item in value.items():
            if item is not None:
                _descend(item, type_.element, f"{path}[{key}]", found)
    elif type_.form == "object" and type_.definition != schema.JSON_SCHEMA_PROPS:
        _walk(value, type_.definition, path, found)


@cache
def checker(kind: GroupVersionKind) -> Callable[[Object], list[FieldError]]:
    """A function that lists the required fields an object of that kind lacks."""
    definition = schema.definition_of(kind)
    if definition is None:
        return lambda obj: []

    def check(obj: Object) -> list[FieldError]:
        found: list[FieldError] = []
        _walk(obj, definition, "", found)
        return found

    return check
