"""Keywords and helpers for CRD schemas, which are kept as plain dicts."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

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

_LISTED = ("allOf", "anyOf", "oneOf")
_NAMED = ("properties", "patternProperties", "definitions")


def properties(schema: Object) -> dict[str, Object]:
    found: dict[str, Object] = schema.get("properties") or {}
    return found


def items(schema: Object) -> Object | None:
    """The schema of a list's items; None where there is none, or several."""
    found = schema.get("items")
    return found if isinstance(found, dict) else None


def additional(schema: Object) -> Object | None:
    """The schema of the values of a map; None where it is not given as a schema."""
    found = schema.get("additionalProperties")
    return found if isinstance(found, dict) else None


def allows_additional(schema: Object) -> bool:
    """Whether ``additionalProperties`` is there at all, and not false."""
    found = schema.get("additionalProperties")
    return isinstance(found, dict) or found is True


def walk(schema: Any) -> Iterator[Object]:
    """The schema and every schema in it."""
    waiting: list[Any] = [schema]
    while waiting:
        current = waiting.pop()
        if not isinstance(current, dict):
            continue
        yield current
        found = current.get("items")
        waiting += found if isinstance(found, list) else [found]
        waiting += [current.get("additionalProperties"), current.get("additionalItems"), current.get("not")]
        for name in _LISTED:
            waiting += current.get(name) or ()
        for name in _NAMED:
            waiting += (current.get(name) or {}).values()
        waiting += (current.get("dependencies") or {}).values()


def has(schema: Any, predicate: Callable[[Object], bool]) -> bool:
    """Whether the predicate holds for the schema or any subschema."""
    return any(predicate(found) for found in walk(schema))


def has_outside_junctors(schema: Object | None, predicate: Callable[[Object], bool]) -> bool:
    """Like ``has``, but skips allOf, anyOf, oneOf and not."""
    if schema is None:
        return False
    waiting = [schema]
    while waiting:
        current = waiting.pop()
        if predicate(current):
            return True
        waiting += properties(current).values()
        waiting += [found for found in (items(current), additional(current)) if found is not None]
    return False


def same(one: Any, other: Any) -> bool:
    """Equality of JSON values: true is not 1, and 1 is 1.0 (numbers are compared as numbers)."""
    if isinstance(one, bool) or isinstance(other, bool):
        return one is other
    if isinstance(one, dict):
        return (
            isinstance(other, dict)
            and one.keys() == other.keys()
            and all(same(value, other[key]) for key, value in one.items())
        )
    if isinstance(one, list):
        return isinstance(other, list) and len(one) == len(other) and all(map(same, one, other))
    return bool(one == other)
