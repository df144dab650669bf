"""Prunes unknown fields and disallowed nulls from custom resources.

Compiled to one function for each object or list schema; scalars cost nothing.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/schema/pruning (algorithm.go), schema/defaulting
(prune.go, PruneNonNullableNullsWithoutDefaults).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import schemas

#: Characters of a path in a warning. A body can have 300,000 unknown fields below one long key.
_MAX_PATH_LENGTH = 256
#: Takes a value, its path and a list for the pruned paths. Changes the value in place.
Pruner = Callable[[Any, str, list[str]], None]
_CONTAINERS = (dict, list)


def compile_root(schema: Object) -> Pruner:
    """Compiles a pruner for whole objects, which keeps apiVersion, kind and metadata."""
    return _compile({**schema, schemas.EMBEDDED: True})


def compile_inner(schema: Object) -> Pruner:
    """Compiles a pruner for nested values."""
    return _compile(schema)


def prune_all(value: Any, path: str, unknown: list[str]) -> None:
    """Removes all fields from a value that has no schema."""
    if isinstance(value, dict):
        unknown += [_join(path, key) for key in value]
        value.clear()
    elif isinstance(value, list):
        for index, item in enumerate(value):
            if isinstance(item, _CONTAINERS):
                prune_all(item, f"{path}[{index}]", unknown)


def _join(path: str, key: str) -> str:
    return (f"{path}.{key}" if path else key)[:_MAX_PATH_LENGTH]


def _drops_null(schema: Object) -> bool:
    return not schema.get("nullable") and schema.get("default") is None


def _compile(schema: Object) -> Pruner:
    known = schemas.properties(schema)
    fields: dict[str, Pruner | None] = dict.fromkeys(known)
    drops = frozenset(name for name, field in known.items() if _drops_null(field))
    embedded = bool(schema.get(schemas.EMBEDDED))
    preserve = bool(schema.get(schemas.PRESERVE))
    open_map = schemas.allows_additional(schema)
    additional = schemas.additional(schema)
    item = schemas.items(schema)
    made: dict[str, Pruner] = {}

    def of_field(name: str) -> Pruner:
        found = fields[name]
        if found is None:
            found = fields[name] = _compile(known[name])
        return found

    def of_value() -> Pruner:
        if "value" not in made:
            made["value"] = prune_all if additional is None else _compile(additional)
        return made["value"]

    def of_item() -> Pruner:
        if "item" not in made:
            inner = prune_all if item is None else _compile(item)
            if preserve:
                # List items inherit x-kubernetes-preserve-unknown-fields, except under fields with their own
                # schema.
                inner = _keep if item is None else _compile({**item, schemas.PRESERVE: True})
            made["item"] = inner
        return made["item"]

    def prune(value: Any, path: str, unknown: list[str]) -> None:
        if isinstance(value, dict):
            gone: list[str] = []
            for key, found in value.items():
                if embedded and key in schemas.META_FIELDS:
                    continue
                if key in fields:
                    if found is None:
                        if key in drops:
                            gone.append(key)
                    elif isinstance(found, _CONTAINERS):
                        (fields[key] or of_field(key))(found, _join(path, key), unknown)
                elif open_map:
                    if isinstance(found, _CONTAINERS):
                        of_value()(found, _join(path, key), unknown)
                elif not preserve:
                    gone.append(key)
                    unknown.append(_join(path, key))
            for key in gone:
                del value[key]
        elif isinstance(value, list):
            for index, found in enumerate(value):
                if isinstance(found, _CONTAINERS):
                    of_item()(found, f"{path}[{index}]", unknown)

    return prune


def _keep(value: Any, path: str, unknown: list[str]) -> None:
    """Preserves all fields."""
