"""Reads simple inventories without Ansible, which is slow to import.

A simple inventory is one YAML file that defines each group once, with no variable files, templates, vaults,
host ranges or relevant Ansible settings. Ansible's rules then reduce to `PlainInventory.variables`. For
anything else, and after any error, `load` uses Ansible. A test compares the two readers.
"""

from __future__ import annotations

import configparser
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml

from kubeforge import errors
from kubeforge.inventory import kubespray, model, source_locations, text, yaml_reader

_GROUP = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_HOST = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_TEMPLATE = re.compile(r"{[{%#]")
_TAGS = {f"tag:yaml.org,2002:{name}" for name in ("str", "int", "float", "bool", "null", "map", "seq")}
_HARMLESS = {
    "collections_path",
    "deprecation_warnings",
    "forks",
    "gathering",
    "host_key_checking",
    "interpreter_python",
    "nocows",
    "pipelining",
    "retry_files_enabled",
    "roles_path",
    "stdout_callback",
    "timeout",
}
"""Ansible settings that do not affect inventories."""
_PLUGINS = ("~/.ansible/plugins/vars", "/usr/share/ansible/plugins/vars")


class _NotPlain(Exception):
    """The inventory needs Ansible's reader."""


class Variables:
    """A host's variables, like `ansible_reader.Variables` for values that need no evaluation."""

    def __init__(self, found: Mapping[str, Any]) -> None:
        self._found = found

    def __iter__(self) -> Iterator[str]:
        return iter(self._found)

    def __contains__(self, name: str) -> bool:
        return name in self._found

    def value(self, name: str, keys: source_locations.Keys) -> Any:
        return self._found[name]

    def unopened(self, name: str) -> Any:
        return self._found[name]

    def raw(self, name: str) -> Any:
        return self._found[name]


class PlainInventory:
    """A simple inventory, with the interface of `ansible_reader.AnsibleInventory`."""

    def __init__(self, path: Path, content: Any) -> None:
        self.places = source_locations.SourceLocations([path], lambda pattern: [pattern])
        self._parents: dict[str, str] = {}
        self._shared: dict[str, dict[str, Any]] = {}
        self._hosts: dict[str, dict[str, Any]] = {}
        self._member: dict[str, set[str]] = {}
        for name, group in _mapping(content).items():
            self._group(name, group, "" if name == "all" else "all")
        if self._hosts.keys() & self._shared.keys():
            raise _NotPlain

    def _group(self, name: Any, content: Any, parent: str) -> None:
        if (
            name in self._shared
            or name == "ungrouped"
            or not _named(_GROUP, name)
            or kubespray.our_group(name) != name
        ):
            raise _NotPlain
        self._parents[name] = parent
        self._shared[name] = {}
        for key, value in _mapping(content).items():
            if key == "vars":
                self._shared[name] = _variables(value)
            elif key == "children":
                for child, below in _mapping(value).items():
                    self._group(child, below, name)
            elif key == "hosts":
                for host, own in _mapping(value).items():
                    self._host(host, _variables(own), name)
            else:
                raise _NotPlain

    def _host(self, name: Any, own: dict[str, Any], group: str) -> None:
        if not _named(_HOST, name) or (own and self._hosts.get(name)):
            raise _NotPlain
        self._hosts[name] = own or self._hosts.get(name, {})
        self._member.setdefault(name, set()).add(group)

    def _line(self, group: str) -> list[str]:
        """Return a group and its ancestors, outermost first."""
        return [*self._line(self._parents[group]), group] if self._parents.get(group) else [group]

    def _groups_of(self, host: str) -> list[str]:
        found = {
            group: depth for member in self._member[host] for depth, group in enumerate(self._line(member))
        }
        return sorted(found.keys() - {"all"}, key=lambda group: (found[group], group))

    @property
    def hosts(self) -> dict[str, tuple[str, ...]]:
        return {name: tuple(self._groups_of(name)) for name in self._hosts}

    @property
    def groups(self) -> tuple[str, ...]:
        return tuple(self._shared)

    def derive(self, groups: Mapping[str, tuple[str, ...]]) -> None:
        raise NotImplementedError("inventories of kubespray are read by Ansible")

    def add(self, host: str, groups: tuple[str, ...]) -> None:
        self._hosts.setdefault(host, {})
        self._member.setdefault(host, {"all"}).update(group for group in groups if group in self._shared)

    def variables(self, host: str = "") -> Variables:
        """Merge variables as Ansible does: deeper groups win, then later names, and the host over all."""
        found = dict(self._shared.get("all", {}))
        for group in self._groups_of(host) if host else ():
            found |= self._shared[group]
        return Variables(found | self._hosts.get(host, {}))


def read(sources: model.Sources) -> PlainInventory | None:
    """Return the inventory if it is simple, or None if Ansible has to read it."""
    if len(sources.paths) != 1 or sources.vault_password_files or sources.ask_vault_password:
        return None
    path = Path(sources.paths[0])
    if (
        path.suffix not in (".yml", ".yaml")
        or not path.is_file()
        or os.access(path, os.X_OK)
        or _configured()
    ):
        return None
    if any((path.parent / name).exists() for name in ("group_vars", "host_vars")):
        return None
    try:
        content = text.clean_yaml(text.decode(path.read_bytes(), str(path)))
        return PlainInventory(path, yaml_reader.construct(content, _check))
    except (_NotPlain, OSError, errors.ConfigError, yaml.YAMLError):
        return None


def _configured() -> bool:
    """Return whether the user has Ansible settings or plugins that could affect the inventory."""
    if any(name.startswith("ANSIBLE_") and name != "ANSIBLE_VAULT_PASSWORD_FILE" for name in os.environ):
        return True
    if any(Path(folder).expanduser().exists() for folder in _PLUGINS):
        return True
    for name in ("ansible.cfg", "~/.ansible.cfg", "/etc/ansible/ansible.cfg"):
        config = configparser.ConfigParser(interpolation=None, inline_comment_prefixes=(";",))
        try:
            config.read(Path(name).expanduser(), encoding="utf-8")
        except (configparser.Error, UnicodeDecodeError):
            return True
        if any(set(config[section]) - _HARMLESS for section in config.sections()):
            return True
    return False


def _check(node: yaml.Node) -> None:
    """Raise _NotPlain for YAML that Ansible interprets in its own way."""
    if node.tag not in _TAGS or (isinstance(node, yaml.ScalarNode) and _TEMPLATE.search(node.value)):
        raise _NotPlain
    if isinstance(node, yaml.MappingNode):
        keys = [key.value for key, _ in node.value]
        if not all(isinstance(key, str) for key in keys) or len(set(keys)) < len(keys):
            raise _NotPlain
        for key, value in node.value:
            _check(key)
            _check(value)
    elif isinstance(node, yaml.SequenceNode):
        for value in node.value:
            _check(value)


def _mapping(value: Any) -> dict[Any, Any]:
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise _NotPlain
    return value


def _variables(value: Any) -> dict[str, Any]:
    found = _mapping(value)
    if not all(_named(_GROUP, name) for name in found) or "ansible_group_priority" in found:
        raise _NotPlain
    return found


def _named(pattern: re.Pattern[str], name: Any) -> bool:
    return isinstance(name, str) and pattern.fullmatch(name) is not None
