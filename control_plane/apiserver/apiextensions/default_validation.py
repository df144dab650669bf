"""Validates the default values in a CRD schema against that schema.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/schema/defaulting/validation.go.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from control_plane.api.errors import FieldError, field_invalid
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import (
    defaulting,
    embedded,
    listtypes,
    pruning,
    schemas,
    value_validation,
)


def validate(schema: Object, path: str, *, pruned: bool = True) -> Iterator[FieldError]:
    """Yields the errors in a schema's defaults. With ``pruned``, unknown fields are errors too."""
    default = schema.get("default")
    if default is not None:
        yield from _validate_default(schema, f"{path}.default", pruned)
    # Upstream does not check defaults under additionalProperties.
    item = schemas.items(schema)
    if item is not None:
        yield from validate(item, f"{path}.items", pruned=pruned)
    for name, field in schemas.properties(schema).items():
        yield from validate(field, f"{path}.properties[{name}]", pruned=pruned)


def _relativize_message(message: str, field: str, path: str) -> str:
    return message.replace(f"{field} in body", f"{field.removeprefix(path).removeprefix('.')} in body")


def _validate_default(schema: Object, path: str, check_pruning: bool) -> Iterator[FieldError]:
    default = schema["default"]
    pruned_default = defaulting.copy_json(default)
    if check_pruning and isinstance(pruned_default, (dict, list)):
        pruner = (
            pruning.compile_root_pruner(schema)
            if schema.get(schemas.EMBEDDED)
            else pruning.compile_nested_pruner(schema)
        )
        pruner(pruned_default, "", [])
        if pruned_default != default:
            yield field_invalid(path, default, "must not have unknown fields")
    field_errors: list[FieldError] = []
    check = embedded.compile_embedded_validator(schema)
    if check is not None:
        check(default, field_errors)
    if field_errors:
        for error in field_errors:
            yield msgspec.structs.replace(error, field=f"{path}.{error.field.removeprefix('.')}")
        return
    value_validation.compile_root_schema(schema)(default, path, field_errors, value_validation.MISSING)
    # Messages use paths relative to the default value.
    field_errors = [
        msgspec.structs.replace(error, message=_relativize_message(error.message, error.field, path))
        for error in field_errors
    ]
    list_type_validator = listtypes.compile_list_type_validator(schema)
    if list_type_validator is not None:
        list_type_validator(default, path, field_errors)
    if not field_errors and schemas.has_match_outside_junctors(
        schema, lambda node: bool(node.get(schemas.VALIDATIONS))
    ):
        from control_plane.apiserver.apiextensions import cel_rules

        field_errors += cel_rules.compile_nested_rules(schema).validate(default, None, path)
    yield from field_errors
