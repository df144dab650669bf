"""Parses manifests into objects that know the line number of each field.

Documents are split and parsed as kubectl does it.
"""

import re
from collections.abc import Iterator
from functools import cached_property
from typing import Any

import yaml

from control_plane.api import yamltext
from control_plane.api.meta import Object
from kubeforge import errors
from kubeforge.dev.check import list_items
from kubeforge.dev.check.model import Finding
from kubeforge.dev.check.sources import ManifestText
from kubeforge.inventory import text as texts

_SEPARATOR = re.compile(r"^---(?=\s|$).*$", re.MULTILINE)
_CONTENT = re.compile(r"^(?!\s*(?:#|$))", re.MULTILINE)
_API_VERSION_LINE = re.compile(r"""^apiVersion:|^\s*"apiVersion":""", re.MULTILINE)
_TAB = re.compile(r" *\t")
_SOURCE = re.compile(r"^# Source: [^/\n]+/(.*)$", re.MULTILINE)
_LINE_NUMBER_PREFIX = re.compile(r"^:(\d+): ")


class Manifest:
    """A parsed object and its location. `item_path` is the path of a list item, such as `items[2]`."""

    def __init__(
        self, source: ManifestText, part: str, before: int, obj: Object, item_path: str = ""
    ) -> None:
        self.path = _document_path(source, part)
        self.object = obj
        self._is_rendered = source.rendered
        self._document_text = part
        self._line_offset = before
        self._item_path = item_path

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
        metadata = self.object.get("metadata")
        return metadata if isinstance(metadata, dict) else {}

    @property
    def display_name(self) -> str:
        """The display name, such as `Deployment shop/web`."""
        return f"{self.kind} {self.namespace + '/' if self.namespace else ''}{self.name or '(no name)'}"

    def line(self, field: str = "") -> int:
        """Return the line of a field such as `spec.ports[0].port`, or of its nearest existing parent."""
        if self._is_rendered:
            return 1
        if not field and not self._item_path:
            return self._line_offset + _first_content_line(self._document_text)
        full_path = ".".join(segment for segment in (self._item_path, field) if segment)
        return self._line_offset + _find_field_line(self._yaml_node, full_path)

    @cached_property
    def _yaml_node(self) -> Any:
        return next(yaml.compose_all(self._document_text, Loader=yamltext.Loader))


def read(source: ManifestText) -> Iterator[Manifest | Finding]:
    """Yield the objects in a file, and a finding for each parse error."""
    try:
        text = texts.decode_yaml(source.data, source.path)
    except errors.ConfigError as error:
        problem = error.problems[0].removeprefix(source.path)
        line_match = _LINE_NUMBER_PREFIX.match(problem)
        line = int(line_match[1]) if line_match else 1
        message = problem[line_match.end() :] if line_match else problem.removeprefix(": ")
        yield Finding(path=source.path, line=line, rule="syntax", message=message)
        return
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    results = [
        item
        for document, line_offset in _split_documents(text)
        for item in _parse_document(source, document, line_offset)
    ]
    # Directories also contain YAML files that are not manifests.
    if source.named or any(isinstance(item, Manifest) for item in results) or _API_VERSION_LINE.search(text):
        yield from results


def _split_documents(text: str) -> Iterator[tuple[str, int]]:
    """Each document that is not empty, and the number of lines before it."""
    start = line_offset = 0
    for separator in (*_SEPARATOR.finditer(text), None):
        document = text[start : separator.start() if separator else len(text)]
        if _CONTENT.search(document):
            yield document, line_offset
        if separator:
            line_offset += text.count("\n", start, separator.end())
            start = separator.end()


def _parse_document(source: ManifestText, part: str, line_offset: int) -> Iterator[Manifest | Finding]:
    path = _document_path(source, part)

    def syntax_finding(line: int, message: str) -> Finding:
        line_number = 1 if source.rendered else line_offset + line
        return Finding(path=path, line=line_number, rule="syntax", message=message)

    data = part.encode()
    try:
        value = yamltext.load(data)
    except ValueError as error:
        yield syntax_finding(*_syntax_error_details(error, part))
        return
    if value is None:
        return
    if not isinstance(value, dict):
        yield syntax_finding(
            _first_content_line(part), "not a manifest: expected a mapping with apiVersion and kind"
        )
        return
    for duplicate in yamltext.duplicate_key_messages(data):
        line, _, message = duplicate.removeprefix("line ").partition(": ")
        yield syntax_finding(int(line), message)
    yield from _expand_list_items(source, part, line_offset, value, syntax_finding)


def _expand_list_items(
    source: ManifestText, part: str, line_offset: int, value: Object, syntax_finding: Any
) -> Iterator[Manifest | Finding]:
    for item_path, obj in list_items.flatten(value):
        mapping = obj if isinstance(obj, dict) else {}
        missing_fields = [name for name in ("apiVersion", "kind") if not isinstance(mapping.get(name), str)]
        if missing_fields:
            prefix = f"{item_path}: " if item_path else ""
            yield syntax_finding(
                _first_content_line(part),
                f"{prefix}not a manifest: it has no {' and no '.join(missing_fields)}",
            )
        else:
            yield Manifest(source, part, line_offset, obj, item_path)


def _document_path(source: ManifestText, part: str) -> str:
    """Return a document's path, which for a chart is the template in Helm's source comment."""
    match = _SOURCE.search(part) if source.chart else None
    return f"{source.chart}/{match[1]}" if match else source.path


def _syntax_error_details(error: ValueError, part: str) -> tuple[int, str]:
    """Return the line and message of a syntax error."""
    cause = error.__cause__
    error_mark = getattr(cause, "problem_mark", None) or getattr(cause, "context_mark", None)
    lines = part.split("\n")
    line = min(error_mark.line + 1, len(lines)) if error_mark else _first_content_line(part)
    if _TAB.match(lines[line - 1]):
        return line, "this line is indented with a tab; YAML allows only spaces"
    return line, str(getattr(cause, "problem", None) or error).removeprefix("yaml: ")


def _first_content_line(part: str) -> int:
    match = _CONTENT.search(part)
    return part.count("\n", 0, match.start()) + 1 if match else 1


def _find_field_line(node: Any, field: str) -> int:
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
        candidates = [
            (len(suffix), key, value, suffix)
            for key, value in node.value
            if (suffix := _strip_key_prefix(str(key.value), field)) is not None
        ]
        if not candidates:
            return line
        _, key, node, field = min(candidates, key=lambda item: item[0])
        line = key.start_mark.line + 1
    return line


def _strip_key_prefix(key: str, field: str) -> str | None:
    """Return the rest of a field path after `key`, or None if it does not start with it."""
    if field.startswith(f"[{key}]"):
        return field[len(key) + 2 :].removeprefix(".")
    if field == key:
        return ""
    if field.startswith(key) and field[len(key)] in ".[":
        return field[len(key) :].removeprefix(".")
    return None
