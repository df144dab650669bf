"""Keeps the text that the user typed where YAML would make another type of it, such as `1.10`; pure.

A hint says what is expected at a place in a document: the type of a setting, `Any` for values that Kubernetes
or Helm will interpret, or None in variables that are not ours, which keep Ansible's types.
"""

import ast
import copy
import datetime
import functools
import re
import types
import typing
from collections.abc import Mapping
from typing import Annotated, Any

import msgspec
import yaml

from kubeforge.config import kubelets, schema
from kubeforge.inventory import connection

_TAG = "tag:yaml.org,2002:"
_TAGS_BY_TYPE = ((bool, "bool"), (int, "int"), (float, "float"), (datetime.date, "timestamp"))


class _Label:
    """The hint for text in which even `null` is a word."""


class _NoSwitch:
    """The hint for a text setting. Whoever writes `true` or `no` there takes it for a switch."""


_LABELS = dict[_Label, _Label]
_LABEL_FIELDS = ("labels", "node_selector", "tags")
_CREDENTIAL_FIELD = re.compile(r"password|token|key$|user")
_KEPT_TAGS: dict[Any, frozenset[str]] = {
    _NoSwitch: frozenset(("int", "float", "value")),
    str: frozenset(("int", "float", "value", "bool")),
    _Label: frozenset(("int", "float", "value", "bool", "null")),
}
VARIABLES: Mapping[str, Any] = {
    "kubeforge": schema.ClusterSettings,
    "kubelet": kubelets.KubeletSettings,
    "kubeforge_address": str,
    "kubeforge_node_labels": _LABELS,
    "node_labels": _LABELS,
    **{
        alias: str
        for name, aliases in connection.ALIASES.items()
        if name != "ansible_port"
        for alias in aliases
    },
    **dict.fromkeys((*connection.SECRETS, "username", "password"), str),
}
"""The hints of an inventory's variables, by name."""


class _Int(int):
    text = ""

    def __str__(self) -> str:
        return self.text


class _Float(float):
    text = ""

    def __str__(self) -> str:
        return self.text


def with_text(value: Any, text: str | None) -> Any:
    """Return a number whose `str` is `text`, for an importer that cannot know yet which one it needs.

    `settle` makes a plain value of it again.
    """
    if text is None or isinstance(value, bool) or value is None:
        return value
    if not isinstance(value, int | float):
        return text
    number = _Int(value) if isinstance(value, int) else _Float(value)
    number.text = text
    return number


def settle(value: Any, hint: Any = None) -> Any:
    """Replace the numbers of `with_text` with their text where `hint` expects text, and else their values."""
    if isinstance(value, dict):
        return {
            settle(key, key_hint(hint)): settle(item, child_hint(hint, key)) for key, item in value.items()
        }
    if isinstance(value, list):
        return [settle(item, child_hint(hint, None)) for item in value]
    if not isinstance(value, _Int | _Float):
        return value
    if wants_text(hint, value, value.text):
        return value.text
    return int(value) if isinstance(value, int) else float(value)


def _options(hint: Any) -> list[Any]:
    origin = typing.get_origin(hint)
    if origin is Annotated:
        return _options(typing.get_args(hint)[0])
    if origin in (typing.Union, types.UnionType):
        return [option for item in typing.get_args(hint) for option in _options(item)]
    return [hint]


def _is_struct(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, msgspec.Struct)


@functools.cache
def _field_hints(struct: type) -> dict[str, Any]:
    hints = typing.get_type_hints(struct)
    for name, hint in hints.items():
        if name in _LABEL_FIELDS and typing.get_origin(hint) is dict:
            hints[name] = _LABELS
        elif hint is str and not _CREDENTIAL_FIELD.search(name):
            hints[name] = _NoSwitch
    return hints


def child_hint(hint: Any, key: Any, names: Mapping[str, Any] = VARIABLES) -> Any:
    """Return the hint of a mapping's value, or with the key None that of a list's item."""
    if hint is Any:
        return Any
    for option in _options(hint):
        if _is_struct(option) and key in _field_hints(option):
            return _field_hints(option)[key]
        if (origin := typing.get_origin(option)) in (dict, tuple):
            return typing.get_args(option)[1 if origin is dict else 0]
    return names.get(key)


def key_hint(hint: Any) -> Any:
    """Return the hint of a mapping's keys."""
    if typing.get_origin(hint) is not dict:
        return Any if hint is Any else None
    return Any if typing.get_args(hint)[0] is Any else _Label


def is_mapping(hint: Any) -> bool:
    """Return whether a mapping can be valid here."""
    return hint is Any or typing.get_origin(hint) is dict or _is_struct(hint)


def _keeps(hint: Any, tag: str, text: str) -> bool:
    if hint is None or (tag, text) == ("null", "~"):
        return False
    if tag == "timestamp" or (tag in ("int", "float") and ":" in text):
        return True  # The YAML of Kubernetes and Helm has neither dates nor numbers in base 60.
    options = _options(hint)
    return int not in options and any(tag in tags for kind, tags in _KEPT_TAGS.items() if kind in options)


def wants_text(hint: Any, value: Any, text: str = "") -> bool:
    """Return whether a scalar that YAML read as another type, from `text`, has to be text here."""
    tag = next((tag for kind, tag in _TAGS_BY_TYPE if isinstance(value, kind)), "")
    return _keeps(hint, "null" if value is None else tag, text)


def retag(root: yaml.Node, hint: Any = None, names: Mapping[str, Any] = VARIABLES) -> yaml.Node:
    """Return a document's nodes, with strings in place of the other scalars where text is expected.

    Nodes are copied, because an alias may use the same one in another place.
    """
    results: dict[tuple[int, int], yaml.Node] = {}

    def visit(node: yaml.Node, hint: Any) -> yaml.Node:
        if isinstance(node, yaml.ScalarNode):
            if node.tag != f"{_TAG}str" and _keeps(hint, node.tag.removeprefix(_TAG), node.value):
                node = copy.copy(node)
                node.tag = f"{_TAG}str"
            return node
        if (id(node), id(hint)) not in results:
            result = results[id(node), id(hint)] = copy.copy(node)
            if isinstance(node, yaml.SequenceNode):
                result.value = [visit(item, child_hint(hint, None, names)) for item in node.value]
            else:
                result.value = [visit_entry(key, value, hint) for key, value in node.value]
        return results[id(node), id(hint)]

    def visit_entry(key: yaml.Node, value: yaml.Node, hint: Any) -> tuple[yaml.Node, yaml.Node]:
        if not isinstance(key, yaml.ScalarNode):
            return key, value
        if key.tag != f"{_TAG}merge":
            return visit(key, key_hint(hint)), visit(value, child_hint(hint, key.value, names))
        if not isinstance(value, yaml.SequenceNode):
            return key, visit(value, hint)
        sources = copy.copy(value)
        sources.value = [visit(source, hint) for source in value.value]
        return key, sources

    return visit(root, hint)


def quote_ini_value(text: str, hint: Any) -> str:
    """Quote what Ansible would evaluate as a Python literal in an INI value, where text is expected."""
    try:
        tree = ast.parse(text.strip(), mode="eval").body
        value = ast.literal_eval(tree)
    except SyntaxError, ValueError, TypeError:
        return text
    if hint is str and not isinstance(value, str | None):
        return repr(re.split(r"\s+#", text)[0])

    def visit(node: Any, hint: Any) -> Any:
        if isinstance(node, ast.Dict):
            node.values = [
                visit(item, child_hint(hint, getattr(key, "value", None)))
                for key, item in zip(node.keys, node.values, strict=True)
            ]
            node.keys = [visit(key, key_hint(hint)) for key in node.keys]
        elif isinstance(node, ast.List | ast.Tuple):
            node.elts = [visit(item, child_hint(hint, None)) for item in node.elts]
        elif wants_text(hint, ast.literal_eval(node)):
            return ast.Constant(ast.get_source_segment(text.strip(), node))
        return node

    return ast.unparse(visit(tree, hint))
