"""Rejects duplicates in lists whose ``x-kubernetes-list-type`` is set or map.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/schema/listtype/validation.go.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import schemas

#: (value, path, errors)
type Check = Callable[[Any, str, list[FieldError]], None]

#: The hashes of numbers are predictable, so a client can choose numbers that take quadratic time in a set.
_MAX_HASHED_NUMBERS = 256
_encode = msgspec.json.Encoder(order="deterministic").encode


def _requires_unique_items(schema: Object) -> bool:
    return schema.get(schemas.LIST_TYPE) in ("set", "map")


def compile_list_type_validator(schema: Object) -> Check | None:
    """Compiles the uniqueness check, or returns None if no list needs one."""
    return (
        _compile_uniqueness_check(schema)
        if schemas.has_match_outside_junctors(schema, _requires_unique_items)
        else None
    )


def find_new_duplicates(check: Check, new: Object, old: Object | None) -> list[FieldError]:
    """Runs the check on an object. An object that already had duplicates may have any."""
    field_errors: list[FieldError] = []
    if old is None:
        check(new, "", field_errors)
        return field_errors
    # If an unchanged field has duplicates, the old object has them too.
    changed_fields = {name: value for name, value in new.items() if value is not old.get(name)}
    check(changed_fields, "", field_errors)
    old_errors: list[FieldError] = []
    if field_errors:
        check(old, "", old_errors)
    return [] if old_errors else field_errors


def are_plainly_unique(items: list[Any], keys: tuple[str, ...] | None) -> bool:
    """Whether the items of a set, or their first ``keys``, all differ. False if in doubt."""
    try:
        values = items if keys is None else [item[keys[0]] for item in items]
        if len(values) > _MAX_HASHED_NUMBERS and set(map(type, values)) != {str}:
            return False
        return len(set(values)) == len(values)
    except LookupError, TypeError:
        return False


def _comparison_key(value: Any) -> bytes:
    """Returns a comparison key, in which 1 and 1.0 are equal."""
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    return _encode(value)


def _compile_uniqueness_check(schema: Object) -> Check:
    fields = {
        name: _compile_uniqueness_check(field)
        for name, field in schemas.properties(schema).items()
        if schemas.has_match_outside_junctors(field, _requires_unique_items)
    }
    value_schema, item_schema = schemas.additional_properties(schema), schemas.items(schema)
    value_check = (
        _compile_uniqueness_check(value_schema)
        if value_schema and schemas.has_match_outside_junctors(value_schema, _requires_unique_items)
        else None
    )
    item_check = (
        _compile_uniqueness_check(item_schema)
        if item_schema and schemas.has_match_outside_junctors(item_schema, _requires_unique_items)
        else None
    )
    list_type = schema.get(schemas.LIST_TYPE)
    keys: tuple[str, ...] = tuple(schema.get(schemas.LIST_MAP_KEYS) or ())

    def check(value: Any, path: str, field_errors: list[FieldError]) -> None:
        if isinstance(value, dict):
            for name, child in value.items():
                if name in fields:
                    fields[name](child, f"{path}.{name}" if path else name, field_errors)
                elif value_check is not None:
                    value_check(child, f"{path}[{name}]", field_errors)
            return
        if not isinstance(value, list):
            return
        others = (index for index, item in enumerate(value) if item is not None and type(item) is not dict)
        if list_type == "map" and (index := next(others, -1)) >= 0:
            detail = "must be an object for an array of list-type map"
            field_errors.append(errors.field_invalid(f"{path}[{index}]", value[index], detail))
        elif list_type in ("set", "map") and not are_plainly_unique(
            value, keys if list_type == "map" else None
        ):
            seen: dict[bytes, int] = {}
            for index, item in enumerate(value):
                if list_type == "map":
                    item = {key: item[key] for key in keys if key in (item or ())}
                identity = _comparison_key(item)
                occurrences = seen[identity] = seen.get(identity, 0) + 1
                if occurrences == 2:
                    field_errors.append(errors.field_duplicate(f"{path}[{index}]", item))
        if item_check is not None:
            for index, item in enumerate(value):
                item_check(item, f"{path}[{index}]", field_errors)

    return check
