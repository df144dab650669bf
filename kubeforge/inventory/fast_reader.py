"""Reads simple inventories without Ansible, which is slow to import.

A simple inventory is one YAML file that defines each group once, with no variable files, templates, vaults,
host ranges, values to merge or relevant Ansible settings. Ansible's rules then reduce to
`PlainInventory.variables`. For anything else, and after any error, `load` uses Ansible. A test compares the
two readers.
"""

import configparser
import os
import re
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml

from kubeforge import errors
from kubeforge.inventory import kubespray, merging, model, scalar_text, source_locations, text, yaml_reader
from kubeforge.paths import expand_home

_GROUP = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_HOST = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_TAGS = {f"tag:yaml.org,2002:{name}" for name in ("str", "int", "float", "bool", "null", "map", "seq")}
_HARMLESS_SETTINGS = {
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


class _NeedsAnsible(Exception):
    """The inventory needs Ansible's reader."""


class Variables:
    """A host's variables, like `ansible_variables.Variables` for values that need no evaluation."""

    def __init__(self, values: Mapping[str, Any]) -> None:
        self._values = values

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def value(self, name: str, keys: source_locations.Keys, *, is_imported: bool = False) -> Any:
        return self._values[name]

    def definitions(self, name: str) -> dict[object, str]:
        return {name: name} if name in self._values else {}

    def last_definition_entry(self, name: str, key: str) -> Any:
        raise NotImplementedError("inventories with several definitions are read by Ansible")

    def unevaluated_value(self, name: str) -> Any:
        return self._values[name]

    def override(self, name: str, value: Any) -> None:
        self._values = {**self._values, name: value}

    def raw_value(self, name: str) -> Any:
        return self._values[name]


class PlainInventory:
    """A simple inventory, with the interface of `ansible_reader.AnsibleInventory`."""

    def __init__(self, path: Path, content: Any) -> None:
        self.locations = source_locations.SourceLocations([path], lambda pattern: [pattern])
        self._parent_by_group: dict[str, str] = {}
        self._group_variables: dict[str, dict[str, Any]] = {}
        self._variables_by_host: dict[str, dict[str, Any]] = {}
        self._groups_by_host: dict[str, set[str]] = {}
        for name, group in _require_mapping(content).items():
            self._add_group(name, group, "" if name == "all" else "all")
        if self._variables_by_host.keys() & self._group_variables.keys():
            raise _NeedsAnsible
        groups = [variables for name, variables in self._group_variables.items() if name != "all"]
        if any("kubeforge" in variables for variables in (*groups, *self._variables_by_host.values())):
            raise _NeedsAnsible
        for host in self._variables_by_host:
            scopes = self._scopes(host)
            if any(sum(name in scope for scope in scopes) > 1 for name in merging.VARIABLES):
                raise _NeedsAnsible

    def _add_group(self, name: Any, content: Any, parent: str) -> None:
        if (
            name in self._group_variables
            or name == "ungrouped"
            or not _is_valid_name(_GROUP, name)
            or kubespray.kubeforge_group_name(name) != name
        ):
            raise _NeedsAnsible
        self._parent_by_group[name] = parent
        self._group_variables[name] = {}
        for key, value in _require_mapping(content).items():
            if key == "vars":
                self._group_variables[name] = _require_variables(value)
            elif key == "children":
                for child, child_value in _require_mapping(value).items():
                    self._add_group(child, child_value, name)
            elif key == "hosts":
                for host, host_vars in _require_mapping(value).items():
                    self._add_host(host, _require_variables(host_vars), name)
            else:
                raise _NeedsAnsible

    def _add_host(self, name: Any, host_vars: dict[str, Any], group: str) -> None:
        if not _is_valid_name(_HOST, name) or (host_vars and self._variables_by_host.get(name)):
            raise _NeedsAnsible
        self._variables_by_host[name] = host_vars or self._variables_by_host.get(name, {})
        self._groups_by_host.setdefault(name, set()).add(group)

    def _group_ancestry(self, group: str) -> list[str]:
        """Return a group and its ancestors, outermost first."""
        return (
            [*self._group_ancestry(self._parent_by_group[group]), group]
            if self._parent_by_group.get(group)
            else [group]
        )

    def _groups_of(self, host: str) -> list[str]:
        depths = {
            group: depth
            for member in self._groups_by_host[host]
            for depth, group in enumerate(self._group_ancestry(member))
        }
        return sorted(depths.keys() - {"all"}, key=lambda group: (depths[group], group))

    @property
    def hosts(self) -> dict[str, tuple[str, ...]]:
        return {name: tuple(self._groups_of(name)) for name in self._variables_by_host}

    @property
    def groups(self) -> tuple[str, ...]:
        return tuple(self._group_variables)

    def add_derived_groups(self, groups: Mapping[str, tuple[str, ...]]) -> None:
        raise NotImplementedError("inventories of kubespray are read by Ansible")

    def add(self, host: str, groups: tuple[str, ...]) -> None:
        self._variables_by_host.setdefault(host, {})
        self._groups_by_host.setdefault(host, {"all"}).update(
            group for group in groups if group in self._group_variables
        )

    def variables(self, host: str = "") -> Variables:
        return Variables({name: value for scope in self._scopes(host) for name, value in scope.items()})

    def _scopes(self, host: str) -> list[dict[str, Any]]:
        """Order variables as Ansible does: deeper groups win, then later names, and the host over all."""
        groups = ["all", *(self._groups_of(host) if host else ())]
        return [
            *(self._group_variables.get(name, {}) for name in groups),
            self._variables_by_host.get(host, {}),
        ]

    def settings_outside(self, machines: Collection[str]) -> Iterator[tuple[str, str]]:
        return iter(())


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
        content = yaml_reader.decode(path.read_bytes(), str(path))
        return PlainInventory(path, yaml_reader.load_with_nodes(content, _plain_nodes))
    except _NeedsAnsible, OSError, errors.ConfigError, yaml.YAMLError:
        return None


def _configured() -> bool:
    """Return whether the user has Ansible settings or plugins that could affect the inventory."""
    if any(name.startswith("ANSIBLE_") and name != "ANSIBLE_VAULT_PASSWORD_FILE" for name in os.environ):
        return True
    if any(expand_home(directory).exists() for directory in _PLUGINS):
        return True
    for name in ("ansible.cfg", "~/.ansible.cfg", "/etc/ansible/ansible.cfg"):
        config = configparser.ConfigParser(interpolation=None, inline_comment_prefixes=(";",))
        try:
            config.read(expand_home(name), encoding="utf-8")
        except configparser.Error, UnicodeDecodeError:
            return True
        if any(set(config[section]) - _HARMLESS_SETTINGS for section in config.sections()):
            return True
    return False


def _plain_nodes(root: yaml.Node) -> yaml.Node:
    root = scalar_text.retag(root)
    _check_plain_yaml(root)
    return root


def _check_plain_yaml(node: yaml.Node) -> None:
    """Raise _NotPlain for YAML that Ansible interprets in its own way."""
    if node.tag not in _TAGS or (isinstance(node, yaml.ScalarNode) and text.is_template(node.value)):
        raise _NeedsAnsible
    if isinstance(node, yaml.MappingNode):
        keys = [key.value for key, _ in node.value]
        if not all(isinstance(key, str) for key in keys) or len(set(keys)) < len(keys):
            raise _NeedsAnsible
        for key, value in node.value:
            _check_plain_yaml(key)
            _check_plain_yaml(value)
    elif isinstance(node, yaml.SequenceNode):
        for value in node.value:
            _check_plain_yaml(value)


def _require_mapping(value: Any) -> dict[Any, Any]:
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise _NeedsAnsible
    return value


def _require_variables(value: Any) -> dict[str, Any]:
    values = _require_mapping(value)
    if not all(_is_valid_name(_GROUP, name) for name in values) or "ansible_group_priority" in values:
        raise _NeedsAnsible
    return values


def _is_valid_name(pattern: re.Pattern[str], name: Any) -> bool:
    return isinstance(name, str) and pattern.fullmatch(name) is not None
