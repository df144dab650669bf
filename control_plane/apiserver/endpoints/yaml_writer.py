"""Writes JSON values as block-style YAML with sorted keys, byte for byte as `yaml.dump` does.

Passing an event for each value to libyaml is slow. The structure and all scalars that are one line of ASCII
are written here, and libyaml only writes the strings that need folding or escapes.
"""

import re
from collections.abc import Iterator
from typing import Any, Final

import yaml

from control_plane.api import memo, yaml_merges

_STRING: Final = "tag:yaml.org,2002:str"
_PLAIN: Final = (True, False)
_resolver: Final = yaml.resolver.Resolver()
_representer: Final = yaml.representer.SafeRepresenter()
#: libyaml folds a string at the first space after this column.
_WIDTH: Final = 80
#: A longer key is written in the explicit form, with a question mark.
_KEY_LENGTH: Final = 128
_MAX_INDENT: Final = 64
#: What a plain scalar cannot contain (YAML 1.1, section 9.1.3).
_INDICATOR: Final = re.compile(r"""^(?:[ #,\[\]{}&*!|>'"%@`]|[-?](?: |$)|---|\.\.\.)|: | #|[: ]$""")

_inline_cache: Final[memo.Memo[str, str]] = memo.Memo(4096)


class _FallBackToLibyaml(Exception):
    """It is cheaper to let libyaml write the whole document."""


def dump(value: Any) -> bytes:
    writer = _Writer()
    try:
        if value and type(value) is dict:
            writer.write_mapping(value, "", "")
        elif value and type(value) is list:
            writer.write_sequence(value, "", "")
        else:
            raise _FallBackToLibyaml
    except _FallBackToLibyaml:
        return _emit_with_libyaml(value).encode()
    return "".join(writer.lines).encode()


class _Writer:
    """Writes YAML lines. ``lead`` starts a collection's first line and an equally wide ``indent``
    the rest.
    """

    def __init__(self) -> None:
        self.lines: list[str] = []
        self._libyaml_fallback_cost = 0

    def write_mapping(self, value: dict[str, Any], prefix: str, indent: str) -> None:
        if len(indent) > _MAX_INDENT:
            raise _FallBackToLibyaml
        append_line, get_cached, child_indent = self.lines.append, _inline_cache.get, indent + "  "
        for key in sorted(value):
            item = value[key]
            name, value_type = get_cached(key) or _format_inline(key), type(item)
            if not name or len(key) > _KEY_LENGTH:
                self._write_with_libyaml({key: item}, prefix)
            elif value_type is dict:
                if item:
                    append_line(f"{prefix}{name}:\n")
                    self.write_mapping(item, child_indent, child_indent)
                else:
                    append_line(f"{prefix}{name}: {{}}\n")
            elif value_type is list and item:
                append_line(f"{prefix}{name}:\n")
                self.write_sequence(item, indent, indent)
            else:
                text = (value_type is str and get_cached(item)) or _format_inline(item)
                line = f"{prefix}{name}: {text}\n"
                if text and (len(line) <= _WIDTH or " " not in text):
                    append_line(line)
                else:
                    self._write_with_libyaml({key: item}, prefix)
            prefix = indent

    def write_sequence(self, value: list[Any], prefix: str, indent: str) -> None:
        if len(indent) > _MAX_INDENT:
            raise _FallBackToLibyaml
        child_indent = indent + "  "
        for item in value:
            if item and type(item) is dict:
                self.write_mapping(item, prefix + "- ", child_indent)
            elif item and type(item) is list:
                self.write_sequence(item, prefix + "- ", child_indent)
            else:
                text = _format_inline(item)
                line = f"{prefix}- {text}\n"
                if text and (len(line) <= _WIDTH or " " not in text):
                    self.lines.append(line)
                else:
                    self._write_with_libyaml([item], prefix)
            prefix = indent

    def _write_with_libyaml(self, member: Any, prefix: str) -> None:
        """Lets libyaml write one member. Nested lists move it to the same column."""
        self._libyaml_fallback_cost += len(prefix) + 4
        if self._libyaml_fallback_cost > 2 * len(self.lines) + 200:
            raise _FallBackToLibyaml
        for _ in range(len(prefix) // 2):
            member = [member]
        self.lines.append(prefix + _emit_with_libyaml(member)[len(prefix) :])


def _format_inline(value: Any) -> str:
    """A scalar or an empty collection on one line. The result is empty if libyaml has to write it."""
    if not isinstance(value, str):
        if isinstance(value, (dict, list, tuple)):
            return "" if value else "{}" if isinstance(value, dict) else "[]"
        return str(_scalar_event(value).value if isinstance(value, float) or value is None else value).lower()
    if not (value.isascii() and value.isprintable()):
        return ""
    # Without spaces, only the ends of a string can hold an indicator.
    sample_text = value if len(value) < 8 or " " in value else value[:3] + value[-1]
    is_plain = not _INDICATOR.search(sample_text) and _scalar_event(value).implicit[0]
    text = value if is_plain else "'" + value.replace("'", "''") + "'"
    return _inline_cache.store(value, text) if len(value) <= _KEY_LENGTH else text


def _emit_with_libyaml(value: Any) -> str:
    text: str = yaml.emit(_yaml_events(value), Dumper=yaml_merges.SafeDumper)
    return text


def _yaml_events(value: Any) -> Iterator[yaml.Event]:
    yield yaml.StreamStartEvent()
    yield yaml.DocumentStartEvent(explicit=False)
    stack: list[tuple[Iterator[Any], yaml.Event]] = [(iter((value,)), yaml.DocumentEndEvent(explicit=False))]
    while stack:
        for item in stack[-1][0]:
            if isinstance(item, dict):
                yield yaml.MappingStartEvent(None, None, True, flow_style=False)
                members = (key_or_value for key in sorted(item) for key_or_value in (key, item[key]))
                stack.append((iter([*members]), yaml.MappingEndEvent()))
                break
            if isinstance(item, (list, tuple)):
                yield yaml.SequenceStartEvent(None, None, True, flow_style=False)
                stack.append((iter(item), yaml.SequenceEndEvent()))
                break
            yield _scalar_event(item)
        else:
            yield stack.pop()[1]
    yield yaml.StreamEndEvent()


def _scalar_event(value: Any) -> yaml.ScalarEvent:
    if isinstance(value, str):
        # A string that would be read as another type needs quotes.
        is_plain = _resolver.resolve(yaml.ScalarNode, value, _PLAIN) == _STRING
        return yaml.ScalarEvent(None, None, (is_plain, True), value)
    if isinstance(value, float):
        return yaml.ScalarEvent(None, None, _PLAIN, _representer.represent_float(value).value)
    return yaml.ScalarEvent(None, None, _PLAIN, "null" if value is None else str(value).lower())
