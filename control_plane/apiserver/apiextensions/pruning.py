"""Prunes unknown fields and disallowed nulls from custom resources.

Compiled to one function for each object or list schema; scalars cost nothing.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/schema/pruning (algorithm.go), schema/defaulting
(prune.go, PruneNonNullableNullsWithoutDefaults).
"""

from collections.abc import Callable
from typing import Any

from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import schemas

#: Characters of a path in a warning. A body can have 300,000 unknown fields below one long key.
_MAX_PATH_LENGTH = 256
#: Takes a value, its path and a list for the pruned paths. Changes the value in place.
type Pruner = Callable[[Any, str, list[str]], None]
_CONTAINERS = (dict, list)
_SCALARS = frozenset((str, int, bool, float))


def compile_root_pruner(schema: Object) -> Pruner:
    """Compiles a pruner for whole objects, which keeps apiVersion, kind and metadata."""
    return _compile_pruner({**schema, schemas.EMBEDDED: True})


def compile_root_predicate(schema: Object) -> Callable[[Any], bool]:
    """Compiles a test that an object has nothing to prune, which needs no paths. It is False if in doubt."""
    return _compile_predicate({**schema, schemas.EMBEDDED: True})


def compile_nested_pruner(schema: Object) -> Pruner:
    """Compiles a pruner for nested values."""
    return _compile_pruner(schema)


def prune_all(value: Any, path: str, unknown: list[str]) -> None:
    """Removes all fields from a value that has no schema."""
    if isinstance(value, dict):
        unknown += [_join_path(path, key) for key in value]
        value.clear()
    elif isinstance(value, list):
        for index, item in enumerate(value):
            if isinstance(item, _CONTAINERS):
                prune_all(item, f"{path}[{index}]", unknown)


def _join_path(path: str, key: str) -> str:
    return (f"{path}.{key}" if path else key)[:_MAX_PATH_LENGTH]


def _should_drop_null(schema: Object) -> bool:
    return not schema.get("nullable") and schema.get("default") is None


def _compile_pruner(schema: Object) -> Pruner:
    properties = schemas.properties(schema)
    fields: dict[str, Pruner | None] = dict.fromkeys(properties)
    drop_null_fields = frozenset(name for name, field in properties.items() if _should_drop_null(field))
    is_embedded = bool(schema.get(schemas.EMBEDDED))
    preserve_unknown = bool(schema.get(schemas.PRESERVE))
    open_map = schemas.allows_additional_properties(schema)
    additional_schema = schemas.additional_properties(schema)
    drops_null_values = additional_schema is not None and _should_drop_null(additional_schema)
    item = schemas.items(schema)
    pruners: dict[str, Pruner] = {}

    def field_pruner(name: str) -> Pruner:
        pruner = fields[name]
        if pruner is None:
            pruner = fields[name] = _compile_pruner(properties[name])
        return pruner

    def map_value_pruner() -> Pruner:
        if "value" not in pruners:
            pruners["value"] = prune_all if additional_schema is None else _compile_pruner(additional_schema)
        return pruners["value"]

    def item_pruner() -> Pruner:
        if "item" not in pruners:
            pruner = prune_all if item is None else _compile_pruner(item)
            if preserve_unknown:
                # List items inherit x-kubernetes-preserve-unknown-fields, except under fields with their own
                # schema.
                pruner = _prune_nothing if item is None else _compile_pruner({**item, schemas.PRESERVE: True})
            pruners["item"] = pruner
        return pruners["item"]

    def prune(value: Any, path: str, unknown_paths: list[str]) -> None:
        if isinstance(value, dict):
            pruned_keys: list[str] = []
            for key, child in value.items():
                if is_embedded and key in schemas.META_FIELDS:
                    continue
                if key in fields:
                    if child is None:
                        if key in drop_null_fields:
                            pruned_keys.append(key)
                    elif isinstance(child, _CONTAINERS):
                        (fields[key] or field_pruner(key))(child, _join_path(path, key), unknown_paths)
                elif open_map:
                    if child is None and drops_null_values:
                        pruned_keys.append(key)
                    elif isinstance(child, _CONTAINERS):
                        map_value_pruner()(child, _join_path(path, key), unknown_paths)
                elif not preserve_unknown:
                    pruned_keys.append(key)
                    unknown_paths.append(_join_path(path, key))
            for key in pruned_keys:
                del value[key]
        elif isinstance(value, list):
            for index, child in enumerate(value):
                if isinstance(child, _CONTAINERS):
                    item_pruner()(child, f"{path}[{index}]", unknown_paths)

    return prune


def _compile_predicate(schema: Object) -> Callable[[Any], bool]:
    properties = schemas.properties(schema)
    kept_names = schemas.META_FIELDS if schema.get(schemas.EMBEDDED) else frozenset()
    preserve_unknown = bool(schema.get(schemas.PRESERVE))
    open_map = schemas.allows_additional_properties(schema)
    item_schema = schemas.items(schema) or {}
    if preserve_unknown:
        item_schema = {**item_schema, schemas.PRESERVE: True}
    field_predicates: dict[str, Callable[[Any], bool]] = {}
    item_predicate: Callable[[Any], bool] | None = None
    value_predicate: Callable[[Any], bool] | None = None

    def is_field_pruned(key: str, child: Any) -> bool:
        nonlocal value_predicate
        if key in kept_names:
            return True
        if key in properties:
            if child is None:
                return not _should_drop_null(properties[key])
            if key not in field_predicates:
                field_predicates[key] = _compile_predicate(properties[key])
            return field_predicates[key](child)
        if not open_map:
            return preserve_unknown
        if child is None:
            value_schema = schemas.additional_properties(schema)
            return value_schema is None or not _should_drop_null(value_schema)
        if value_predicate is None:
            value_predicate = _compile_predicate(schemas.additional_properties(schema) or {})
        return value_predicate(child)

    def is_pruned(value: Any) -> bool:
        nonlocal item_predicate
        if isinstance(value, dict):
            for key, child in value.items():
                if type(child) in _SCALARS and (open_map or key in properties):
                    continue
                predicate = field_predicates.get(key)
                if not (
                    is_field_pruned(key, child) if predicate is None or child is None else predicate(child)
                ):
                    return False
        elif isinstance(value, list):
            if item_predicate is None:
                item_predicate = _compile_predicate(item_schema)
            for child in value:
                if type(child) not in _SCALARS and not item_predicate(child):
                    return False
        return True

    return is_pruned


def _prune_nothing(value: Any, path: str, unknown_paths: list[str]) -> None:
    """Preserves all fields."""
