"""Sets of field paths, stored in their FieldsV1 wire format as nested dicts.

A node maps path elements (`f:<name>`, `k:<keys as JSON>`, `v:<value as JSON>`, `i:<index>`) to child nodes. A
node is a member if it is `{}` or contains `"."`. The root is never a member, so there `{}` is the empty set.

Nodes are shared and must never be modified. An operation that changes nothing returns its first argument, so
callers can compare by identity.

Source: sigs.k8s.io/structured-merge-diff fieldpath/{set,element,serialize}.go.
"""

import re
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from control_plane.api import go_numbers, memo

#: A node of a set; the set itself is its root node.
type FieldSet = dict[str, Any]
type Path = tuple[str, ...]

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
    return text if _HTML.search(text) is None else _HTML.sub(_escape_html_match, text)


def _escape_html_match(match: re.Match[str]) -> str:
    return f"\\u{ord(match.group()):04x}"


def value_element(value: Any) -> str:
    """The path element of a scalar in a set."""
    return "v:" + json_text(value)


def key_element(keys: dict[str, Any]) -> str:
    """The path element of an item of a list of maps, by its keys."""
    return "k:" + json_text(dict(sorted(keys.items())))


def from_paths(*paths: Path) -> FieldSet:
    """The set of some paths."""
    result: FieldSet = {}
    for path in paths:
        result = union(result, from_path(path))
    return result


def from_path(path: Path) -> FieldSet:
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
        children = _parse_children(child)
        if MEMBER in child or not children:
            children = {MEMBER: LEAF, **children} if children else LEAF
        existing_node = result.get(element)
        result[element] = children if existing_node is None else _union_of_nodes(existing_node, children)
    return result


def _parse_element(text: str) -> str | None:
    if len(text) < 2:
        raise InvalidFields("key must be 2 characters long:")
    if text[1] != ":":
        raise InvalidFields(f"missing colon: {text}")
    element_type, content = text[0], text[2:]
    if element_type == "f":
        return text
    try:
        if element_type == "v":
            return value_element(_decode(content))
        if element_type == "i":
            return f"i:{go_numbers.parse(content)}"
        if element_type == "k":
            keys = _decode(content)
            if not isinstance(keys, dict):
                raise InvalidFields(f"{text}: the keys must be an object")
            return key_element(keys)
    except (ValueError, TypeError) as error:
        raise InvalidFields(f"parsing key as path element: {text}: {error}") from error
    return None


# ---- order


_MAX_SHARED_NODES: Final = 8192
#: Frequently reused nodes that are already sorted, by identity.
_shared_nodes: Final[dict[int, FieldSet]] = memo.Memo(_MAX_SHARED_NODES)
#: Their JSON, cached on second use because many are used only once.
_shared_node_json: Final[dict[int, msgspec.Raw | None]] = memo.Memo(_MAX_SHARED_NODES)


def sort_and_mark_shared(node: FieldSet) -> FieldSet:
    """Sorts a node that many sets will share, and remembers it so that `in_canonical_order` can skip it."""
    result = in_canonical_order(node)
    if len(_shared_nodes) >= _MAX_SHARED_NODES:
        _shared_nodes.clear()
        _shared_node_json.clear()
    elif _shared_nodes.get(id(result)) is result:
        return result
    # Another thread may have left the text of an earlier node with the same identity.
    _shared_node_json.pop(id(result), None)
    _shared_nodes[id(result)] = result
    return result


def with_cached_json(node: FieldSet) -> dict[str, Any]:
    """Replaces settled child nodes with their cached JSON. Only msgspec can encode the result."""
    result: dict[str, Any] = dict(node)
    for element, child in node.items():
        key = id(child)
        if _shared_nodes.get(key) is not child:
            continue
        if key not in _shared_node_json:
            _shared_node_json[key] = None
            continue
        text = _shared_node_json.get(key)
        if text is None:
            text = _shared_node_json[key] = msgspec.Raw(_encode(child))
        result[element] = text
    return result


def in_canonical_order(node: FieldSet, ordered: FieldSet = EMPTY) -> FieldSet:
    """The set with its elements in the order in which upstream writes them; itself if they are.

    Nodes that it shares with the set `ordered` are known to be in that order.
    """
    elements = [*node]
    right = sorted(elements)
    if len(right) > 1 and right[-1][0] not in "f.":
        right = sorted(elements, key=_element_sort_key)
    result: FieldSet | None = None if right == elements else {element: node[element] for element in right}
    for element, child in node.items():
        if not child:
            continue
        ordered_child = ordered.get(element) or EMPTY
        if child is ordered_child or _shared_nodes.get(id(child)) is child:
            continue
        if (sorted_child := in_canonical_order(child, ordered_child)) is not child:
            if result is None:
                result = dict(node)
            result[element] = sorted_child
    return node if result is None else result


def _sort_elements(elements: list[str]) -> list[str]:
    """Sorts fields by name, followed by list items by their typed key values."""
    if len(elements) < 2:
        return elements
    result = sorted(elements)
    return result if result[-1][0] in "f." else sorted(elements, key=_element_sort_key)


@memo.bounded_cache(2048)
def _element_sort_key(element: str) -> tuple[Any, ...]:
    element_type, content = element[0], element[2:]
    if element_type == "k":
        return 2, [(name, _value_sort_key(value)) for name, value in _decode(content).items()]
    if element_type == "v":
        return 3, _value_sort_key(_decode(content))
    if element_type == "i":
        return 4, int(content)
    return (1, content) if element_type == "f" else (0,)


def _value_sort_key(value: Any) -> tuple[int, Any]:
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


def _union_children(left: FieldSet, right: FieldSet) -> FieldSet:
    result: FieldSet | None = None
    for element, right_child in right.items():
        left_child = left.get(element)
        if left_child is None:
            merged_child = right_child
        else:
            merged_child = _union_of_nodes(left_child, right_child)
            if merged_child is left_child:
                continue
        if result is None:
            result = dict(left)
        result[element] = merged_child
    if result is None:
        return left
    return result


def _union_of_nodes(left: FieldSet, right: FieldSet) -> FieldSet:
    """Returns the union of two non-root nodes."""
    if left is right or (not right and (not left or MEMBER in left)):
        return left
    if not left:
        return right if not right or MEMBER in right else {MEMBER: LEAF, **right}
    if not right:
        return {MEMBER: LEAF, **left}
    return _union_children(left, right)


def intersection(one: FieldSet, other: FieldSet) -> FieldSet:
    result: FieldSet = {}
    if len(one) <= len(other):
        for element, child in one.items():
            other_child = other.get(element)
            if (
                other_child is not None
                and (children := _intersection_of_nodes(child, other_child)) is not None
            ):
                result[element] = children
    else:
        for element, other_child in other.items():
            child = one.get(element)
            if child is not None and (children := _intersection_of_nodes(child, other_child)) is not None:
                result[element] = children
    return result


def _intersection_of_nodes(left: FieldSet, right: FieldSet) -> FieldSet | None:
    """Returns the intersection of two non-root nodes, or None if it is empty."""
    if not left or not right:
        return LEAF if (not left or MEMBER in left) and (not right or MEMBER in right) else None
    return _normalize_node(intersection(left, right))


def difference(one: FieldSet, other: FieldSet) -> FieldSet:
    """The members of `one` that are not in `other`; what is below a common member stays."""
    result: FieldSet | None = None
    if len(other) <= len(one):
        for element, other_child in other.items():
            child = one.get(element)
            if child is not None:
                result = _replace_child(one, result, element, child, _difference_of_nodes(child, other_child))
    else:
        for element, child in one.items():
            other_child = other.get(element)
            if other_child is not None:
                result = _replace_child(one, result, element, child, _difference_of_nodes(child, other_child))
    return one if result is None else result


def _replace_child(
    left: FieldSet, result: FieldSet | None, element: str, old_child: FieldSet, new_child: FieldSet | None
) -> FieldSet | None:
    if new_child is old_child:
        return result
    if result is None:
        result = dict(left)
    if new_child is None:
        del result[element]
    else:
        result[element] = new_child
    return result


def _difference_of_nodes(left: FieldSet, right: FieldSet) -> FieldSet | None:
    """Returns the difference of two non-root nodes, or None if it is empty."""
    if not left:
        return None if not right or MEMBER in right else left
    children = difference(left, right or _ONLY_MEMBER)
    return left if children is left else _normalize_node(children)


def recursive_difference(one: FieldSet, other: FieldSet) -> FieldSet:
    """The members of `one` that are neither in `other` nor below one of its members."""
    result: FieldSet | None = None
    for element, other_child in other.items():
        child = one.get(element)
        if child is None:
            continue
        if not other_child or MEMBER in other_child:
            new_child = None
        elif not child:
            new_child = child
        else:
            children = recursive_difference(child, other_child)
            new_child = _normalize_node(children)
        result = _replace_child(one, result, element, child, new_child)
    return one if result is None else result


def _normalize_node(node: FieldSet) -> FieldSet | None:
    if not node:
        return None
    if len(node) == 1 and MEMBER in node:
        return LEAF
    return node


def has_path(fields: FieldSet, path: Path) -> bool:
    node: FieldSet | None = fields
    for element in path:
        if node is None:
            return False
        node = node.get(element)
    return node is not None and bool(path) and (not node or MEMBER in node)


def iter_member_paths(fields: FieldSet, prefix: Path = ()) -> Iterator[Path]:
    """All members in order, those of a node before what is below them."""
    elements = _sort_elements([*fields])
    for element in elements:
        node = fields[element]
        if element != MEMBER and (not node or MEMBER in node):
            yield (*prefix, element)
    for element in elements:
        node = fields[element]
        if node and element != MEMBER:
            yield from iter_member_paths(node, (*prefix, element))


def format_path(path: Path) -> str:
    """A path as error messages write it: `.spec.containers[name="web"].image`."""
    return "".join(map(_format_element, path))


def _format_element(element: str) -> str:
    element_type, content = element[0], element[2:]
    if element_type == "f":
        return "." + content
    if element_type == "v":
        return f"[={content}]"
    if element_type == "k":
        keys = _decode(content)
        return "[" + ",".join(f"{name}={_encode(value).decode()}" for name, value in keys.items()) + "]"
    return f"[{content}]"
