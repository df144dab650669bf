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
        yield from _validate_one(schema, f"{path}.default", pruned)
    # Upstream does not check defaults under additionalProperties.
    item = schemas.items(schema)
    if item is not None:
        yield from validate(item, f"{path}.items", pruned=pruned)
    for name, field in schemas.properties(schema).items():
        yield from validate(field, f"{path}.properties[{name}]", pruned=pruned)


def _relative(message: str, field: str, path: str) -> str:
    return message.replace(f"{field} in body", f"{field.removeprefix(path).removeprefix('.')} in body")


def _validate_one(schema: Object, path: str, pruned: bool) -> Iterator[FieldError]:
    default = schema["default"]
    kept = defaulting.copy_json(default)
    if pruned and isinstance(kept, (dict, list)):
        prune = (
            pruning.compile_root(schema) if schema.get(schemas.EMBEDDED) else pruning.compile_inner(schema)
        )
        prune(kept, "", [])
        if kept != default:
            yield field_invalid(path, default, "must not have unknown fields")
    found: list[FieldError] = []
    check = embedded.compile_check(schema)
    if check is not None:
        check(default, found)
    if found:
        for error in found:
            yield msgspec.structs.replace(error, field=f"{path}.{error.field.removeprefix('.')}")
        return
    value_validation.compile_root(schema)(default, path, found, value_validation.MISSING)
    # Messages use paths relative to the default value.
    found = [
        msgspec.structs.replace(error, message=_relative(error.message, error.field, path)) for error in found
    ]
    unique = listtypes.compile_root(schema)
    if unique is not None:
        unique(default, path, found)
    if not found and schemas.has_outside_junctors(schema, lambda inner: bool(inner.get(schemas.VALIDATIONS))):
        from control_plane.apiserver.apiextensions import cel_rules

        found += cel_rules.compile_inner(schema).validate(default, None, path)
    yield from found
