"""The merge types for lists: atomic, set and map.

Source: sigs.k8s.io/structured-merge-diff typed/{helpers,tofieldset,compare,merge,remove}.go.
"""

import operator
from collections.abc import Callable, Mapping
from typing import Any, Final

from control_plane.api import memo
from control_plane.api.structured import fieldset
from control_plane.api.structured.fieldset import LEAF, MEMBER, FieldSet, json_text
from control_plane.api.structured.values import (
    ABSENT,
    MODIFIED,
    Difference,
    SchemaMismatchError,
    Type,
    add_field_difference,
    format_go_value,
    is_empty,
    is_json_equal,
)


class AtomicList(Type):
    """A list that is owned and replaced as a whole."""

    __slots__ = ("element_type",)

    def __init__(self, element: Type) -> None:
        self.element_type = element

    @property
    def is_untyped(self) -> bool:  # type: ignore[override]
        return self.element_type.is_untyped

    def check(self, value: Any, path: str, problems: list[str]) -> None:
        if value is None:
            return
        if not isinstance(value, list):
            problems.append(f"{path}: expected list, got &{{{format_go_value(value)}}}")
            return
        check = self.element_type.check
        for index, item in enumerate(value):
            check(item, f"{path}[{index}]", problems)

    def to_field_set(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        if strict and value is not None:
            if type(value) is not list:
                raise SchemaMismatchError
            to_field_set = self.element_type.to_field_set
            for item in value:
                to_field_set(item, False, True)
        return LEAF

    def remove_fields(self, value: Any, fields: FieldSet) -> Any:
        return None

    def reconcile_field_set(self, fields: FieldSet) -> FieldSet:
        return LEAF


class BadElement(Exception):
    """An item of an associative list that has no path element; the text is upstream's."""


class AssociativeList(Type):
    """A list whose items are owned separately. Subclasses define how items are identified."""

    __slots__ = ("element_type",)

    def __init__(self, element: Type) -> None:
        self.element_type = element

    @property
    def is_untyped(self) -> bool:  # type: ignore[override]
        return self.element_type.is_untyped

    def path_element(self, item: Any) -> str:
        """Returns the path element that identifies an item.

        Raises: BadElement.
        """
        raise NotImplementedError

    def _items_with_path_elements(self, items: Any) -> list[tuple[str, Any]]:
        """Returns the items with their path elements, skipping invalid items as upstream does.

        The value is not validated yet, so it may not be a list at all.
        """
        result: list[tuple[str, Any]] = []
        name = self.path_element
        for item in items if isinstance(items, list) else ():
            try:
                result.append((name(item), item))
            except BadElement:
                continue
        return result

    def check(self, value: Any, path: str, problems: list[str]) -> None:
        if value is None:
            return
        if not isinstance(value, list):
            problems.append(f"{path}: expected list, got &{{{format_go_value(value)}}}")
            return
        seen: set[str] = set()
        for index, item in enumerate(value):
            try:
                name = self.path_element(item)
            except BadElement as error:
                problems.append(f"{path}: element {index}: {error}")
                return
            item_path = fieldset.format_path((name,))
            if name in seen:
                problems.append(f"{path}: duplicate entries for key {item_path}")
            seen.add(name)
            self.element_type.check(item, path + item_path, problems)

    def to_field_set(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        node: FieldSet = {MEMBER: LEAF} if member else {}
        to_field_set = self.element_type.to_field_set
        if strict:
            self._add_item_fields_strictly(value, node)
        else:
            for name, item in self._items_with_path_elements(value):
                # Items with duplicate keys are owned as a whole.
                node[name] = LEAF if name in node else to_field_set(item, True)
        if len(node) > member:
            return node
        return LEAF if member else None

    def _add_item_fields_strictly(self, value: Any, node: FieldSet) -> None:
        if value is None:
            return
        if type(value) is not list:
            raise SchemaMismatchError
        to_field_set, path_element = self.element_type.to_field_set, self.path_element
        for item in value:
            try:
                name = path_element(item)
            except BadElement as error:
                raise SchemaMismatchError from error
            if name in node:
                raise SchemaMismatchError
            node[name] = to_field_set(item, True, True)

    def added_field_set(self, value: Any) -> FieldSet:
        if not value or not isinstance(value, list):
            return LEAF
        node: FieldSet = {MEMBER: LEAF}
        added_field_set = self.element_type.added_field_set
        for item in value:
            name = self.path_element(item)
            node[name] = LEAF if name in node else added_field_set(item)
        return node

    def compare(self, old: Any, new: Any) -> Difference:
        if is_empty(old) and is_empty(new):
            return MODIFIED
        if not isinstance(old or [], list) or not isinstance(new or [], list):
            return MODIFIED
        old_by_element = self._group_by_path_element(old)
        new_by_element = self._group_by_path_element(new)
        added_fields: FieldSet = {}
        modified_fields: FieldSet = {}
        removed_fields: FieldSet = {}
        element = self.element_type
        for name, new_items in new_by_element.items():
            old_items = old_by_element.get(name)
            if old_items is None:
                added_fields[name] = element.added_field_set(new_items[0]) if len(new_items) == 1 else LEAF
            elif old_items == new_items and (not element.is_untyped or is_json_equal(old_items, new_items)):
                continue
            elif len(old_items) == 1 and len(new_items) == 1:
                add_field_difference(
                    name,
                    element.compare(old_items[0], new_items[0]),
                    added_fields,
                    modified_fields,
                    removed_fields,
                )
            elif len(old_items) > 1 and len(new_items) > 1:
                modified_fields[name] = LEAF
            elif len(old_items) > 1:
                added_fields[name] = element.added_field_set(new_items[0])
                removed_fields[name] = LEAF
            else:
                removed_fields[name] = element.added_field_set(old_items[0])
                added_fields[name] = LEAF
        for name, old_items in old_by_element.items():
            if name not in new_by_element:
                removed_fields[name] = element.added_field_set(old_items[0]) if len(old_items) == 1 else LEAF
        return Difference(added_fields or None, modified_fields or None, removed_fields or None)

    def _group_by_path_element(self, items: Any) -> dict[str, list[Any]]:
        groups: dict[str, list[Any]] = {}
        for item in items or ():
            groups.setdefault(self.path_element(item), []).append(item)
        return groups

    def merge(self, live: Any, config: Any) -> Any:
        if live is ABSENT or not isinstance(live, list) or not live:
            return config
        if not config:
            return live
        live_items = self._items_with_path_elements(live)
        config_items = self._items_with_path_elements(config)
        if [name for name, _ in live_items] == [name for name, _ in config_items]:
            return self._merge_pairwise(live, live_items, config_items)
        return _merge_preserving_order(self.element_type, live_items, config_items)

    def _merge_pairwise(
        self, live_list: list[Any], live_items: list[tuple[str, Any]], config_items: list[tuple[str, Any]]
    ) -> Any:
        merge_element = self.element_type.merge
        result = [
            merge_element(item, applied_item)
            for (_, item), (_, applied_item) in zip(live_items, config_items, strict=True)
        ]
        return (
            live_list
            if len(result) == len(live_list) and all(map(operator.is_, result, live_list))
            else result
        )

    def remove_fields(self, value: Any, fields: FieldSet) -> Any:
        if not isinstance(value, list) or not value:
            return None
        remaining_items: list[Any] = []
        for item in value:
            try:
                node = fields.get(self.path_element(item))
            except BadElement:
                node = None
            if node is None:
                remaining_items.append(item)
            elif node and MEMBER not in node:
                remaining_items.append(self.element_type.remove_fields(item, node))
        return remaining_items or None

    def ensure_named_fields_are_members(self, fields: FieldSet) -> FieldSet:
        return _map_children(fields, self.element_type.ensure_named_fields_are_members)

    def reconcile_field_set(self, fields: FieldSet) -> FieldSet:
        return _map_children(fields, self.element_type.reconcile_field_set)


def _map_children(fields: FieldSet, change: Callable[[FieldSet], FieldSet]) -> FieldSet:
    """Applies a function to each child, and returns the same node if nothing changes."""
    result: FieldSet | None = None
    for element, node in fields.items():
        if node:
            new_node = change(node)
            if new_node is not node:
                if result is None:
                    result = dict(fields)
                result[element] = new_node
    return fields if result is None else result


def _merge_preserving_order(
    element: Type, live_items: list[tuple[str, Any]], config_items: list[tuple[str, Any]]
) -> list[Any]:
    """Merges two lists. Shared items take the applied order, and other live items keep their position."""
    live_by_element: dict[str, Any] = {}
    for name, item in live_items:
        # Items that share a name are not merged with the configuration's, which replaces them.
        live_by_element[name] = ABSENT if name in live_by_element else item
    config = dict(config_items)
    common_elements = iter([name for name, _ in config_items if name in live_by_element])
    next_common = next(common_elements, None)
    merged_names: set[str] = set()
    result: list[Any] = []
    live_index = right = 0
    while live_index < len(live_items) or right < len(config_items):
        if live_index < len(live_items) and right < len(config_items):
            name = live_items[live_index][0]
            if name == config_items[right][0]:
                merged_names.add(name)
                result.append(element.merge(live_by_element[name], config[name]))
                live_index, right = live_index + 1, right + 1
                next_common = next(common_elements, None)
                continue
            if name in config and next_common is not None and next_common != name:
                live_index += 1
                continue
        if live_index < len(live_items):
            name = live_items[live_index][0]
            if name not in config:
                result.append(live_items[live_index][1])
                live_index += 1
                continue
            if name in merged_names:
                live_index += 1
        if right < len(config_items):
            name = config_items[right][0]
            merged_names.add(name)
            result.append(element.merge(live_by_element.get(name, ABSENT), config[name]))
            right += 1
            if next_common == name:
                next_common = next(common_elements, None)
    return result


class SetList(AssociativeList):
    """A list of scalars, each identified by its value."""

    __slots__ = ()

    def path_element(self, item: Any) -> str:
        if isinstance(item, dict):
            raise BadElement("associative list without keys has an element that's a map type")
        if isinstance(item, list):
            raise BadElement("not supported: associative list with lists as elements")
        if item is None:
            raise BadElement("associative list without keys has an element that's an explicit null")
        return "v:" + json_text(item)


#: Key types for which Python's equality matches JSON's.
_CACHEABLE_KEY_TYPES: Final = frozenset((str, int))
_MAX_CACHED_ELEMENTS: Final = 1024


class MapList(AssociativeList):
    """A list of maps identified by the fields `keys`, which may have `defaults`."""

    __slots__ = ("_key_prefixes", "_path_element_cache", "key_defaults", "key_fields")

    def __init__(self, element: Type, keys: tuple[str, ...], defaults: Mapping[str, Any]) -> None:
        super().__init__(element)
        self.key_fields = keys
        self.key_defaults = defaults
        # The prefix of each key's value in a path element.
        self._key_prefixes = tuple(
            (key, ("k:{" if index == 0 else ",") + json_text(key) + ":")
            for index, key in enumerate(sorted(keys))
        )
        # Names repeat from object to object.
        self._path_element_cache: memo.Memo[Any, str] = memo.Memo(_MAX_CACHED_ELEMENTS)

    def path_element(self, item: Any) -> str:
        try:
            if len(self.key_fields) == 1:
                cache_key = item[self.key_fields[0]]
                is_cacheable = type(cache_key) is str
            else:
                cache_key = tuple([item[key] for key in self.key_fields])
                is_cacheable = _CACHEABLE_KEY_TYPES.issuperset(map(type, cache_key))
            if is_cacheable and (cached_element := self._path_element_cache.get(cache_key)) is not None:
                return cached_element
            text = ""
            for key, key_prefix in self._key_prefixes:
                text += key_prefix + json_text(item[key])
            text += "}"
        except KeyError, TypeError:
            return self._path_element_with_defaults(item)
        if is_cacheable:
            self._path_element_cache.store(cache_key, text)
        return text

    def merge(self, live: Any, config: Any) -> Any:
        if isinstance(live, list) and isinstance(config, list) and len(live) == len(config) and live:
            pairs = list(zip(live, config, strict=True))
            if self._has_same_key_order(pairs):
                merge_element = self.element_type.merge
                result = [merge_element(item, applied_item) for item, applied_item in pairs]
                return live if all(map(operator.is_, result, live)) else result
        return super().merge(live, config)

    def _has_same_key_order(self, pairs: list[tuple[Any, Any]]) -> bool:
        """Cheaply checks that paired items have the same keys. Returns False if in doubt."""
        defaults = self.key_defaults
        try:
            for key in self.key_fields:
                default = defaults.get(key)
                for item, applied_item in pairs:
                    if item.get(key, default) != applied_item.get(key, default):
                        return False
        except AttributeError:
            return False
        return True

    def _path_element_with_defaults(self, item: Any) -> str:
        if item is None:
            raise BadElement("associative list with keys may not have a null element")
        if not isinstance(item, dict):
            raise BadElement("associative list with keys may not have non-map elements")
        text = ""
        for key in self.key_fields:
            if key not in item and key not in self.key_defaults:
                raise BadElement(
                    f'associative list with keys has an element that omits key field "{key}" '
                    "(and doesn't have default value)"
                )
        for key, key_prefix in self._key_prefixes:
            text += key_prefix + json_text(item[key] if key in item else self.key_defaults[key])
        return text + "}"
