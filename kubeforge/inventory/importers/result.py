"""The result of an import, and the inventory file that it becomes; pure."""

import re
import textwrap
from collections.abc import Collection, Mapping
from typing import Any

import msgspec
import yaml

from kubeforge.inventory import scalar_text
from kubeforge.inventory.importers.tracking import TrackedValue, is_empty
from kubeforge.inventory.text import is_template

Settings = dict[str, Any]
PROXY_MODES = ("nftables", "iptables", "ipvs")
NOT_COPIED = "not copied; encrypt it with ansible-vault encrypt_string"
VERSION_ADVICE = "this release installs Kubernetes 1.37"


class Imported(msgspec.Struct, kw_only=True):
    """The settings and machines imported from another installer.

    `settings` go under `kubeforge`, and `variables` apply to all machines. `groups` has each machine's
    variables by group and name. `unsupported` maps what was not imported to advice, which may be empty.
    `notes` has the assumptions that the user should check.
    """

    settings: Settings = {}
    variables: dict[str, Any] = {}
    groups: dict[str, dict[str, dict[str, Any]]] = {}
    unsupported: dict[str, str] = {}
    notes: list[str] = []

    def get(self, path: str) -> Any:
        return TrackedValue(self.settings)[path].value

    def set_setting(self, path: str, value: Any, source: TrackedValue) -> None:
        """Set a setting. If it already has another value, that one stays and `source` is listed."""
        existing_value = self.get(path)
        if existing_value is None:
            set_nested_value(self.settings, path, value)
        elif not is_empty(value) and existing_value != value and str(existing_value) != str(value):
            source.reject(f"{path} already has another value, and applies to the whole cluster")

    def copy_scalar_setting(self, path: str, source: TrackedValue, *, only: Collection[Any] = ()) -> None:
        """Set a setting to a scalar."""
        self.set_setting(path, source.read_scalar(only=only), source)

    def extend_list_setting(self, path: str, values: list[str]) -> None:
        set_nested_value(self.settings, path, list(dict.fromkeys([*(self.get(path) or ()), *values])))

    def add_machine(self, group: str, name: TrackedValue, prefix: str, variables: dict[str, Any]) -> None:
        """Add a machine, named in lower case. Without a unique name, it gets `prefix` and a number."""
        machine_name, number = name.read_text().lower(), len(self.groups[group])
        while not machine_name or any(machine_name in hosts for hosts in self.groups.values()):
            if name.read_text():
                name.reject("another machine has the same name")
            number += 1
            machine_name = f"{prefix}{number}"
        self.groups[group][machine_name] = variables

    def record_unread_values(self, document: TrackedValue, advice: Mapping[str, str]) -> None:
        """Record what was not read. The keys of `advice` are the last parts of names."""
        for name, reason in document.unread_values():
            matches = (text for end, text in advice.items() if f".{name}".endswith(f".{end}"))
            self.unsupported[name] = reason or next(matches, "")

    def unsupported_lines(self) -> list[str]:
        return [f"{name}: {advice}" if advice else name for name, advice in self.unsupported.items()]

    def to_yaml(self, origin: str) -> str:
        """Return the text of the inventory."""
        lines = [f"# Converted from {origin}. docs/settings.md lists the settings under `kubeforge`."]
        for title, section in (("Not imported:", self.unsupported_lines()), ("To check:", self.notes)):
            lines += ["#", f"# {title}"] if section else []
            for line in section:
                printable_line = "".join(char if char.isprintable() else " " for char in line)
                lines += textwrap.wrap(printable_line, 105, initial_indent="#   ", subsequent_indent="#     ")
        children = {name: {"hosts": hosts} for name, hosts in self.groups.items() if hosts}
        name = {"name": self.settings["name"]} if "name" in self.settings else {}
        settings = name | {"software": {"source": "upstream"}} | self.settings
        content = {"children": children, "vars": {**self.variables, "kubeforge": settings}}
        body = yaml.dump(
            {"all": escape_templates(scalar_text.settle(content))},
            sort_keys=False,
            default_flow_style=None,
            width=110,
            allow_unicode=True,
        )
        return "\n".join([*lines, body])


def escape_templates(value: Any) -> Any:
    """Keep Ansible from evaluating imported text, such as the templates in a chart's values."""
    if isinstance(value, dict):
        return {key: escape_templates(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [escape_templates(item) for item in value]
    if not (isinstance(value, str) and is_template(value)):
        return value
    if "endraw" in value:
        return re.sub(r"{|^#", r"{{ '\g<0>' }}", value)
    return f"{{% raw %}}{value}{{% endraw %}}"


def set_nested_value(settings: Settings, path: str, value: Any) -> None:
    """Set `a.b.c` in nested mappings, unless the value is empty."""
    if is_empty(value):
        return
    *parents, last_key = path.split(".")
    for key in parents:
        settings = settings.setdefault(key, {})
    settings[last_key] = value


def deep_merge(base: Mapping[str, Any], overrides: Mapping[str, Any]) -> Settings:
    """Merge two nested mappings. `overrides` takes precedence."""
    result = dict(base)
    for key, value in overrides.items():
        current_value = result.get(key)
        result[key] = (
            deep_merge(current_value, value)
            if isinstance(current_value, dict) and isinstance(value, dict)
            else value
        )
    return result


def format_taint(entry: Mapping[str, Any]) -> str:
    value = entry.get("value")
    return f"{entry.get('key')}{f'={value}' if value else ''}:{entry.get('effect')}"
