"""The merge types for structs, maps and schemaless values.

Source: sigs.k8s.io/structured-merge-diff typed/{helpers,tofieldset,compare,merge,remove}.go.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

import msgspec

from control_plane.api import memo
from control_plane.api.structured import fieldset
from control_plane.api.structured.fieldset import LEAF, MEMBER, FieldSet
from control_plane.api.structured.lists import AssociativeList, AtomicList
from control_plane.api.structured.values import (
    ABSENT,
    MODIFIED,
    Difference,
    Scalar,
    SchemaMismatchError,
    Type,
    add_field_difference,
    format_go_value,
    is_empty,
    is_json_equal,
)

_encode: Final = msgspec.json.Encoder().encode
#: For each type. The names are declared ones, so these sets are at most a few times as large as the schema.
_MAX_LEAF_SETS: Final = 4


class AtomicMap(Type):
    """A map or struct that is owned and replaced as a whole. Its fields are still type-checked."""

    __slots__ = ("granular_map",)

    def __init__(self, inner: GranularMap) -> None:
        self.granular_map = inner

    @property
    def is_untyped(self) -> bool:  # type: ignore[override]
        return self.granular_map.is_untyped

    def check(self, value: Any, path: str, problems: list[str]) -> None:
        self.granular_map.check(value, path, problems)

    def to_field_set(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        if strict:
            self.granular_map.to_field_set(value, False, True)
        return LEAF

    def remove_fields(self, value: Any, fields: FieldSet) -> Any:
        return None

    def reconcile_field_set(self, fields: FieldSet) -> FieldSet:
        return LEAF


#: Path element; type; whether that is a leaf whatever the value; a scalar's Python types, else None.
type DeclaredField = tuple[str, Type, bool, frozenset[type] | None]


def declare_field(name: str, field_type: Type) -> DeclaredField:
    is_leaf = isinstance(field_type, (Scalar, AtomicList, AtomicMap, AtomicAny))
    return (
        "f:" + name,
        field_type,
        is_leaf,
        field_type.allowed_types if isinstance(field_type, Scalar) else None,
    )


class GranularMap(Type):
    """A struct or map whose fields are owned separately.

    `fields` has the declared fields by JSON name. `element` is the type of other fields, or None if they are
    not allowed. `present` has the zero values of fields that upstream's Go struct always has. `omitted` names
    the lists and maps that are omitted when empty.
    """

    __slots__ = (
        "_is_untyped",
        "_leaf_sets",
        "declared_fields",
        "element_type",
        "omitempty_fields",
        "zero_values",
    )

    def __init__(
        self,
        fields: dict[str, DeclaredField],
        element: Type | None,
        present: Mapping[str, Any] | None = None,
        omitted: frozenset[str] = frozenset(),
    ) -> None:
        self.declared_fields = fields
        self.element_type = element
        self.zero_values: Mapping[str, Any] = present or {}
        self.omitempty_fields = omitted
        self._is_untyped: bool | None = None
        #: The added fields of values that have only leaves, such as environment variables, by field names.
        self._leaf_sets: dict[tuple[str, ...], FieldSet] = {}

    @property
    def is_untyped(self) -> bool:  # type: ignore[override]
        if self._is_untyped is None:
            # Computed lazily, because recursive schemas are incomplete during construction.
            self._is_untyped = any(
                isinstance(field_type, (Deduced, AtomicAny)) and field_type.is_untyped
                for field_type in _reachable_types(self)
            )
        return self._is_untyped

    def lookup_field(self, name: str) -> DeclaredField:
        """The path element and type of a field, declared or not."""
        return self.declared_fields.get(name) or declare_field(name, self.element_type or _UNDECLARED)

    def check(self, value: Any, path: str, problems: list[str]) -> None:
        if value is None:
            return
        if not isinstance(value, dict):
            problems.append(f"{path}: expected map, got &{{{format_go_value(value)}}}")
            return
        fields, element = self.declared_fields, self.element_type
        undeclared_name = ""
        for name, item in value.items():
            declaration = fields.get(name)
            if declaration is not None:
                declaration[1].check(item, f"{path}.{name}", problems)
            elif element is not None:
                element.check(item, f"{path}.{name}", problems)
            else:
                undeclared_name = min(undeclared_name or name, name)
        if undeclared_name:
            problems.append(f"{path}.{undeclared_name}: field not declared in schema")

    def to_field_set(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        if not value:
            if strict and value is not None and type(value) is not dict:
                raise SchemaMismatchError
            return LEAF if member else None
        if type(value) is not dict:
            if strict:
                raise SchemaMismatchError
            return LEAF
        node: FieldSet = {MEMBER: LEAF} if member else {}
        fields = self.declared_fields
        for name, item in value.items():
            declaration = fields.get(name)
            if declaration is None:
                if self.element_type is None and strict:
                    raise SchemaMismatchError
                node["f:" + name] = (self.element_type or _UNDECLARED).to_field_set(item, True, strict)
                continue
            element, field_type, _, allowed_types = declaration
            if allowed_types is not None:
                if strict and type(item) not in allowed_types:
                    raise SchemaMismatchError
                node[element] = LEAF
                continue
            children = field_type.to_field_set(item, item is None or item == {}, strict)
            if children is not None:
                node[element] = children
        if len(node) > member:
            return node
        return LEAF if member else None

    def added_field_set(self, value: Any) -> FieldSet:
        if not value or type(value) is not dict:
            return LEAF
        leaf_sets = self._leaf_sets
        if leaf_sets and (leaf_set := leaf_sets.get(tuple(value))):
            return leaf_set
        node: FieldSet = {MEMBER: LEAF}
        fields, omit_empty_names = self.declared_fields, self.omitempty_fields
        depends_on_values = bool(omit_empty_names)
        for name, item in value.items():
            declaration = fields.get(name)
            if declaration is None:
                node["f:" + name] = (self.element_type or _UNDECLARED).added_field_set(item)
                depends_on_values = True
            elif item or name not in omit_empty_names:
                if declaration[2]:
                    node[declaration[0]] = LEAF
                else:
                    node[declaration[0]] = declaration[1].added_field_set(item)
                    depends_on_values = True
        if not depends_on_values and len(leaf_sets) < _MAX_LEAF_SETS:
            node = leaf_sets[tuple(value)] = fieldset.sort_and_mark_shared(node)
        return node

    def compare(self, old: Any, new: Any) -> Difference:
        if is_empty(old) and is_empty(new):
            return MODIFIED
        old, new = old or {}, new or {}
        if type(old) is not dict or type(new) is not dict:
            return MODIFIED
        return self.compare_fields(old, new, ())

    def compare_fields(self, old: Any, new: Any, skipped: Any) -> Difference:
        """The differences in all fields but `skipped` (names)."""
        added_fields: FieldSet = {}
        modified_fields: FieldSet = {}
        removed_fields: FieldSet = {}
        fields, zero_values, omit_empty_names = self.declared_fields, self.zero_values, self.omitempty_fields
        for name, new_value in new.items():
            old_value = old.get(name, ABSENT)
            if old_value is new_value or name in skipped:
                continue
            if not new_value and name in omit_empty_names:
                if old_value:
                    element, field_type, _, _ = fields[name]
                    removed_fields[element] = field_type.added_field_set(old_value)
                continue
            if old_value is ABSENT or (not old_value and name in omit_empty_names):
                old_value = zero_values.get(name, ABSENT)
            element, field_type, leaf, _ = fields.get(name) or self.lookup_field(name)
            if old_value is ABSENT:
                added_fields[element] = LEAF if leaf else field_type.added_field_set(new_value)
            elif old_value != new_value or (
                field_type.is_untyped and not is_json_equal(old_value, new_value)
            ):
                add_field_difference(
                    element,
                    field_type.compare(old_value, new_value),
                    added_fields,
                    modified_fields,
                    removed_fields,
                )
        for name, old_value in old.items():
            if name in new or name in skipped or (not old_value and name in omit_empty_names):
                continue
            element, field_type, _, _ = fields.get(name) or self.lookup_field(name)
            new_value = zero_values.get(name, ABSENT)
            if new_value is ABSENT:
                removed_fields[element] = field_type.added_field_set(old_value)
            elif old_value != new_value:
                add_field_difference(
                    element,
                    field_type.compare(old_value, new_value),
                    added_fields,
                    modified_fields,
                    removed_fields,
                )
        return Difference(added_fields or None, modified_fields or None, removed_fields or None)

    def merge(self, live: Any, config: Any) -> Any:
        if live is ABSENT or not isinstance(live, dict) or not live:
            return config
        if not config:
            return live
        fields = self.declared_fields
        result: dict[str, Any] | None = None
        for name, applied_value in config.items():
            live_value = live.get(name, ABSENT)
            if live_value is ABSENT and not applied_value and name in self.omitempty_fields:
                continue
            declaration = fields.get(name)
            if declaration is None:
                value = (self.element_type or _UNDECLARED).merge(live_value, applied_value)
            elif declaration[3] is not None:
                # Keep the live object for an equal scalar, so that identity shows it is unchanged.
                value = live_value if live_value == applied_value else applied_value
            else:
                value = declaration[1].merge(live_value, applied_value)
            if value is live_value:
                continue
            if result is None:
                result = dict(live)
            result[name] = value
        return live if result is None else result

    def remove_fields(self, value: Any, fields: FieldSet) -> Any:
        if not isinstance(value, dict) or not value:
            return None
        remaining_map: dict[str, Any] = {}
        for name, item in value.items():
            element, field_type, _, _ = self.lookup_field(name)
            node = fields.get(element)
            if node is None:
                remaining_map[name] = item
            elif node and MEMBER not in node:
                remaining_map[name] = field_type.remove_fields(item, node)
        return remaining_map or None

    def ensure_named_fields_are_members(self, fields: FieldSet) -> FieldSet:
        result: FieldSet | None = None
        for element, node in fields.items():
            if not node or element[:2] != "f:":
                continue
            declaration = self.declared_fields.get(element[2:])
            new_node = (
                declaration[1] if declaration else self.element_type or _UNDECLARED
            ).ensure_named_fields_are_members(node)
            if declaration and MEMBER not in new_node:
                new_node = {MEMBER: LEAF, **new_node}
            if new_node is not node:
                if result is None:
                    result = dict(fields)
                result[element] = new_node
        return fields if result is None else result

    def reconcile_field_set(self, fields: FieldSet) -> FieldSet:
        result: FieldSet | None = None
        for element, node in fields.items():
            if not node or element[:2] != "f:":
                continue
            declaration = self.declared_fields.get(element[2:])
            field_type = declaration[1] if declaration else self.element_type
            if field_type is None:
                continue
            new_node = field_type.reconcile_field_set(node)
            if new_node is not node:
                if result is None:
                    result = dict(fields)
                result[element] = new_node
        return fields if result is None else result


class CachingMap(GranularMap):
    """A struct such as PodSpec whose values repeat across objects, so its field sets are cached.

    Encoding a value for the cache key costs a tenth of walking it.
    """

    __slots__ = ("_field_set_cache",)
    _MAX_ENTRIES = 512
    #: The largest encoded value to cache. Entries are about as large, and clients control their size.
    _MAX_LENGTH = 16_384

    def __init__(
        self,
        fields: dict[str, DeclaredField],
        element: Type | None,
        present: Mapping[str, Any] | None = None,
        omitted: frozenset[str] = frozenset(),
    ) -> None:
        super().__init__(fields, element, present, omitted)
        #: Results by the hash of the operation and value.
        self._field_set_cache: memo.Memo[int, Any] = memo.Memo(self._MAX_ENTRIES)

    def _compute_cached[T](self, value: Any, operation: tuple[object, ...], compute: Callable[[], T]) -> T:
        text = _encode(value)
        if len(text) > self._MAX_LENGTH:
            return compute()
        cache_key = hash((text, *operation))
        cached_field_set: T | None = self._field_set_cache.get(cache_key)
        if cached_field_set is None:
            cached_field_set = self._field_set_cache.store(cache_key, _presort_result(compute()))
        return cached_field_set

    def to_field_set(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        compute = partial(GranularMap.to_field_set, self, value, member, strict)
        return self._compute_cached(value, ("stated", member, strict), compute)

    def added_field_set(self, value: Any) -> FieldSet:
        return self._compute_cached(value, ("added",), partial(GranularMap.added_field_set, self, value))

    def compare(self, old: Any, new: Any) -> Difference:
        if not is_empty(old):
            return GranularMap.compare(self, old, new)
        return self._compute_cached(new, ("compare",), partial(GranularMap.compare, self, None, new))


class KeyCachingMap(GranularMap):
    """A map of scalars whose keys repeat from object to object, as those of labels do."""

    __slots__ = ("_field_set_cache",)
    _MAX_ENTRIES = 512
    _MAX_LENGTH = 2048

    def __init__(self, fields: dict[str, DeclaredField], element: Type | None) -> None:
        super().__init__(fields, element)
        self._field_set_cache: memo.Memo[tuple[str, ...], FieldSet] = memo.Memo(self._MAX_ENTRIES)

    def added_field_set(self, value: Any) -> FieldSet:
        if not value or type(value) is not dict:
            return LEAF
        keys = tuple(value)
        cached_field_set = self._field_set_cache.get(keys)
        if cached_field_set is None:
            cached_field_set = GranularMap.added_field_set(self, value)
            if memo.total_key_length(keys) <= self._MAX_LENGTH:
                cached_field_set = self._field_set_cache.store(
                    keys, fieldset.sort_and_mark_shared(cached_field_set)
                )
        return cached_field_set


def _presort_result(result: Any) -> Any:
    """Pre-sorts the nodes of a cached result, which many sets will share."""
    if isinstance(result, Difference):
        return Difference(*(field_set and fieldset.sort_and_mark_shared(field_set) for field_set in result))
    return result and fieldset.sort_and_mark_shared(result)


def _reachable_types(root: Type) -> Iterator[Type]:
    """All types in a type, each once."""
    seen: set[int] = set()
    pending_types: list[Type] = [root]
    while pending_types:
        current_type = pending_types.pop()
        if id(current_type) in seen:
            continue
        seen.add(id(current_type))
        yield current_type
        if isinstance(current_type, AtomicMap):
            pending_types.append(current_type.granular_map)
        elif isinstance(current_type, (AtomicList, AssociativeList)):
            pending_types.append(current_type.element_type)
        elif isinstance(current_type, GranularMap):
            pending_types += [field[1] for field in current_type.declared_fields.values()]
            if current_type.element_type is not None:
                pending_types.append(current_type.element_type)


class Deduced(Type):
    """A schemaless value: maps are granular, lists are atomic, and everything else is a scalar."""

    __slots__ = ()
    is_untyped = True

    def to_field_set(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        return _FREE_MAP.to_field_set(value, member) if isinstance(value, dict) or value is None else LEAF

    def added_field_set(self, value: Any) -> FieldSet:
        return _FREE_MAP.added_field_set(value) if isinstance(value, dict) else LEAF

    def compare(self, old: Any, new: Any) -> Difference:
        old_is_map, new_is_map = isinstance(old, dict), isinstance(new, dict)
        if (old_is_map or old is None) and (new_is_map or new is None):
            return _FREE_MAP.compare(old, new)
        added_fields = _FREE_MAP.compare({}, new).added if new_is_map and new else None
        removed_fields = _FREE_MAP.compare({}, old).added if old_is_map and old else None
        return Difference(added_fields, LEAF if not (old_is_map and new_is_map) else None, removed_fields)

    def merge(self, live: Any, config: Any) -> Any:
        if isinstance(live, dict) and (isinstance(config, dict) or config is None):
            return _FREE_MAP.merge(live, config)
        return super().merge(live, config)

    def remove_fields(self, value: Any, fields: FieldSet) -> Any:
        if isinstance(value, dict):
            return _FREE_MAP.remove_fields(value, fields)
        return None if isinstance(value, list) else value


class AtomicAny(Type):
    """A schemaless value that is owned as a whole."""

    __slots__ = ()
    is_untyped = True

    def remove_fields(self, value: Any, fields: FieldSet) -> Any:
        return None if isinstance(value, (dict, list)) else value


DEDUCED: Final = Deduced()
ATOMIC_ANY: Final = AtomicAny()
_FREE_MAP: Final = GranularMap({}, DEDUCED)


class RecordedFields(Deduced):
    """FieldsV1: free in form, but all of its leaves are empty objects."""

    __slots__ = ()
    is_untyped = False


RECORDED_FIELDS: Final = RecordedFields()
#: Fields that a schema does not know and does not allow, in live objects that were written before it.
_UNDECLARED: Final = DEDUCED
