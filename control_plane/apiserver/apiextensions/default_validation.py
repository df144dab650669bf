"""Validates the default values in a CRD schema against that schema.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/schema/defaulting/validation.go.
"""

from collections.abc import Iterator

from control_plane.api.errors import FieldError, field_invalid
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import (
    defaulting,
    embedded,
    pruning,
    schemas,
    value_validation,
)
lazy from control_plane.apiserver.apiextensions import cel_rules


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


def _validate_default(schema: Object, path: str, check_pruning: bool) -> Iterator[FieldError]:
    default = schema["default"]
    if check_pruning and isinstance(default, (dict, list)):
        unknown_paths: list[str] = []
        pruning.compile_nested_pruner(schema)(defaulting.copy_json(default), "", unknown_paths)
        if unknown_paths:
            yield field_invalid(path, default, "must not have unknown fields")
    field_errors: list[FieldError] = []
    check = embedded.compile_embedded_validator(schema)
    if check is not None:
        check(default, field_errors)
    if not field_errors:
        # Upstream does not check the type of such a default.
        untyped_schema = defaulting.copy_json(schema)
        for subschema in schemas.walk(untyped_schema):
            subschema.pop(schemas.INT_OR_STRING, None)
        value_validation.compile_root_schema(untyped_schema)(
            default, "", field_errors, value_validation.MISSING
        )
    yield from value_validation.below(path, field_errors)
    if not field_errors and schemas.has_match_outside_junctors(
        schema, lambda node: bool(node.get(schemas.VALIDATIONS))
    ):
        rules = cel_rules.compile_nested_rules(schema)
        # A default must be valid both in an update that keeps it and in a new object.
        yield from rules.validate(default, default, path, ratchet=False) or rules.validate(
            default, None, path
        )
