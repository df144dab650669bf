"""Applies the defaults of a CRD schema to custom resources.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/schema/defaulting/algorithm.go.
"""

from collections.abc import Callable
from typing import Any

from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import schemas

#: Fills defaults into a value, in place.
type Defaulter = Callable[[Any], None]


def copy_json(value: Any) -> Any:
    """A deep copy of a JSON value."""
    if isinstance(value, dict):
        return {key: copy_json(child) for key, child in value.items()}
    if isinstance(value, list):
        return [copy_json(child) for child in value]
    return value


def has_defaults(schema: Object) -> bool:
    return schemas.has_match_outside_junctors(schema, lambda node: node.get("default") is not None)


def compile_root_defaulter(schema: Object) -> Defaulter | None:
    """Compiles a defaulting function, or returns None if the schema has no defaults."""
    return _compile_defaulter(schema) if has_defaults(schema) else None


def _compile_defaulter(schema: Object) -> Defaulter:
    properties = schemas.properties(schema)
    defaults = [
        (name, field["default"], bool(field.get("nullable")))
        for name, field in properties.items()
        if field.get("default") is not None
    ]
    # Descend only into fields that have defaults.
    nested_defaulters = {
        name: _compile_defaulter(field) for name, field in properties.items() if _has_nested_defaults(field)
    }
    value_schema, item_schema = schemas.additional_properties(schema), schemas.items(schema)
    value_defaulter = _compile_member_defaulter(value_schema)
    item_defaulter = _compile_member_defaulter(item_schema)

    def apply_defaults(value: Any) -> None:
        if isinstance(value, dict):
            for name, default, nullable in defaults:
                if name not in value or (value[name] is None and not nullable):
                    value[name] = copy_json(default)
            for name, defaulter in nested_defaulters.items():
                child = value.get(name)
                if child is not None:
                    defaulter(child)
            if value_defaulter is not None:
                for key in [key for key in value if key not in properties]:
                    value_defaulter(value, key)
        elif isinstance(value, list) and item_defaulter is not None:
            for index in range(len(value)):
                item_defaulter(value, index)

    return apply_defaults


def _has_nested_defaults(schema: Object) -> bool:
    if schema.get("default") is None:
        return has_defaults(schema)
    return has_defaults({**schema, "default": None})


def _compile_member_defaulter(schema: Object | None) -> Callable[[Any, Any], None] | None:
    """Compiles defaulting for map values or list items. The default replaces a disallowed null."""
    if schema is None or not has_defaults(schema):
        return None
    default, nullable = schema.get("default"), bool(schema.get("nullable"))
    defaulter = _compile_defaulter(schema)

    def default_member(container: Any, key: Any) -> None:
        if container[key] is None and not nullable:
            container[key] = copy_json(default)
        if container[key] is not None:
            defaulter(container[key])

    return default_member
