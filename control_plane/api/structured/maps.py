"""The merge types for structs, maps and schemaless values.

Source: sigs.k8s.io/structured-merge-diff typed/{helpers,tofieldset,compare,merge,remove}.go.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final, TypeVar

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
    Type,
    Unfit,
    gather,
    go_plain,
    is_empty,
    same,
)

T = TypeVar("T")
_encode: Final = msgspec.json.Encoder().encode


class AtomicMap(Type):
    """A map or struct that is owned and replaced as a whole. Its fields are still type-checked."""

    __slots__ = ("inner",)

    def __init__(self, inner: GranularMap) -> None:
        self.inner = inner

    @property
    def loose(self) -> bool:  # type: ignore[override]
        return self.inner.loose

    def check(self, value: Any, path: str, problems: list[str]) -> None:
        self.inner.check(value, path, problems)

    def stated(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        if strict:
            self.inner.stated(value, False, True)
        return LEAF

    def without(self, value: Any, fields: FieldSet) -> Any:
        return None

    def reconciled(self, fields: FieldSet) -> FieldSet:
        return LEAF


#: Path element; type; whether that is a leaf whatever the value; a scalar's Python types, else None.
Declared = tuple[str, Type, bool, frozenset[type] | None]


def declared(name: str, of: Type) -> Declared:
    leaf = isinstance(of, (Scalar, AtomicList, AtomicMap, AtomicAny))
    return "f:" + name, of, leaf, of.fitting if isinstance(of, Scalar) else None


class GranularMap(Type):
    """A struct or map whose fields are owned separately.

    `fields` has the declared fields by JSON name. `element` is the type of other fields, or None if they are
    not allowed. `present` has the zero values of fields that upstream's Go struct always has. `omitted` names
    the lists and maps that are omitted when empty.
    """

    __slots__ = ("_loose", "element", "fields", "omitted", "present")

    def __init__(
        self,
        fields: dict[str, Declared],
        element: Type | None,
        present: Mapping[str, Any] | None = None,
        omitted: frozenset[str] = frozenset(),
    ) -> None:
        self.fields = fields
        self.element = element
        self.present: Mapping[str, Any] = present or {}
        self.omitted = omitted
        self._loose: bool | None = None

    @property
    def loose(self) -> bool:  # type: ignore[override]
        if self._loose is None:
            # Computed lazily, because recursive schemas are incomplete during construction.
            self._loose = any(isinstance(of, (Deduced, AtomicAny)) and of.loose for of in _reachable(self))
        return self._loose

    def field(self, name: str) -> Declared:
        """The path element and type of a field, declared or not."""
        return self.fields.get(name) or declared(name, self.element or _UNDECLARED)

    def check(self, value: Any, path: str, problems: list[str]) -> None:
        if value is None:
            return
        if not isinstance(value, dict):
            problems.append(f"{path}: expected map, got &{{{go_plain(value)}}}")
            return
        fields, element = self.fields, self.element
        undeclared = ""
        for name, item in value.items():
            found = fields.get(name)
            if found is not None:
                found[1].check(item, f"{path}.{name}", problems)
            elif element is not None:
                element.check(item, f"{path}.{name}", problems)
            else:
                undeclared = min(undeclared or name, name)
        if undeclared:
            problems.append(f"{path}.{undeclared}: field not declared in schema")

    def stated(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        if not value:
            if strict and value is not None and type(value) is not dict:
                raise Unfit
            return LEAF if member else None
        if type(value) is not dict:
            if strict:
                raise Unfit
            return LEAF
        node: FieldSet = {MEMBER: LEAF} if member else {}
        fields = self.fields
        for name, item in value.items():
            found = fields.get(name)
            if found is None:
                if self.element is None and strict:
                    raise Unfit
                node["f:" + name] = (self.element or _UNDECLARED).stated(item, True, strict)
                continue
            element, of, _, fitting = found
            if fitting is not None:
                if strict and type(item) not in fitting:
                    raise Unfit
                node[element] = LEAF
                continue
            below = of.stated(item, item is None or item == {}, strict)
            if below is not None:
                node[element] = below
        if len(node) > member:
            return node
        return LEAF if member else None

    def added(self, value: Any) -> FieldSet:
        if not value or type(value) is not dict:
            return LEAF
        node: FieldSet = {MEMBER: LEAF}
        fields, omitted = self.fields, self.omitted
        for name, item in value.items():
            found = fields.get(name)
            if found is not None:
                if item or name not in omitted:
                    node[found[0]] = LEAF if found[2] else found[1].added(item)
            else:
                node["f:" + name] = (self.element or _UNDECLARED).added(item)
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
        added: FieldSet = {}
        modified: FieldSet = {}
        removed: FieldSet = {}
        fields, present, omitted = self.fields, self.present, self.omitted
        for name, theirs in new.items():
            mine = old.get(name, ABSENT)
            if mine is theirs or name in skipped:
                continue
            if not theirs and name in omitted:
                if mine:
                    element, of, _, _ = fields[name]
                    removed[element] = of.added(mine)
                continue
            if mine is ABSENT or (not mine and name in omitted):
                mine = present.get(name, ABSENT)
            element, of, leaf, _ = fields.get(name) or self.field(name)
            if mine is ABSENT:
                added[element] = LEAF if leaf else of.added(theirs)
            elif mine != theirs or (of.loose and not same(mine, theirs)):
                gather(element, of.compare(mine, theirs), added, modified, removed)
        for name, mine in old.items():
            if name in new or name in skipped or (not mine and name in omitted):
                continue
            element, of, _, _ = fields.get(name) or self.field(name)
            theirs = present.get(name, ABSENT)
            if theirs is ABSENT:
                removed[element] = of.added(mine)
            elif mine != theirs:
                gather(element, of.compare(mine, theirs), added, modified, removed)
        return Difference(added or None, modified or None, removed or None)

    def merged(self, live: Any, config: Any) -> Any:
        if live is ABSENT or not isinstance(live, dict) or not live:
            return config
        if not config:
            return live
        fields = self.fields
        out: dict[str, Any] | None = None
        for name, wanted in config.items():
            mine = live.get(name, ABSENT)
            if mine is ABSENT and not wanted and name in self.omitted:
                continue
            found = fields.get(name)
            if found is None:
                value = (self.element or _UNDECLARED).merged(mine, wanted)
            elif found[3] is not None:
                # Keep the live object for an equal scalar, so that identity shows it is unchanged.
                value = mine if mine == wanted else wanted
            else:
                value = found[1].merged(mine, wanted)
            if value is mine:
                continue
            if out is None:
                out = dict(live)
            out[name] = value
        return live if out is None else out

    def without(self, value: Any, fields: FieldSet) -> Any:
        if not isinstance(value, dict) or not value:
            return None
        kept: dict[str, Any] = {}
        for name, item in value.items():
            element, of, _, _ = self.field(name)
            node = fields.get(element)
            if node is None:
                kept[name] = item
            elif node and MEMBER not in node:
                kept[name] = of.without(item, node)
        return kept or None

    def named_members(self, fields: FieldSet) -> FieldSet:
        result: FieldSet | None = None
        for element, node in fields.items():
            if not node or element[:2] != "f:":
                continue
            found = self.fields.get(element[2:])
            changed = (found[1] if found else self.element or _UNDECLARED).named_members(node)
            if found and MEMBER not in changed:
                changed = {MEMBER: LEAF, **changed}
            if changed is not node:
                if result is None:
                    result = dict(fields)
                result[element] = changed
        return fields if result is None else result

    def reconciled(self, fields: FieldSet) -> FieldSet:
        result: FieldSet | None = None
        for element, node in fields.items():
            if not node or element[:2] != "f:":
                continue
            found = self.fields.get(element[2:])
            of = found[1] if found else self.element
            if of is None:
                continue
            changed = of.reconciled(node)
            if changed is not node:
                if result is None:
                    result = dict(fields)
                result[element] = changed
        return fields if result is None else result


class RepeatedMap(GranularMap):
    """A struct such as PodSpec whose values repeat across objects, so its field sets are cached.

    Encoding a value for the cache key costs a tenth of walking it.
    """

    __slots__ = ("_known",)
    _MOST = 512
    #: The largest encoded value to cache. Entries are about as large, and clients control their size.
    _LONGEST = 16_384

    def __init__(
        self,
        fields: dict[str, Declared],
        element: Type | None,
        present: Mapping[str, Any] | None = None,
        omitted: frozenset[str] = frozenset(),
    ) -> None:
        super().__init__(fields, element, present, omitted)
        #: Results by the hash of the operation and value.
        self._known: memo.Memo[int, Any] = memo.Memo(self._MOST)

    def _memoized(self, value: Any, question: tuple[object, ...], answer: Callable[[], T]) -> T:
        text = _encode(value)
        if len(text) > self._LONGEST:
            return answer()
        mark = hash((text, *question))
        found: T | None = self._known.get(mark)
        if found is None:
            found = self._known.keep(mark, _settled(answer()))
        return found

    def stated(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        make = partial(GranularMap.stated, self, value, member, strict)
        return self._memoized(value, ("stated", member, strict), make)

    def added(self, value: Any) -> FieldSet:
        return self._memoized(value, ("added",), partial(GranularMap.added, self, value))

    def compare(self, old: Any, new: Any) -> Difference:
        if not is_empty(old):
            return GranularMap.compare(self, old, new)
        return self._memoized(new, ("compare",), partial(GranularMap.compare, self, None, new))


class RepeatedKeys(GranularMap):
    """A map of scalars whose keys repeat from object to object, as those of labels do."""

    __slots__ = ("_known",)
    _MOST = 512
    _LONGEST = 2048

    def __init__(self, fields: dict[str, Declared], element: Type | None) -> None:
        super().__init__(fields, element)
        self._known: memo.Memo[tuple[str, ...], FieldSet] = memo.Memo(self._MOST)

    def added(self, value: Any) -> FieldSet:
        if not value or type(value) is not dict:
            return LEAF
        keys = tuple(value)
        found = self._known.get(keys)
        if found is None:
            found = GranularMap.added(self, value)
            if memo.length_of(keys) <= self._LONGEST:
                found = self._known.keep(keys, fieldset.settled(found))
        return found


def _settled(answer: Any) -> Any:
    """Pre-sorts the nodes of a cached result, which many sets will share."""
    if isinstance(answer, Difference):
        return Difference(*(part and fieldset.settled(part) for part in answer))
    return answer and fieldset.settled(answer)


def _reachable(of: Type) -> Iterator[Type]:
    """All types in a type, each once."""
    seen: set[int] = set()
    waiting: list[Type] = [of]
    while waiting:
        one = waiting.pop()
        if id(one) in seen:
            continue
        seen.add(id(one))
        yield one
        if isinstance(one, AtomicMap):
            waiting.append(one.inner)
        elif isinstance(one, (AtomicList, AssociativeList)):
            waiting.append(one.element)
        elif isinstance(one, GranularMap):
            waiting += [field[1] for field in one.fields.values()]
            if one.element is not None:
                waiting.append(one.element)


class Deduced(Type):
    """A schemaless value: maps are granular, lists are atomic, and everything else is a scalar."""

    __slots__ = ()
    loose = True

    def stated(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        return _FREE_MAP.stated(value, member) if isinstance(value, dict) or value is None else LEAF

    def added(self, value: Any) -> FieldSet:
        return _FREE_MAP.added(value) if isinstance(value, dict) else LEAF

    def compare(self, old: Any, new: Any) -> Difference:
        was, is_ = isinstance(old, dict), isinstance(new, dict)
        if (was or old is None) and (is_ or new is None):
            return _FREE_MAP.compare(old, new)
        added = _FREE_MAP.compare({}, new).added if is_ and new else None
        removed = _FREE_MAP.compare({}, old).added if was and old else None
        return Difference(added, LEAF if not (was and is_) else None, removed)

    def merged(self, live: Any, config: Any) -> Any:
        if isinstance(live, dict) and (isinstance(config, dict) or config is None):
            return _FREE_MAP.merged(live, config)
        return super().merged(live, config)

    def without(self, value: Any, fields: FieldSet) -> Any:
        if isinstance(value, dict):
            return _FREE_MAP.without(value, fields)
        return None if isinstance(value, list) else value


class AtomicAny(Type):
    """A schemaless value that is owned as a whole."""

    __slots__ = ()
    loose = True

    def without(self, value: Any, fields: FieldSet) -> Any:
        return None if isinstance(value, (dict, list)) else value


DEDUCED: Final = Deduced()
ATOMIC_ANY: Final = AtomicAny()
_FREE_MAP: Final = GranularMap({}, DEDUCED)


class RecordedFields(Deduced):
    """FieldsV1: free in form, but all of its leaves are empty objects."""

    __slots__ = ()
    loose = False


RECORDED_FIELDS: Final = RecordedFields()
#: Fields that a schema does not know and does not allow, in live objects that were written before it.
_UNDECLARED: Final = DEDUCED
