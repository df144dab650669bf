"""Strategic merge: a merge patch in which lists merge as their type's definition says.

`patch.apply_strategic_merge_patch` is the entry. A list with patch strategy `merge` is merged element by
element, matched by its merge key (or by value, for scalars); every other list is replaced. Directives inside
the patch change that:

- `$patch: replace | delete | merge` in a map or a list element
- `$deleteFromPrimitiveList/<field>`: scalars to take out of a merged list
- `$setElementOrder/<field>`: the order of the elements that the client knows
- `$retainKeys`: the only keys of a map that may stay

Pure: inputs stay untouched.

Source: kubernetes/apimachinery pkg/util/strategicpatch/patch.go.
"""

from collections.abc import Callable
from typing import Any, Final

from control_plane.api import errors, meta, schema
from control_plane.api.structured.values import format_go_value, go_type_name

_PATCH: Final = "$patch"
_RETAIN_KEYS: Final = "$retainKeys"
_DELETE_FROM: Final = "$deleteFromPrimitiveList/"
_SET_ORDER: Final = "$setElementOrder/"


def merge(document: meta.Object, patch: meta.Object, definition: str) -> meta.Object:
    """The patched document.

    Raises: StatusError 400 or 500.
    """
    return _merge_map(document, patch, schema.type_of(definition))


def _merge_map(original: Any, patch: meta.Object, type_: schema.Type | None) -> meta.Object:
    patch = dict(patch)
    if _PATCH in patch:
        match patch[_PATCH]:
            case "replace":
                return dict(_without_directives(patch))
            case "delete":
                return {}
            case directive:
                raise _internal_error(f"unknown patch type: {directive} in map: {format_go_value(patch)}")
    result: meta.Object = dict(original) if isinstance(original, dict) else {}
    _retain_keys(result, patch)
    _merge_ordered_lists(result, patch, type_)
    for key, value in patch.items():
        if key.startswith(_DELETE_FROM):
            _delete_from_primitive_list(result, key.removeprefix(_DELETE_FROM), value)
        elif value is None:
            result.pop(key, None)
        else:
            result[key] = _merge_value(result.get(key), value, _lookup_field(type_, key))
    return result


def _merge_value(original: Any, value: Any, field: schema.Field | None) -> Any:
    if isinstance(value, dict):
        if not isinstance(original, dict):
            return _without_directives(value)
        if field is not None and "replace" in field.patch_strategies:
            return _without_directives(value)
        return _merge_map(original, value, field.type if field else None)
    if isinstance(value, list):
        if isinstance(original, list) and field is not None and "merge" in field.patch_strategies:
            return _merge_list(original, value, field)
        return _without_directives(value)
    return value


def _lookup_field(type_: schema.Type | None, key: str) -> schema.Field | None:
    """Returns a member's field definition, or None if the type is free-form."""
    if type_ is None:
        return None
    if type_.form == "object":
        definition_name = type_.definition
        if definition_name in schema.SCHEMA_UNIONS:
            definition_name = schema.JSON_SCHEMA_PROPS
        return schema.fields_of_definition(definition_name).get(key)
    if type_.form == "map" and type_.element is not None:
        return schema.Field(key, type_.element)
    return None


def _retain_keys(result: meta.Object, patch: meta.Object) -> None:
    if _RETAIN_KEYS not in patch:
        return
    retained_keys = patch.pop(_RETAIN_KEYS)
    if not isinstance(retained_keys, list):
        raise _bad_patch_error("invalid patch format of retainKeys")
    retained_keys = {name for name in retained_keys if isinstance(name, str)}
    for key, value in patch.items():
        if value is not None and not key.startswith("$") and key not in retained_keys:
            raise _bad_patch_error("invalid patch format of retainKeys")
    for key in [key for key in result if key not in retained_keys]:
        del result[key]


def _merge_ordered_lists(result: meta.Object, patch: meta.Object, type_: schema.Type | None) -> None:
    """Handles every list that comes with `$setElementOrder`, and takes both out of the patch."""
    for directive in [key for key in patch if key.startswith(_SET_ORDER)]:
        element_order = patch.pop(directive)
        name = directive.removeprefix(_SET_ORDER)
        if not isinstance(element_order, list):
            raise _internal_error(
                f"expected a []interface {{}}, but received a {go_type_name(element_order)}"
            )
        original_list, patched_list = result.get(name), patch.get(name)
        field = _lookup_field(type_, name)
        merge_key = field.patch_merge_key if field else ""
        if isinstance(patched_list, list):
            _validate_element_order(patched_list, element_order, merge_key)
        if original_list is None and patched_list is None:
            continue
        if patched_list is None and name in patch:
            continue
        merged_list = (
            _merge_value(original_list, patched_list, field) if patched_list is not None else original_list
        )
        patch.pop(name, None)
        if isinstance(merged_list, list):
            merged_list = _normalize_element_order(merged_list, element_order, original_list or [], merge_key)
        result[name] = merged_list


def _validate_element_order(patched_list: list[Any], element_order: list[Any], merge_key: str) -> None:
    """Checks that the patch's elements appear in `$setElementOrder`, in the same order."""
    identity = _identity_function(merge_key)
    expected_order = [
        identity(item)
        for item in patched_list
        if not (isinstance(item, dict) and item.get(_PATCH) in ("delete", "replace"))
    ]
    order_iterator = iter([identity(item) for item in element_order])
    if not all(any(candidate == item for candidate in order_iterator) for item in expected_order):
        raise _internal_error(
            f"The order in patch list:\n{format_go_value(patched_list)}\n "
            f"doesn't match {_SET_ORDER[:-1]} list:\n"
            f"{format_go_value(element_order)}\n"
        )


def _delete_from_primitive_list(result: meta.Object, name: str, values: Any) -> None:
    if isinstance(values, list) and isinstance(result.get(name), list):
        deleted_keys = {_to_hashable_key(value) for value in values}
        result[name] = [item for item in result[name] if _to_hashable_key(item) not in deleted_keys]


def _merge_list(original_list: list[Any], patch: list[Any], field: schema.Field) -> list[Any]:
    if not any(isinstance(item, dict) for item in (*original_list, *patch)):
        merged_list = list({_to_hashable_key(item): item for item in (*original_list, *patch)}.values())
        return _normalize_element_order(merged_list, patch, original_list, "")
    merge_key = field.patch_merge_key
    if not merge_key:
        raise _internal_error(f"cannot merge lists without merge key for {field.name}")
    element = field.type.element
    additions, deleted_keys, should_replace = [], set(), False
    for item in patch:
        if not isinstance(item, dict):
            raise _internal_error(
                f"list element types are not identical: {format_go_value([original_list, patch])}"
            )
        match item.get(_PATCH, "merge"):
            case "delete":
                deleted_keys.add(_to_hashable_key(_merge_key_value(item, merge_key)))
            case "replace":
                should_replace = True
            case "merge" if _PATCH not in item:
                additions.append(item)
            case "merge":
                raise _internal_error("merging lists cannot yet be specified in the patch")
            case directive:
                raise _internal_error(f"unknown patch type: {directive} in map: {format_go_value(item)}")
    if should_replace:
        return [_without_directives(item) for item in additions]
    merged_list = [
        item for item in original_list if _to_hashable_key(item.get(merge_key)) not in deleted_keys
    ]
    positions = _index_by_identity(merged_list, lambda item: _to_hashable_key(item.get(merge_key)))
    for item in additions:
        index = positions.setdefault(_to_hashable_key(_merge_key_value(item, merge_key)), len(merged_list))
        if index < len(merged_list):
            merged_list[index] = _merge_map(merged_list[index], item, element)
        else:
            merged_list.append(_without_directives(item))
    return _normalize_element_order(merged_list, additions, original_list, merge_key)


def _to_hashable_key(value: Any) -> Any:
    """A value as a dictionary key. A client can send a map or a list where a scalar belongs."""
    return (repr(value),) if isinstance(value, (dict, list)) else value


def _merge_key_value(item: meta.Object, merge_key: str) -> Any:
    if merge_key not in item:
        raise _internal_error(
            f"map: {format_go_value(item)} does not contain declared merge key: {merge_key}"
        )
    return item[merge_key]


def _normalize_element_order(
    merged_list: list[Any], element_order: list[Any], server: list[Any], merge_key: str
) -> list[Any]:
    """The client's elements in the client's order, with the server's own kept where they stood before."""
    identity = _identity_function(merge_key)
    client_order = _index_by_identity(element_order, identity)
    server_order = _index_by_identity(server, identity)
    client_items = sorted(
        (item for item in merged_list if identity(item) in client_order),
        key=lambda item: client_order[identity(item)],
    )
    server_items = sorted(
        (item for item in merged_list if identity(item) not in client_order),
        key=lambda item: server_order.get(identity(item), len(server)),
    )
    result: list[Any] = []
    server_index, right = 0, 0
    while server_index < len(server_items) and right < len(client_items):
        server_position, client_position = (
            server_order.get(identity(server_items[server_index])),
            server_order.get(identity(client_items[right])),
        )
        if server_position is not None and client_position is not None and server_position < client_position:
            result.append(server_items[server_index])
            server_index += 1
        else:
            result.append(client_items[right])
            right += 1
    return result + server_items[server_index:] + client_items[right:]


def _identity_function(merge_key: str) -> Callable[[Any], Any]:
    """Returns a function that identifies an element by its merge key, or by its value and type."""

    def element_identity(item: Any) -> Any:
        value = item.get(merge_key) if isinstance(item, dict) else item
        return (type(value), value if isinstance(value, (str, int, float, bool)) else repr(value))

    return element_identity


def _index_by_identity(items: list[Any], identity: Callable[[Any], Any]) -> dict[Any, int]:
    positions: dict[Any, int] = {}
    for index, item in enumerate(items):
        positions.setdefault(identity(item), index)
    return positions


def _without_directives(value: Any) -> Any:
    """Strips directives, deletions and null map values from a patch value."""
    if isinstance(value, dict):
        return {
            key: _without_directives(item)
            for key, item in value.items()
            if item is not None
            and key not in (_PATCH, _RETAIN_KEYS)
            and not key.startswith((_SET_ORDER, _DELETE_FROM))
        }
    if isinstance(value, list):
        return [
            _without_directives(item)
            for item in value
            if not (isinstance(item, dict) and item.get(_PATCH) in ("delete", "replace"))
        ]
    return value


def _bad_patch_error(message: str) -> errors.StatusError:
    return errors.bad_request(message)


def _internal_error(message: str) -> errors.StatusError:
    """Returns a 500 error, which upstream uses for most invalid patches."""
    return errors.StatusError(500, "", message)
