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
_FREE_ALIASES: Final = 400_000
_FEW_ALIASES: Final = 4_000_000
_SHOWN_KEY: Final = 4096
_MERGE: Final = object()
_NO_KEY: Final = object()


class Loader(yaml.CSafeLoader):
    """The libyaml parser, used only for its events and never to construct objects."""


class _Exceeded(ValueError):
    """A document is beyond the limits of `nesting`. `error` is what the API responds with."""

    def __init__(self, error: nesting.Exceeded) -> None:
        super().__init__(f"yaml: {error.message}")
        self.error = error


class _Anchored(NamedTuple):
    """A value with an anchor, and what it adds to the document for each alias."""

    value: Any
    nodes: int
    size: int
    containers: int = 0
    depth: int = 0


class _Open:
    """A list or map that is being read. `before` has the counts of nodes, bytes and containers until it."""

    __slots__ = ("anchor", "before", "below", "key", "value")

    def __init__(self, value: Any, anchor: str | None, before: tuple[int, int, int]) -> None:
        #: Levels of lists and maps within it.
        self.below = 0
        self.value = value
        self.anchor = anchor
        self.before = before
        self.key: Any = _NO_KEY


class _Reader:
    """Makes the values of one document."""

    def __init__(self) -> None:
        self.repeated = False
        self._open: list[_Open] = []
        self._anchors: dict[str, _Anchored | None] = {}
        self._allowed = nesting.allowed()
        self._count = self._size = self._containers = 0
        self._aliased = self._aliased_size = 0
        self._whole: Any = None

    def document(self, loader: Loader) -> Any:
        """Reads up to the document's end. Raises: ValueError, yaml.YAMLError."""
        while True:
            event: Any = loader.get_event()
            kind = type(event)
            if kind is yaml.ScalarEvent:
                self._scalar(event)
            elif kind is yaml.MappingStartEvent or kind is yaml.SequenceStartEvent:
                self._start({} if kind is yaml.MappingStartEvent else [], event.anchor)
            elif kind is yaml.MappingEndEvent or kind is yaml.SequenceEndEvent:
                self._end(self._open.pop())
            elif kind is yaml.AliasEvent:
                self._alias(event.anchor)
            else:
                return self._whole

    def _start(self, value: Any, anchor: str | None) -> None:
        opened = _Open(value, anchor, (self._count, self._size, self._containers))
        self._count += 1
        self._size += 2
        self._nest(1, 1)
        self._open.append(opened)
        if anchor:
            self._anchors[anchor] = None  # Not complete yet.

    def _end(self, closed: _Open) -> None:
        depth = closed.below + 1
        self._nest(0, depth)
        if closed.anchor:
            nodes, size, containers = closed.before
            self._anchors[closed.anchor] = _Anchored(
                closed.value, self._count - nodes, self._size - size, self._containers - containers, depth
            )
        self._place(closed.value)

    def _nest(self, containers: int, depth: int) -> None:
        """Counts lists and maps that are `depth` levels deep at the current position."""
        self._containers += containers
        if len(self._open) + depth > self._allowed.depth:
            raise _Exceeded(nesting.too_deep())
        if self._containers > self._allowed.containers:
            raise _Exceeded(nesting.too_many())
        if self._open and depth > self._open[-1].below:
            self._open[-1].below = depth

    def _scalar(self, event: Any) -> None:
        self._count += 1
        text, tag, plain = event.value, event.tag, event.implicit[0]
        # JSON needs up to six bytes for a character that is not printable ASCII.
        simple = not event.anchor and (plain or (text.isascii() and text.isprintable()))
        size = len(text) + 1 if simple else len(msgspec.json.encode(text)) - 1
        self._size += size
        if text == "<<" and (plain or tag == yamlscalar.MERGE) and self._at_key():
            self._open[-1].key = _MERGE
            return
        value = text if tag is None and not plain else yamlscalar.resolve(tag, text)
        if event.anchor:
            self._anchors[event.anchor] = _Anchored(value, 1, size)
        self._place(value)

    def _at_key(self) -> bool:
        return bool(self._open) and type(self._open[-1].value) is dict and self._open[-1].key is _NO_KEY

    def _alias(self, anchor: str) -> None:
        if anchor not in self._anchors:
            raise ValueError(f"yaml: unknown anchor '{anchor}' referenced")
        found = self._anchors[anchor]
        if found is None:
            raise ValueError(f"yaml: anchor '{anchor}' value contains itself")
        self._count += found.nodes + 1
        self._aliased += found.nodes
        self._size += found.size
        self._aliased_size += found.size
        if (
            self._count > _MAX_NODES
            or self._aliased_size > limits.YAML_ALIAS_BYTES
            or (
                self._aliased > 100
                and self._count > 1000
                and self._aliased > self._count * _allowed_aliases(self._count)
            )
        ):
            raise ValueError("yaml: document contains excessive aliasing")
        self._nest(found.containers, found.depth)
        self._place(found.value)

    def _place(self, value: Any) -> None:
        """Adds a complete value to the list or map that is open."""
        if not self._open:
            self._whole = value
            return
        into = self._open[-1]
        if type(into.value) is list:
            into.value.append(value)
        elif into.key is _NO_KEY:
            into.key = yamlscalar.key(value)
        elif into.key is _MERGE:
            for part in _merged(value):
                self.repeated |= not into.value.keys().isdisjoint(part)
                into.value.update(part)
            into.key = _NO_KEY
        else:
            self.repeated |= into.key in into.value
            into.value[into.key] = value
            into.key = _NO_KEY


def _allowed_aliases(count: int) -> float:
    if count <= _FREE_ALIASES:
        return 0.99
    return 0.99 - 0.89 * min((count - _FREE_ALIASES) / (_FEW_ALIASES - _FREE_ALIASES), 1)


def _merged(value: Any) -> list[dict[str, Any]]:
    """Returns the maps of a merge key in reverse, so that the first takes precedence."""
    parts = value[::-1] if isinstance(value, list) else [value]
    if not all(isinstance(part, dict) for part in parts):
        raise ValueError("yaml: map merge requires map or sequence of maps as the value")
    return parts


def _documents(data: bytes) -> Iterator[tuple[Any, bool]]:
    """Yields each document's value and whether it has duplicate keys.

    Raises: ValueError.
    """
    try:
        loader = Loader(data)
        try:
            loader.get_event()
            while type(loader.get_event()) is yaml.DocumentStartEvent:
                reader = _Reader()
                yield reader.document(loader), reader.repeated
        finally:
            loader.dispose()
    except yaml.YAMLError as error:
        raise ValueError(_syntax_error(error)) from error


def _syntax_error(error: yaml.YAMLError) -> str:
    """Formats an error as Go does, with lines counted from 0 except in scanner errors."""
    if not isinstance(error, yaml.MarkedYAMLError):
        return f"yaml: {getattr(error, 'reason', error)}"
    line = 0
    if error.problem_mark is not None and error.problem_mark.line:
        line = error.problem_mark.line + isinstance(error, yaml.scanner.ScannerError)
    elif error.context_mark is not None:
        line = error.context_mark.line
    where = f"line {line}: " if line else ""
    return f"yaml: {where}{error.problem}"


def parse(data: bytes) -> tuple[Any, list[str]]:
    """Returns the first document as JSON values, and its duplicate key messages.

    Raises: ValueError.
    """
    for value, repeated in _documents(data):
        return value, next(_repeated(data), []) if repeated else []
    return None, []


def parse_body(data: bytes) -> tuple[Any, list[str]]:
    """Like `parse`, for a request body. Raises: ValueError, nesting.Exceeded."""
    try:
        return parse(data)
    except _Exceeded as exceeded:
        raise exceeded.error from None


def load(data: bytes) -> Any:
    """The first document of a text as JSON values. Raises: ValueError."""
    return next((value for value, _ in _documents(data)), None)


def load_all(data: bytes) -> list[Any]:
    """All documents of a text. Raises: ValueError."""
    return [value for value, _ in _documents(data)]


def repeated_keys(data: bytes) -> list[str]:
    """Returns the duplicate key messages of all documents, or none if the YAML is invalid."""
    try:
        if not any(repeated for _, repeated in _documents(data)):
            return []
    except ValueError:
        return []
    return [text for found in _repeated(data) for text in found]


def _repeated(data: bytes) -> Iterator[list[str]]:
    """Yields the duplicate key messages of each document."""
    loader = Loader(data)
    try:
        loader.get_event()
        while type(loader.get_event()) is yaml.DocumentStartEvent:
            found: list[str] = []
            _note_repeated(_compose(loader, {}), found, set())
            loader.get_event()
            yield found
    finally:
        loader.dispose()


def _compose(loader: Loader, anchors: dict[str, Any], *, is_key: bool = False) -> Any:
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
        kind = yaml.MappingNode if isinstance(event, yaml.MappingStartEvent) else yaml.SequenceNode
        node = kind("", [], mark)
    if event.anchor:
        anchors[event.anchor] = node
    if isinstance(node, yaml.MappingNode):
        while (key := _compose(loader, anchors, is_key=True)) is not None:
            node.value.append((key, _compose(loader, anchors)))
    elif isinstance(node, yaml.SequenceNode):
        while (item := _compose(loader, anchors)) is not None:
            node.value.append(item)
    return node


def _note_repeated(node: Any, found: list[str], known: set[int]) -> None:
    if id(node) in known:
        # This is an alias of a node that was already checked.
        return
    known.add(id(node))
    if isinstance(node, yaml.SequenceNode):
        for item in node.value:
            _note_repeated(item, found, known)
    elif isinstance(node, yaml.MappingNode):
        seen: set[tuple[type, Any]] = set()
        for key, value in _members(node):
            _note_repeated(value, found, known)
            name = yamlscalar.of_node(key)
            if (type(name), name) in seen and len(found) < limits.REPORTED_ERRORS:
                shown = yamlscalar.shown(name)[:_SHOWN_KEY]
                found.append(f"line {value.start_mark.line + 1}: key {shown} already set in map")
            seen.add((type(name), name))


def _members(node: yaml.MappingNode) -> Iterator[tuple[Any, Any]]:
    """The members of a map, with those of maps that are merged into it."""
    for key, value in node.value:
        if key is _MERGE:
            parts = value.value[::-1] if isinstance(value, yaml.SequenceNode) else [value]
            for part in parts:
                yield from _members(part)
        else:
            yield key, value


def unmarshal_error(lines: Iterable[str]) -> str:
    """The lines of ``repeated_keys`` as one error."""
    return "yaml: unmarshal errors:\n  " + "\n  ".join(lines)
