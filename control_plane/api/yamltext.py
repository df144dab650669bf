"""Parses YAML into JSON values, following upstream's dialect of YAML 1.1.

`yes` is true and `0o17` is 15, but `12:30` and dates are strings. One pass builds the values. A second runs
only to find the line numbers of duplicate keys.

Source: sigs.k8s.io/yaml (YAMLToJSON, YAMLToJSONStrict), go.yaml.in/yaml/v2 (decode.go, resolve.go).
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

import msgspec
import yaml

from control_plane.api import limits, nesting, yamlscalar

_MAX_NODES: Final = 2_000_000
#: Aliases may produce 99% of the nodes up to the first count, and 10% from the second.
_ALIAS_RATIO_RANGE_LOW: Final = 400_000
_ALIAS_RATIO_RANGE_HIGH: Final = 4_000_000
_MAX_REPORTED_KEY_LENGTH: Final = 4096
_MERGE: Final = object()
_NO_KEY: Final = object()


class Loader(yaml.CSafeLoader):
    """The libyaml parser, used only for its events and never to construct objects."""


class _LimitExceededError(ValueError):
    """A document is beyond the limits of `nesting`. `error` is what the API responds with."""

    def __init__(self, error: nesting.Exceeded) -> None:
        super().__init__(f"yaml: {error.message}")
        self.error = error


class _AnchoredValue(NamedTuple):
    """A value with an anchor, and what it adds to the document for each alias."""

    value: Any
    nodes: int
    size: int
    containers: int = 0
    depth: int = 0


class _OpenCollection:
    """A list or map that is being read. `before` has the counts of nodes, bytes and containers until it."""

    __slots__ = ("anchor", "child_depth", "pending_key", "start_counts", "value")

    def __init__(self, value: Any, anchor: str | None, before: tuple[int, int, int]) -> None:
        #: Levels of lists and maps within it.
        self.child_depth = 0
        self.value = value
        self.anchor = anchor
        self.start_counts = before
        self.pending_key: Any = _NO_KEY


class _Reader:
    """Makes the values of one document."""

    def __init__(self) -> None:
        self.has_duplicate_keys = False
        self._open_collections: list[_OpenCollection] = []
        self._anchors: dict[str, _AnchoredValue | None] = {}
        self._nesting_limits = nesting.get_limits()
        self._node_count = self._expanded_bytes = self._collection_count = 0
        self._aliased_node_count = self._aliased_bytes = 0
        self._root_value: Any = None

    def read_document(self, loader: Loader) -> Any:
        """Reads up to the document's end. Raises: ValueError, yaml.YAMLError."""
        while True:
            event: Any = loader.get_event()
            event_class = type(event)
            if event_class is yaml.ScalarEvent:
                self._read_scalar(event)
            elif event_class is yaml.MappingStartEvent or event_class is yaml.SequenceStartEvent:
                self._start_collection({} if event_class is yaml.MappingStartEvent else [], event.anchor)
            elif event_class is yaml.MappingEndEvent or event_class is yaml.SequenceEndEvent:
                self._end_collection(self._open_collections.pop())
            elif event_class is yaml.AliasEvent:
                self._resolve_alias(event.anchor)
            else:
                return self._root_value

    def _start_collection(self, value: Any, anchor: str | None) -> None:
        collection = _OpenCollection(
            value, anchor, (self._node_count, self._expanded_bytes, self._collection_count)
        )
        self._node_count += 1
        self._expanded_bytes += 2
        self._count_nesting(1, 1)
        self._open_collections.append(collection)
        if anchor:
            self._anchors[anchor] = None  # Not complete yet.

    def _end_collection(self, collection: _OpenCollection) -> None:
        depth = collection.child_depth + 1
        self._count_nesting(0, depth)
        if collection.anchor:
            nodes, size, containers = collection.start_counts
            self._anchors[collection.anchor] = _AnchoredValue(
                collection.value,
                self._node_count - nodes,
                self._expanded_bytes - size,
                self._collection_count - containers,
                depth,
            )
        self._add_value(collection.value)

    def _count_nesting(self, containers: int, depth: int) -> None:
        """Counts lists and maps that are `depth` levels deep at the current position."""
        self._collection_count += containers
        if len(self._open_collections) + depth > self._nesting_limits.depth:
            raise _LimitExceededError(nesting.too_deep_error())
        if self._collection_count > self._nesting_limits.containers:
            raise _LimitExceededError(nesting.too_many_containers_error())
        if self._open_collections and depth > self._open_collections[-1].child_depth:
            self._open_collections[-1].child_depth = depth

    def _read_scalar(self, event: Any) -> None:
        self._node_count += 1
        text, tag, is_plain = event.value, event.tag, event.implicit[0]
        # JSON needs up to six bytes for a character that is not printable ASCII.
        is_simple = not event.anchor and (is_plain or (text.isascii() and text.isprintable()))
        size = len(text) + 1 if is_simple else len(msgspec.json.encode(text)) - 1
        self._expanded_bytes += size
        if text == "<<" and (is_plain or tag == yamlscalar.MERGE) and self._expects_key():
            self._open_collections[-1].pending_key = _MERGE
            return
        value = text if tag is None and not is_plain else yamlscalar.resolve_scalar(tag, text)
        if event.anchor:
            self._anchors[event.anchor] = _AnchoredValue(value, 1, size)
        self._add_value(value)

    def _expects_key(self) -> bool:
        return (
            bool(self._open_collections)
            and type(self._open_collections[-1].value) is dict
            and self._open_collections[-1].pending_key is _NO_KEY
        )

    def _resolve_alias(self, anchor: str) -> None:
        if anchor not in self._anchors:
            raise ValueError(f"yaml: unknown anchor '{anchor}' referenced")
        anchored_node = self._anchors[anchor]
        if anchored_node is None:
            raise ValueError(f"yaml: anchor '{anchor}' value contains itself")
        self._node_count += anchored_node.nodes + 1
        self._aliased_node_count += anchored_node.nodes
        self._expanded_bytes += anchored_node.size
        self._aliased_bytes += anchored_node.size
        if (
            self._node_count > _MAX_NODES
            or self._aliased_bytes > limits.YAML_ALIAS_BYTES
            or (
                self._aliased_node_count > 100
                and self._node_count > 1000
                and self._aliased_node_count > self._node_count * _allowed_alias_ratio(self._node_count)
            )
        ):
            raise ValueError("yaml: document contains excessive aliasing")
        self._count_nesting(anchored_node.containers, anchored_node.depth)
        self._add_value(anchored_node.value)

    def _add_value(self, value: Any) -> None:
        """Adds a complete value to the list or map that is open."""
        if not self._open_collections:
            self._root_value = value
            return
        parent = self._open_collections[-1]
        if type(parent.value) is list:
            parent.value.append(value)
        elif parent.pending_key is _NO_KEY:
            parent.pending_key = yamlscalar.to_json_key(value)
        elif parent.pending_key is _MERGE:
            for merged_map in _merge_key_maps(value):
                self.has_duplicate_keys |= not parent.value.keys().isdisjoint(merged_map)
                parent.value.update(merged_map)
            parent.pending_key = _NO_KEY
        else:
            self.has_duplicate_keys |= parent.pending_key in parent.value
            parent.value[parent.pending_key] = value
            parent.pending_key = _NO_KEY


def _allowed_alias_ratio(count: int) -> float:
    if count <= _ALIAS_RATIO_RANGE_LOW:
        return 0.99
    return 0.99 - 0.89 * min(
        (count - _ALIAS_RATIO_RANGE_LOW) / (_ALIAS_RATIO_RANGE_HIGH - _ALIAS_RATIO_RANGE_LOW), 1
    )


def _merge_key_maps(value: Any) -> list[dict[str, Any]]:
    """Returns the maps of a merge key in reverse, so that the first takes precedence."""
    parts = value[::-1] if isinstance(value, list) else [value]
    if not all(isinstance(merged_map, dict) for merged_map in parts):
        raise ValueError("yaml: map merge requires map or sequence of maps as the value")
    return parts


def _parse_documents(data: bytes) -> Iterator[tuple[Any, bool]]:
    """Yields each document's value and whether it has duplicate keys.

    Raises: ValueError.
    """
    try:
        loader = Loader(data)
        try:
            loader.get_event()
            while type(loader.get_event()) is yaml.DocumentStartEvent:
                reader = _Reader()
                yield reader.read_document(loader), reader.has_duplicate_keys
        finally:
            loader.dispose()
    except yaml.YAMLError as error:
        raise ValueError(_format_syntax_error(error)) from error


def _format_syntax_error(error: yaml.YAMLError) -> str:
    """Formats an error as Go does, with lines counted from 0 except in scanner errors."""
    if not isinstance(error, yaml.MarkedYAMLError):
        return f"yaml: {getattr(error, 'reason', error)}"
    line = 0
    if error.problem_mark is not None and error.problem_mark.line:
        line = error.problem_mark.line + isinstance(error, yaml.scanner.ScannerError)
    elif error.context_mark is not None:
        line = error.context_mark.line
    location = f"line {line}: " if line else ""
    return f"yaml: {location}{error.problem}"


def parse(data: bytes) -> tuple[Any, list[str]]:
    """Returns the first document as JSON values, and its duplicate key messages.

    Raises: ValueError.
    """
    for value, has_duplicates in _parse_documents(data):
        return value, next(_duplicate_keys_per_document(data), []) if has_duplicates else []
    return None, []


def parse_body(data: bytes) -> tuple[Any, list[str]]:
    """Like `parse`, for a request body. Raises: ValueError, nesting.Exceeded."""
    try:
        return parse(data)
    except _LimitExceededError as error:
        raise error.error from None


def load(data: bytes) -> Any:
    """The first document of a text as JSON values. Raises: ValueError."""
    return next((value for value, _ in _parse_documents(data)), None)


def load_all(data: bytes) -> list[Any]:
    """All documents of a text. Raises: ValueError."""
    return [value for value, _ in _parse_documents(data)]


def duplicate_key_messages(data: bytes) -> list[str]:
    """Returns the duplicate key messages of all documents, or none if the YAML is invalid."""
    try:
        if not any(has_duplicates for _, has_duplicates in _parse_documents(data)):
            return []
    except ValueError:
        return []
    return [text for messages in _duplicate_keys_per_document(data) for text in messages]


def _duplicate_keys_per_document(data: bytes) -> Iterator[list[str]]:
    """Yields the duplicate key messages of each document."""
    loader = Loader(data)
    try:
        loader.get_event()
        while type(loader.get_event()) is yaml.DocumentStartEvent:
            messages: list[str] = []
            _collect_duplicate_keys(_compose_node(loader, {}), messages, set())
            loader.get_event()
            yield messages
    finally:
        loader.dispose()


def _compose_node(loader: Loader, anchors: dict[str, Any], *, is_key: bool = False) -> Any:
    """The next node of a document that `_Reader` has accepted, or None at the end of a list or map.

    PyYAML's composer rejects an anchor that is defined again, which YAML allows.
    """
    event: Any = loader.get_event()
    node: Any
    mark = event.start_mark
    if isinstance(event, yaml.CollectionEndEvent):
        return None
    if isinstance(event, yaml.AliasEvent):
        return anchors[event.anchor or ""]
    if isinstance(event, yaml.ScalarEvent):
        if is_key and event.value == "<<" and (event.implicit[0] or event.tag == yamlscalar.MERGE):
            return _MERGE
        node = yaml.ScalarNode("", event.value, mark, style=event.style)
    else:
        node_class = yaml.MappingNode if isinstance(event, yaml.MappingStartEvent) else yaml.SequenceNode
        node = node_class("", [], mark)
    if event.anchor:
        anchors[event.anchor] = node
    if isinstance(node, yaml.MappingNode):
        while (key := _compose_node(loader, anchors, is_key=True)) is not None:
            node.value.append((key, _compose_node(loader, anchors)))
    elif isinstance(node, yaml.SequenceNode):
        while (item := _compose_node(loader, anchors)) is not None:
            node.value.append(item)
    return node


def _collect_duplicate_keys(node: Any, messages: list[str], visited: set[int]) -> None:
    if id(node) in visited:
        # This is an alias of a node that was already checked.
        return
    visited.add(id(node))
    if isinstance(node, yaml.SequenceNode):
        for item in node.value:
            _collect_duplicate_keys(item, messages, visited)
    elif isinstance(node, yaml.MappingNode):
        seen: set[tuple[type, Any]] = set()
        for key, value in _mapping_members(node):
            _collect_duplicate_keys(value, messages, visited)
            name = yamlscalar.resolve_node(key)
            if (type(name), name) in seen and len(messages) < limits.REPORTED_ERRORS:
                key_text = yamlscalar.format_go_syntax(name)[:_MAX_REPORTED_KEY_LENGTH]
                messages.append(f"line {value.start_mark.line + 1}: key {key_text} already set in map")
            seen.add((type(name), name))


def _mapping_members(node: yaml.MappingNode) -> Iterator[tuple[Any, Any]]:
    """The members of a map, with those of maps that are merged into it."""
    for key, value in node.value:
        if key is _MERGE:
            parts = value.value[::-1] if isinstance(value, yaml.SequenceNode) else [value]
            for merged_map in parts:
                yield from _mapping_members(merged_map)
        else:
            yield key, value


def format_unmarshal_error(lines: Iterable[str]) -> str:
    """The lines of ``duplicate_key_messages`` as one error."""
    return "yaml: unmarshal errors:\n  " + "\n  ".join(lines)
