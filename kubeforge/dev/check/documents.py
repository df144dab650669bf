"""Parses manifests into objects that know the line number of each field.

Documents are split and parsed as kubectl does it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cached_property
from typing import Any

import yaml

from control_plane.api import yamltext
from control_plane.api.meta import Object
from kubeforge import errors
from kubeforge.dev.check.model import Finding
from kubeforge.dev.check.sources import Text
from kubeforge.inventory import text as texts

_SEPARATOR = re.compile(r"^---(?=\s|$).*$", re.MULTILINE)
_CONTENT = re.compile(r"^(?!\s*(?:#|$))", re.MULTILINE)
_MEANT = re.compile(r"""^apiVersion:|^\s*"apiVersion":""", re.MULTILINE)
_TAB = re.compile(r" *\t")
_SOURCE = re.compile(r"^# Source: [^/\n]+/(.*)$", re.MULTILINE)
_PLACE = re.compile(r"^:(\d+): ")


class Manifest:
    """A parsed object and its location. `above` is the path of a list item, such as `items[2]`."""

    def __init__(self, source: Text, part: str, before: int, obj: Object, above: str = "") -> None:
        self.path = _path(source, part)
        self.object = obj
        self._rendered = source.rendered
        self._part = part
        self._before = before
        self._above = above

    @property
    def kind(self) -> str:
        return str(self.object["kind"])

    @property
    def namespace(self) -> str:
        return str(self._metadata.get("namespace") or "")

    @property
    def name(self) -> str:
        return str(self._metadata.get("name") or self._metadata.get("generateName") or "")

    @property
    def _metadata(self) -> Object:
        found = self.object.get("metadata")
        return found if isinstance(found, dict) else {}

    @property
    def shown(self) -> str:
        """The display name, such as `Deployment shop/web`."""
        return f"{self.kind} {self.namespace + '/' if self.namespace else ''}{self.name or '(no name)'}"

    def line(self, field: str = "") -> int:
        """Return the line of a field such as `spec.ports[0].port`, or of its nearest existing parent."""
        if self._rendered:
            return 1
        if not field and not self._above:
            return self._before + _first_line(self._part)
        whole = ".".join(part for part in (self._above, field) if part)
        return self._before + _line(self._node, whole)

    @cached_property
    def _node(self) -> Any:
        return next(yaml.compose_all(self._part, Loader=yamltext.Loader))


def read(source: Text) -> Iterator[Manifest | Finding]:
    """Yield the objects in a file, and a finding for each parse error."""
    try:
        text = texts.decode(source.data, source.path)
    except errors.ConfigError as error:
        told = error.problems[0].removeprefix(source.path)
        place = _PLACE.match(told)
        line = int(place[1]) if place else 1
        message = told[place.end() :] if place else told.removeprefix(": ")
        yield Finding(path=source.path, line=line, rule="syntax", message=message)
        return
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    found = [one for part, before in _parts(text) for one in _document(source, part, before)]
    # Directories also contain YAML files that are not manifests.
    if source.named or any(isinstance(one, Manifest) for one in found) or _MEANT.search(text):
        yield from found


def _parts(text: str) -> Iterator[tuple[str, int]]:
    """Each document that is not empty, and the number of lines before it."""
    start = before = 0
    for separator in (*_SEPARATOR.finditer(text), None):
        part = text[start : separator.start() if separator else len(text)]
        if _CONTENT.search(part):
            yield part, before
        if separator:
            before += text.count("\n", start, separator.end())
            start = separator.end()


def _document(source: Text, part: str, before: int) -> Iterator[Manifest | Finding]:
    path = _path(source, part)

    def fault(line: int, message: str) -> Finding:
        where = 1 if source.rendered else before + line
        return Finding(path=path, line=where, rule="syntax", message=message)

    if part.lstrip().startswith("{"):
        part = part.replace("\t", " ")  # JSON may be indented by tabs, YAML may not
    data = part.encode()
    try:
        value = yamltext.load(data)
    except ValueError as error:
        yield fault(*_syntax(error, part))
        return
    if value is None:
        return
    if not isinstance(value, dict):
        yield fault(_first_line(part), "not a manifest: expected a mapping with apiVersion and kind")
        return
    for told in yamltext.repeated_keys(data):
        line, _, message = told.removeprefix("line ").partition(": ")
        yield fault(int(line), message)
    yield from _objects(source, part, before, value, fault)


def _objects(source: Text, part: str, before: int, value: Object, fault: Any) -> Iterator[Manifest | Finding]:
    items = value.get("items", ())
    listed = str(value.get("kind")).endswith("List") and (items is None or isinstance(items, list))
    for index, obj in enumerate(items or ()) if listed else [(-1, value)]:
        above = "" if index < 0 else f"items[{index}]"
        about = obj if isinstance(obj, dict) else {}
        missing = [name for name in ("apiVersion", "kind") if not isinstance(about.get(name), str)]
        if missing:
            where = f"{above}: " if above else ""
            yield fault(_first_line(part), f"{where}not a manifest: it has no {' and no '.join(missing)}")
        else:
            yield Manifest(source, part, before, obj, above)


def _path(source: Text, part: str) -> str:
    """Return a document's path, which for a chart is the template in Helm's source comment."""
    found = _SOURCE.search(part) if source.chart else None
    return f"{source.chart}/{found[1]}" if found else source.path


def _syntax(error: ValueError, part: str) -> tuple[int, str]:
    """Return the line and message of a syntax error."""
    cause = error.__cause__
    mark = getattr(cause, "problem_mark", None) or getattr(cause, "context_mark", None)
    lines = part.split("\n")
    line = min(mark.line + 1, len(lines)) if mark else _first_line(part)
    if _TAB.match(lines[line - 1]):
        return line, "this line is indented with a tab; YAML allows only spaces"
    return line, str(getattr(cause, "problem", None) or error).removeprefix("yaml: ")


def _first_line(part: str) -> int:
    found = _CONTENT.search(part)
    return part.count("\n", 0, found.start()) + 1 if found else 1


def _line(node: Any, field: str) -> int:
    """Return a field's one-based line. Keys may contain dots, so the longest match wins."""
    line = int(node.start_mark.line) + 1
    while field:
        if isinstance(node, yaml.SequenceNode):
            index = re.match(r"\[(\d+)\]\.?", field)
            if index is None or int(index[1]) >= len(node.value):
                return line
            node, field = node.value[int(index[1])], field[index.end() :]
            line = node.start_mark.line + 1
            continue
        if not isinstance(node, yaml.MappingNode):
            return line
        fitting = [
            (len(rest), key, value, rest)
            for key, value in node.value
            if (rest := _after(str(key.value), field)) is not None
        ]
        if not fitting:
            return line
        _, key, node, field = min(fitting, key=lambda one: one[0])
        line = key.start_mark.line + 1
    return line


def _after(key: str, field: str) -> str | None:
    """Return the rest of a field path after `key`, or None if it does not start with it."""
    if field.startswith(f"[{key}]"):
        return field[len(key) + 2 :].removeprefix(".")
    if field == key:
        return ""
    if field.startswith(key) and field[len(key)] in ".[":
        return field[len(key) :].removeprefix(".")
    return None
