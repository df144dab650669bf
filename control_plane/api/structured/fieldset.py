"""Sets of field paths, stored in their FieldsV1 wire format as nested dicts.

A node maps path elements (`f:<name>`, `k:<keys as JSON>`, `v:<value as JSON>`, `i:<index>`) to child nodes. A
node is a member if it is `{}` or contains `"."`. The root is never a member, so there `{}` is the empty set.

Nodes are shared and must never be modified. An operation that changes nothing returns its first argument, so
callers can compare by identity.

Source: sigs.k8s.io/structured-merge-diff fieldpath/{set,element,serialize}.go.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final, TypeAlias

import msgspec

from control_plane.api import go_numbers, memo

#: A node of a set; the set itself is its root node.
FieldSet: TypeAlias = dict[str, Any]
Path: TypeAlias = tuple[str, ...]

#: A member with nothing below. Shared: never change it.
LEAF: Final[FieldSet] = {}
EMPTY: Final[FieldSet] = {}
#: Marks a node with children as a member itself.
MEMBER: Final = "."
_ONLY_MEMBER: Final[FieldSet] = {MEMBER: LEAF}

_HTML: Final = re.compile("[<>&\u2028\u2029]")
_encode: Final = msgspec.json.encode
_decode: Final = msgspec.json.decode


class InvalidFields(ValueError):
    """FieldsV1 that cannot be read."""


def json_text(value: Any, ordered: bool = False) -> str:
    """Encodes JSON for a path element, with Go's HTML escaping. `ordered` sorts the keys."""
    text = _encode(value, order="deterministic" if ordered else None).decode()
    return text if _HTML.search(text) is None else _HTML.sub(_escaped, text)


def _escaped(found: re.Match[str]) -> str:
    return f"\\u{ord(found.group()):04x}"


def value_element(value: Any) -> str:
    """The path element of a scalar in a set."""
    return "v:" + json_text(value)


def key_element(keys: dict[str, Any]) -> str:
    """The path element of an item of a list of maps, by its keys."""
    return "k:" + json_text(dict(sorted(keys.items())))


def of_paths(*paths: Path) -> FieldSet:
    """The set of some paths."""
    result: FieldSet = {}
    for path in paths:
        result = union(result, of_path(path))
    return result


def of_path(path: Path) -> FieldSet:
    node: FieldSet = LEAF
    for element in reversed(path):
        node = {element: node}
    return node


# ---- reading what others wrote


def parse(fields: Any) -> FieldSet:
    """FieldsV1 from a client: checked, its keys in canonical form, elements of unknown kind dropped.

    Raises: InvalidFields.
    """
    if fields is None:
        return EMPTY
    if not isinstance(fields, dict):
        raise InvalidFields("fieldsV1 must be an object")
    try:
        return _parse_children(fields) or EMPTY
    except RecursionError as error:
        raise InvalidFields("fieldsV1 is nested too deeply") from error


def _parse_children(node: FieldSet) -> FieldSet:
    result: FieldSet = {}
    for text, child in node.items():
        if text == MEMBER:
            continue
        element = _parse_element(text)
        if element is None:
            continue
        if not isinstance(child, dict):
            raise InvalidFields(f"{text}: expected an object")
        below = _parse_children(child)
        if MEMBER in child or not below:
            below = {MEMBER: LEAF, **below} if below else LEAF
        known = result.get(element)
        result[element] = below if known is None else _union(known, below)
    return result


def _parse_element(text: str) -> str | None:
    if len(text) < 2:
        raise InvalidFields("key must be 2 characters long:")
    if text[1] != ":":
        raise InvalidFields(f"missing colon: {text}")
    kind, content = text[0], text[2:]
    if kind == "f":
        return text
    try:
        if kind == "v":
            return value_element(_decode(content))
        if kind == "i":
            return f"i:{go_numbers.parse(content)}"
        if kind == "k":
            keys = _decode(content)
            if not isinstance(keys, dict):
                raise InvalidFields(f"{text}: the keys must be an object")
            return key_element(keys)
    except (ValueError, TypeError) as error:
        raise InvalidFields(f"parsing key as path element: {text}: {error}") from error
    return None


# ---- order


_MAX_SETTLED: Final = 8192
#: Frequently reused nodes that are already sorted, by identity.
_settled: Final[dict[int, FieldSet]] = memo.Memo(_MAX_SETTLED)
#: Their JSON, cached on second use because many are used only once.
_texts: Final[dict[int, msgspec.Raw | None]] = memo.Memo(_MAX_SETTLED)


def settled(node: FieldSet) -> FieldSet:
    """Sorts a node that many sets will share, and remembers it so that `ordered` can skip it."""
    result = ordered(node)
    if len(_settled) >= _MAX_SETTLED:
        _settled.clear()
        _texts.clear()
    elif _settled.get(id(result)) is result:
        return result
    # Another thread may have left the text of an earlier node with the same identity.
    _texts.pop(id(result), None)
    _settled[id(result)] = result
    return result


def prewritten(node: FieldSet) -> dict[str, Any]:
    """Replaces settled child nodes with their cached JSON. Only msgspec can encode the result."""
    result: dict[str, Any] = dict(node)
    for element, below in node.items():
        key = id(below)
        if _settled.get(key) is not below:
            continue
        if key not in _texts:
            _texts[key] = None
            continue
        text = _texts.get(key)
        if text is None:
            text = _texts[key] = msgspec.Raw(_encode(below))
        result[element] = text
    return result


def ordered(node: FieldSet) -> FieldSet:
    """The set with its elements in the order in which upstream writes them; itself if they are."""
    elements = [*node]
    right = _sorted(elements)
    result: FieldSet | None = None if right == elements else {element: node[element] for element in right}
    for element, below in node.items():
        if not below or _settled.get(id(below)) is below:
            continue
        if (inner := ordered(below)) is not below:
            if result is None:
                result = dict(node)
            result[element] = inner
    return node if result is None else result


def _sorted(elements: list[str]) -> list[str]:
    """Sorts fields by name, followed by list items by their typed key values."""
    if len(elements) < 2:
        return elements
    result = sorted(elements)
    return result if result[-1][0] in "f." else sorted(elements, key=_rank)


def _rank(element: str) -> tuple[Any, ...]:
    kind, content = element[0], element[2:]
    if kind == "k":
        return 2, [(name, _value_rank(value)) for name, value in _decode(content).items()]
    if kind == "v":
        return 3, _value_rank(_decode(content))
    if kind == "i":
        return 4, int(content)
    return (1, content) if kind == "f" else (0,)


def _value_rank(value: Any) -> tuple[int, Any]:
    if value is None:
        return 4, 0
    if isinstance(value, bool):
        return 2, value
    if isinstance(value, (int, float)):
        return 0, value
    return (1, value) if isinstance(value, str) else (3, json_text(value))


# ---- algebra


def union(one: FieldSet, other: FieldSet) -> FieldSet:
    if not one:
        return other
    if not other:
        return one
    return _union_children(one, other)


def _union_children(one: FieldSet, other: FieldSet) -> FieldSet:
    result: FieldSet | None = None
    for element, theirs in other.items():
        mine = one.get(element)
        if mine is None:
            added = theirs
        else:
            added = _union(mine, theirs)
            if added is mine:
                continue
        if result is None:
            result = dict(one)
        result[element] = added
    if result is None:
        return one
    return result


def _union(one: FieldSet, other: FieldSet) -> FieldSet:
    """Returns the union of two non-root nodes."""
    if one is other or (not other and (not one or MEMBER in one)):
        return one
    if not one:
        return other if not other or MEMBER in other else {MEMBER: LEAF, **other}
    if not other:
        return {MEMBER: LEAF, **one}
    return _union_children(one, other)


def intersection(one: FieldSet, other: FieldSet) -> FieldSet:
    result: FieldSet = {}
    if len(one) <= len(other):
        for element, mine in one.items():
            theirs = other.get(element)
            if theirs is not None and (below := _intersection(mine, theirs)) is not None:
                result[element] = below
    else:
        for element, theirs in other.items():
            mine = one.get(element)
            if mine is not None and (below := _intersection(mine, theirs)) is not None:
                result[element] = below
    return result


def _intersection(one: FieldSet, other: FieldSet) -> FieldSet | None:
    """Returns the intersection of two non-root nodes, or None if it is empty."""
    if not one or not other:
        return LEAF if (not one or MEMBER in one) and (not other or MEMBER in other) else None
    return _normal(intersection(one, other))


def difference(one: FieldSet, other: FieldSet) -> FieldSet:
    """The members of `one` that are not in `other`; what is below a common member stays."""
    result: FieldSet | None = None
    if len(other) <= len(one):
        for element, theirs in other.items():
            mine = one.get(element)
            if mine is not None:
                result = _without(one, result, element, mine, _difference(mine, theirs))
    else:
        for element, mine in one.items():
            theirs = other.get(element)
            if theirs is not None:
                result = _without(one, result, element, mine, _difference(mine, theirs))
    return one if result is None else result


def _without(
    one: FieldSet, result: FieldSet | None, element: str, before: FieldSet, after: FieldSet | None
) -> FieldSet | None:
    if after is before:
        return result
    if result is None:
        result = dict(one)
    if after is None:
        del result[element]
    else:
        result[element] = after
    return result


def _difference(one: FieldSet, other: FieldSet) -> FieldSet | None:
    """Returns the difference of two non-root nodes, or None if it is empty."""
    if not one:
        return None if not other or MEMBER in other else one
    below = difference(one, other or _ONLY_MEMBER)
    return one if below is one else _normal(below)


def recursive_difference(one: FieldSet, other: FieldSet) -> FieldSet:
    """The members of `one` that are neither in `other` nor below one of its members."""
    result: FieldSet | None = None
    for element, theirs in other.items():
        mine = one.get(element)
        if mine is None:
            continue
        if not theirs or MEMBER in theirs:
            after = None
        elif not mine:
            after = mine
        else:
            below = recursive_difference(mine, theirs)
            after = _normal(below)
        result = _without(one, result, element, mine, after)
    return one if result is None else result


def _normal(node: FieldSet) -> FieldSet | None:
    if not node:
        return None
    if len(node) == 1 and MEMBER in node:
        return LEAF
    return node


def has(fields: FieldSet, path: Path) -> bool:
    node: FieldSet | None = fields
    for element in path:
        if node is None:
            return False
        node = node.get(element)
    return node is not None and bool(path) and (not node or MEMBER in node)


def paths(fields: FieldSet, prefix: Path = ()) -> Iterator[Path]:
    """All members in order, those of a node before what is below them."""
    elements = _sorted([*fields])
    for element in elements:
        node = fields[element]
        if element != MEMBER and (not node or MEMBER in node):
            yield (*prefix, element)
    for element in elements:
        node = fields[element]
        if node and element != MEMBER:
            yield from paths(node, (*prefix, element))


def show(path: Path) -> str:
    """A path as error messages write it: `.spec.containers[name="web"].image`."""
    return "".join(map(_show_element, path))


def _show_element(element: str) -> str:
    kind, content = element[0], element[2:]
    if kind == "f":
        return "." + content
    if kind == "v":
        return f"[={content}]"
    if kind == "k":
        keys = _decode(content)
        return "[" + ",".join(f"{name}={_encode(value).decode()}" for name, value in keys.items()) + "]"
    return f"[{content}]"
