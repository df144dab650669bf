"""The merge types for lists: atomic, set and map.

Source: sigs.k8s.io/structured-merge-diff typed/{helpers,tofieldset,compare,merge,remove}.go.
"""

from __future__ import annotations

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
    Type,
    Unfit,
    gather,
    go_plain,
    is_empty,
    same,
)


class AtomicList(Type):
    """A list that is owned and replaced as a whole."""

    __slots__ = ("element",)

    def __init__(self, element: Type) -> None:
        self.element = element

    @property
    def loose(self) -> bool:  # type: ignore[override]
        return self.element.loose

    def check(self, value: Any, path: str, problems: list[str]) -> None:
        if value is None:
            return
        if not isinstance(value, list):
            problems.append(f"{path}: expected list, got &{{{go_plain(value)}}}")
            return
        check = self.element.check
        for index, item in enumerate(value):
            check(item, f"{path}[{index}]", problems)

    def stated(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        if strict and value is not None:
            if type(value) is not list:
                raise Unfit
            stated = self.element.stated
            for item in value:
                stated(item, False, True)
        return LEAF

    def without(self, value: Any, fields: FieldSet) -> Any:
        return None

    def reconciled(self, fields: FieldSet) -> FieldSet:
        return LEAF


class BadElement(Exception):
    """An item of an associative list that has no path element; the text is upstream's."""


class AssociativeList(Type):
    """A list whose items are owned separately. Subclasses define how items are identified."""

    __slots__ = ("element",)

    def __init__(self, element: Type) -> None:
        self.element = element

    @property
    def loose(self) -> bool:  # type: ignore[override]
        return self.element.loose

    def path_element(self, item: Any) -> str:
        """Returns the path element that identifies an item.

        Raises: BadElement.
        """
        raise NotImplementedError

    def _named(self, items: Any) -> list[tuple[str, Any]]:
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
            problems.append(f"{path}: expected list, got &{{{go_plain(value)}}}")
            return
        seen: set[str] = set()
        for index, item in enumerate(value):
            try:
                name = self.path_element(item)
            except BadElement as error:
                problems.append(f"{path}: element {index}: {error}")
                return
            shown = fieldset.show((name,))
            if name in seen:
                problems.append(f"{path}: duplicate entries for key {shown}")
            seen.add(name)
            self.element.check(item, path + shown, problems)

    def stated(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        node: FieldSet = {MEMBER: LEAF} if member else {}
        stated = self.element.stated
        if strict:
            self._state_strictly(value, node)
        else:
            for name, item in self._named(value):
                # Items with duplicate keys are owned as a whole.
                node[name] = LEAF if name in node else stated(item, True)
        if len(node) > member:
            return node
        return LEAF if member else None

    def _state_strictly(self, value: Any, node: FieldSet) -> None:
        if value is None:
            return
        if type(value) is not list:
            raise Unfit
        stated, path_element = self.element.stated, self.path_element
        for item in value:
            try:
                name = path_element(item)
            except BadElement as error:
                raise Unfit from error
            if name in node:
                raise Unfit
            node[name] = stated(item, True, True)

    def added(self, value: Any) -> FieldSet:
        if not value or not isinstance(value, list):
            return LEAF
        node: FieldSet = {MEMBER: LEAF}
        added = self.element.added
        for item in value:
            name = self.path_element(item)
            node[name] = LEAF if name in node else added(item)
        return node

    def compare(self, old: Any, new: Any) -> Difference:
        if is_empty(old) and is_empty(new):
            return MODIFIED
        if not isinstance(old or [], list) or not isinstance(new or [], list):
            return MODIFIED
        before = self._grouped(old)
        after = self._grouped(new)
        added: FieldSet = {}
        modified: FieldSet = {}
        removed: FieldSet = {}
        element = self.element
        for name, theirs in after.items():
            mine = before.get(name)
            if mine is None:
                added[name] = element.added(theirs[0]) if len(theirs) == 1 else LEAF
            elif mine == theirs and (not element.loose or same(mine, theirs)):
                continue
            elif len(mine) == 1 and len(theirs) == 1:
                gather(name, element.compare(mine[0], theirs[0]), added, modified, removed)
            elif len(mine) > 1 and len(theirs) > 1:
                modified[name] = LEAF
            elif len(mine) > 1:
                added[name] = element.added(theirs[0])
                removed[name] = LEAF
            else:
                removed[name] = element.added(mine[0])
                added[name] = LEAF
        for name, mine in before.items():
            if name not in after:
                removed[name] = element.added(mine[0]) if len(mine) == 1 else LEAF
        return Difference(added or None, modified or None, removed or None)

    def _grouped(self, items: Any) -> dict[str, list[Any]]:
        groups: dict[str, list[Any]] = {}
        for item in items or ():
            groups.setdefault(self.path_element(item), []).append(item)
        return groups

    def merged(self, live: Any, config: Any) -> Any:
        if live is ABSENT or not isinstance(live, list) or not live:
            return config
        if not config:
            return live
        mine = self._named(live)
        theirs = self._named(config)
        if [name for name, _ in mine] == [name for name, _ in theirs]:
            return self._merged_in_place(live, mine, theirs)
        return _interleaved(self.element, mine, theirs)

    def _merged_in_place(
        self, live: list[Any], mine: list[tuple[str, Any]], theirs: list[tuple[str, Any]]
    ) -> Any:
        merged = self.element.merged
        out = [merged(item, wanted) for (_, item), (_, wanted) in zip(mine, theirs, strict=True)]
        return live if len(out) == len(live) and all(map(operator.is_, out, live)) else out

    def without(self, value: Any, fields: FieldSet) -> Any:
        if not isinstance(value, list) or not value:
            return None
        kept: list[Any] = []
        for item in value:
            try:
                node = fields.get(self.path_element(item))
            except BadElement:
                node = None
            if node is None:
                kept.append(item)
            elif node and MEMBER not in node:
                kept.append(self.element.without(item, node))
        return kept or None

    def named_members(self, fields: FieldSet) -> FieldSet:
        return _mapped(fields, self.element.named_members)

    def reconciled(self, fields: FieldSet) -> FieldSet:
        return _mapped(fields, self.element.reconciled)


def _mapped(fields: FieldSet, change: Callable[[FieldSet], FieldSet]) -> FieldSet:
    """Applies a function to each child, and returns the same node if nothing changes."""
    result: FieldSet | None = None
    for element, node in fields.items():
        if node:
            changed = change(node)
            if changed is not node:
                if result is None:
                    result = dict(fields)
                result[element] = changed
    return fields if result is None else result


def _interleaved(element: Type, mine: list[tuple[str, Any]], theirs: list[tuple[str, Any]]) -> list[Any]:
    """Merges two lists. Shared items take the applied order, and other live items keep their position."""
    live: dict[str, Any] = {}
    for name, item in mine:
        # Items that share a name are not merged with the configuration's, which replaces them.
        live[name] = ABSENT if name in live else item
    config = dict(theirs)
    shared = iter([name for name, _ in theirs if name in live])
    following = next(shared, None)
    done: set[str] = set()
    out: list[Any] = []
    left = right = 0
    while left < len(mine) or right < len(theirs):
        if left < len(mine) and right < len(theirs):
            name = mine[left][0]
            if name == theirs[right][0]:
                done.add(name)
                out.append(element.merged(live[name], config[name]))
                left, right = left + 1, right + 1
                following = next(shared, None)
                continue
            if name in config and following is not None and following != name:
                left += 1
                continue
        if left < len(mine):
            name = mine[left][0]
            if name not in config:
                out.append(mine[left][1])
                left += 1
                continue
            if name in done:
                left += 1
        if right < len(theirs):
            name = theirs[right][0]
            done.add(name)
            out.append(element.merged(live.get(name, ABSENT), config[name]))
            right += 1
            if following == name:
                following = next(shared, None)
    return out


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
_MARKS: Final = frozenset((str, int))
_MAX_KNOWN: Final = 1024


class MapList(AssociativeList):
    """A list of maps identified by the fields `keys`, which may have `defaults`."""

    __slots__ = ("_known", "_parts", "defaults", "keys")

    def __init__(self, element: Type, keys: tuple[str, ...], defaults: Mapping[str, Any]) -> None:
        super().__init__(element)
        self.keys = keys
        self.defaults = defaults
        # The prefix of each key's value in a path element.
        self._parts = tuple(
            (key, ("k:{" if index == 0 else ",") + json_text(key) + ":")
            for index, key in enumerate(sorted(keys))
        )
        # Names repeat from object to object.
        self._known: memo.Memo[Any, str] = memo.Memo(_MAX_KNOWN)

    def path_element(self, item: Any) -> str:
        try:
            if len(self.keys) == 1:
                mark = item[self.keys[0]]
                remembered = type(mark) is str
            else:
                mark = tuple([item[key] for key in self.keys])
                remembered = _MARKS.issuperset(map(type, mark))
            if remembered and (found := self._known.get(mark)) is not None:
                return found
            text = ""
            for key, before in self._parts:
                text += before + json_text(item[key])
            text += "}"
        except (KeyError, TypeError):
            return self._with_defaults(item)
        if remembered:
            self._known.keep(mark, text)
        return text

    def merged(self, live: Any, config: Any) -> Any:
        if isinstance(live, list) and isinstance(config, list) and len(live) == len(config) and live:
            pairs = list(zip(live, config, strict=True))
            if self._same_order(pairs):
                merged = self.element.merged
                out = [merged(item, wanted) for item, wanted in pairs]
                return live if all(map(operator.is_, out, live)) else out
        return super().merged(live, config)

    def _same_order(self, pairs: list[tuple[Any, Any]]) -> bool:
        """Cheaply checks that paired items have the same keys. Returns False if in doubt."""
        defaults = self.defaults
        try:
            for key in self.keys:
                usual = defaults.get(key)
                for item, wanted in pairs:
                    if item.get(key, usual) != wanted.get(key, usual):
                        return False
        except AttributeError:
            return False
        return True

    def _with_defaults(self, item: Any) -> str:
        if item is None:
            raise BadElement("associative list with keys may not have a null element")
        if not isinstance(item, dict):
            raise BadElement("associative list with keys may not have non-map elements")
        text = ""
        for key in self.keys:
            if key not in item and key not in self.defaults:
                raise BadElement(
                    f'associative list with keys has an element that omits key field "{key}" '
                    "(and doesn't have default value)"
                )
        for key, before in self._parts:
            text += before + json_text(item[key] if key in item else self.defaults[key])
        return text + "}"
