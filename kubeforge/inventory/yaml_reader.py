"""Reads YAML into plain values and remembers the line of every key.

Duplicate keys are rejected, because YAML would silently keep the last. Values with Ansible's tags (`!vault`,
`!unsafe`) are read as literal text.
"""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml

from control_plane.api import yaml_merges
from kubeforge import errors
from kubeforge.inventory import scalar_text, text


class _Loader(yaml_merges.SafeLoader):
    pass


_Loader.add_multi_constructor("!", lambda loader, _, node: getattr(node, "value", None))
_FOREIGN_TEXT = dict.fromkeys(("hostname", "name", "node-name", "password", "user", "username", "value"), str)


class ForeignLoader(_Loader):
    """Reads the files of other installers, with the numbers of `scalar_text.with_text`."""

    def construct_document(self, node: yaml.Node) -> Any:
        _merge_repeated_keys(node, set())
        return super().construct_document(scalar_text.retag(node, names=_FOREIGN_TEXT))

    def construct_object(self, node: yaml.Node, deep: bool = False) -> Any:
        value = super().construct_object(node, deep)
        is_typed = node.tag.endswith((":int", ":float", ":timestamp"))
        return scalar_text.with_text(value, node.value) if is_typed else value


def _merge_repeated_keys(node: yaml.Node, seen: set[int]) -> None:
    """People append a second `mirrors:` to a file, and mean both. Raises: yaml.YAMLError for other values."""
    if id(node) in seen or isinstance(node, yaml.ScalarNode):
        return
    seen.add(id(node))
    children = node.value
    if isinstance(node, yaml.MappingNode):
        pairs: dict[object, tuple[yaml.Node, yaml.Node]] = {}
        for key, value in node.value:
            name = key.value if isinstance(key, yaml.ScalarNode) and key.value != "<<" else id(key)
            first = pairs.get(name, (key, None))[1]
            if isinstance(first, yaml.MappingNode) and isinstance(value, yaml.MappingNode):
                value = yaml.MappingNode(
                    value.tag, [*first.value, *value.value], value.start_mark, value.end_mark
                )
            elif first and first.value not in ("", value.value):
                problem = f"{name} is repeated with another value; keep one, or merge them"
                raise yaml.MarkedYAMLError(problem=problem, problem_mark=key.start_mark)
            pairs[name] = (key, value)
        node.value = list(pairs.values())
        children = [value for _, value in node.value]
    for child in children:
        _merge_repeated_keys(child, seen)


def load_foreign(content: str) -> Any:
    """Parse the YAML text in another installer's value. Raises: yaml.YAMLError."""
    return yaml.load(content, Loader=ForeignLoader)


class Document:
    """A YAML file's `value` and where its keys are."""

    def __init__(self, path: Path, display_name: str) -> None:
        self.path = path
        self.display_name = display_name
        self.line_by_key: dict[tuple[str, ...], int] = {}
        self.value: Any = None

    def location_of(self, keys: tuple[str, ...]) -> str:
        """Return `file:line: a.b.c` for a key, with the line of the nearest parent that is known."""
        for length in range(len(keys), 0, -1):
            line = self.line_by_key.get(keys[:length])
            if line:
                return f"{self.display_name}:{line}: {'.'.join(keys)}"
        return f"{self.display_name}: {'.'.join(keys)}" if keys else self.display_name


def decode(data: bytes, display_name: str) -> str:
    """Return a YAML file's text. Raises: errors.ConfigError if it cannot be read, or would be misread."""
    content = text.decode_yaml(data, display_name)
    text.check_yaml_names(content, display_name)
    return content


def read(path: Path) -> Document:
    """Read a YAML file.

    Raises: errors.ConfigError when it is missing, unreadable or not YAML.
    """
    document = Document(path, str(path))
    try:
        content = decode(path.read_bytes(), document.display_name)
    except FileNotFoundError as error:
        raise errors.ConfigError(
            [f"{path}: the inventory does not exist"],
            hint="create one with `kubeforge init`, or name yours with -i",
        ) from error
    except OSError as error:
        raise errors.ConfigError([f"{path}: cannot be read: {error.strerror}"]) from error
    loader = _Loader(content)
    try:
        node = loader.get_single_node()
        problems: list[str] = []
        if node is not None:
            _record_lines(loader, node, (), document, problems)
            if problems:
                raise errors.ConfigError(problems)
            document.value = loader.construct_document(node)
    except yaml.YAMLError as error:
        raise syntax_error(path, content, error) from error
    finally:
        loader.dispose()
    return document


def read_all_documents(path: Path) -> list[Any]:
    """Return the documents of another program's YAML file; see `ForeignLoader`.

    Raises: errors.ConfigError when it is unreadable or not YAML.
    """
    try:
        content = decode(path.read_bytes(), str(path))
    except OSError as error:
        raise errors.ConfigError([f"{path}: cannot be read: {error.strerror}"]) from error
    try:
        return list(yaml.load_all(content, Loader=ForeignLoader))
    except yaml.YAMLError as error:
        raise syntax_error(path, content, error) from error


def load_with_nodes(content: str, prepare: Callable[[yaml.Node], yaml.Node]) -> Any:
    """Return the value of the nodes that `prepare` makes of a document's.

    Raises: yaml.YAMLError.
    """
    loader = _Loader(content)
    try:
        node = loader.get_single_node()
        if node is None:
            return None
        return loader.construct_document(prepare(node))
    finally:
        loader.dispose()


def syntax_error(path: Path, content: str, error: yaml.YAMLError) -> errors.ConfigError:
    """Build the error for invalid YAML, with its location and cause."""
    error_mark = getattr(error, "problem_mark", None)
    reason = getattr(error, "problem", None) or str(error) or "cannot be parsed"
    lines = content.splitlines()
    if error_mark is None or error_mark.line >= len(lines):
        location = f"{path}:{len(lines)}" if error_mark else str(path)
        return errors.ConfigError([f"{location}: not valid YAML: {' '.join(reason.split())}"])
    text_before, text_after = (
        lines[error_mark.line][: error_mark.column],
        lines[error_mark.line][error_mark.column :],
    )
    if "\t" in text_before + text_after[:1]:
        reason = "the line is indented with a tab; YAML allows only spaces"
    elif "cannot start any token" in reason:
        reason = f"{text_after[:20]!r} cannot start a key or value; put such values in quotes"
    elif text_before.endswith("*") and (wildcard := re.match(r"[^\s,\]}]*", text_after)):
        # YAML reads the asterisk as the start of an alias.
        reason = f"{'*' + wildcard[0].removesuffix(':')!r} starts with *; put it in quotes"
    # The parser may notice only on the next line that a key has no space after its colon.
    line = error_mark.line
    for candidate in (line, max(line - 1, 0)):
        if lookalike := text.name_lookalike(lines[candidate]):
            reason += f"; line {candidate + 1} has {lookalike}, which is neither a space nor a quote"
            break
    return errors.ConfigError([f"{path}:{line + 1}: not valid YAML: {reason}"])


def _record_lines(
    loader: _Loader, node: yaml.Node, keys: tuple[str, ...], document: Document, problems: list[str]
) -> None:
    if not isinstance(node, yaml.MappingNode):
        return
    seen: set[str] = set()
    for key_node, value_node in node.value:
        key = str(key_node.value)
        if key == "<<":
            continue
        path_keys = (*keys, key)
        line = key_node.start_mark.line + 1
        if key in seen:
            problems.append(
                f"{document.display_name}:{line}: {'.'.join(path_keys)}: duplicate key; remove one"
            )
        seen.add(key)
        document.line_by_key[path_keys] = line
        _record_lines(loader, value_node, path_keys, document, problems)
