"""Makes Ansible keep two things that it would lose while it reads an inventory.

One is every definition of the variables in `merging.VARIABLES`, in Ansible's own order of precedence. They
are listed in a further variable beside each. The other is the text of scalars; see `scalar_text`. Templates
can move a number to any place, so that text is also kept by the position with which Ansible tags the number.
"""

import contextlib
import importlib
import shlex
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from typing import Any

import yaml
from ansible._internal._datatag._tags import Origin
from ansible._internal._yaml._constructor import AnsibleInstrumentedConstructor
from ansible.inventory.group import Group
from ansible.inventory.host import Host
from ansible.plugins.inventory import ini
from ansible.utils import vars as ansible_vars

from kubeforge.inventory import merging, scalar_text

DEFINITIONS = "kubeforge definitions of "
"""The prefix of the further variables. No template can name them."""
Definition = Mapping[str, Any]
"""A variable's name, tagged with its position, and its value."""
_COMBINING_MODULES = (
    "vars.manager",
    "vars.plugins",
    "inventory.helpers",
    "inventory.manager",
    "plugins.vars.host_group_vars",
)
_is_reading: ContextVar[bool] = ContextVar("is_reading_inventory", default=False)
_text_by_position: dict[Any, str] = {}
_value_text_by_key_position: dict[Any, str] = {}


@contextlib.contextmanager
def reading() -> Iterator[None]:
    """Turn the hooks on. Whatever else Ansible does in this process keeps its usual rules."""
    token = _is_reading.set(True)
    try:
        yield
    finally:
        _is_reading.reset(token)


def clear() -> None:
    _text_by_position.clear()
    _value_text_by_key_position.clear()


def definitions(variables: Mapping[str, Any], name: str) -> list[Definition]:
    """Return a variable's definitions, the one with the highest precedence last."""
    if name not in variables:
        return []
    listed: list[Definition] | None = variables.get(DEFINITIONS + name)
    return listed or [{key: value} for key, value in variables.items() if key == name]


def identity(definition: Definition) -> tuple[Any, int]:
    """Return what is equal for the hosts that share a definition."""
    ((name, value),) = definition.items()
    return Origin.get_tag(name), id(value)


def typed_text(value: Any, key: Any = None) -> str | None:
    """Return the text of a scalar that is not a string, if it is known. `key` is its key in a mapping."""
    if value is not None and not isinstance(value, bool):
        return _text_by_position.get(Origin.get_tag(value))
    # These cannot be tagged. A filter such as `combine` may have given the key another value.
    text = _value_text_by_key_position.get(Origin.get_tag(key))
    return text if text is not None and yaml.SafeLoader.bool_values.get(text.lower()) is value else None


def is_empty(key: Any) -> bool:
    """Return whether a key was written without any value."""
    return _value_text_by_key_position.get(Origin.get_tag(key)) == ""


def _listed_definitions(old: Mapping[str, Any], new: Mapping[str, Any]) -> dict[str, list[Definition]]:
    result = {}
    for name in merging.VARIABLES if _is_reading.get() else ():
        if name in old and name in new:
            # Two inventories in one directory load its group_vars twice.
            later = definitions(new, name)
            repeated = set(map(identity, later))
            earlier = [item for item in definitions(old, name) if identity(item) not in repeated]
            result[DEFINITIONS + name] = earlier + later
    return result


def _combine_vars(old: Any, new: Any, merge: bool | None = None) -> Any:
    combined = ansible_vars.combine_vars(old, new, merge)
    return combined | listed if (listed := _listed_definitions(old, new)) else combined


def _listing_definitions(set_variable: Callable[[Any, str, Any], None]) -> Callable[[Any, str, Any], None]:
    def set_and_list(entity: Any, key: str, value: Any) -> None:
        listed = _listed_definitions(entity.vars, {key: value})
        set_variable(entity, key, value)
        entity.vars.update(listed)

    return set_and_list


def _construct_document(loader: Any, root: yaml.Node) -> Any:
    if _is_reading.get():
        root = scalar_text.retag(root)
        pending, seen = [root], set()
        while pending:
            node = pending.pop()
            if isinstance(node, yaml.ScalarNode):
                if not node.tag.endswith(":str"):
                    _text_by_position[loader._node_position_info(node)] = node.value
            elif node not in seen:
                seen.add(node)
                is_mapping = isinstance(node, yaml.MappingNode)
                pending += [item for entry in node.value for item in entry] if is_mapping else node.value
                for key, value in node.value if is_mapping else ():
                    if value.tag.endswith((":bool", ":null")):
                        _value_text_by_key_position[loader._node_position_info(key)] = value.value
    return yaml.constructor.SafeConstructor.construct_document(loader, root)


def _ini_value(plugin: Any, name: str, text: str, column: int) -> Any:
    hint = scalar_text.VARIABLES.get(name)
    value = plugin._parse_value(scalar_text.quote_ini_value(text, hint) if hint else text)
    if isinstance(value, int | float) and not isinstance(value, bool):
        position = plugin._origin.replace(col_num=column)  # Ansible gives a whole line one position.
        _text_by_position[position] = text.partition("#")[0].strip()
        return position.tag(value)
    return value


def _hook_ini_plugin(plugin_class: Any) -> None:
    parse_variable, parse_host = plugin_class._parse_variable_definition, plugin_class._parse_host_definition

    def parse_variable_definition(plugin: Any, line: str) -> tuple[str, Any]:
        name, value = parse_variable(plugin, line)
        text = line.partition("=")[2].strip()
        return name, _ini_value(plugin, name, text, 1) if _is_reading.get() else value

    def parse_host_definition(plugin: Any, line: str) -> tuple[Any, Any, Any]:
        hosts, port, variables = parse_host(plugin, line)
        for column, word in enumerate(shlex.split(line, comments=True)[1:] if _is_reading.get() else (), 1):
            name, _, text = word.partition("=")
            variables[name] = _ini_value(plugin, name, text, column)
        return hosts, port, variables

    plugin_class._parse_variable_definition = parse_variable_definition
    plugin_class._parse_host_definition = parse_host_definition


def install() -> None:
    AnsibleInstrumentedConstructor.construct_document = _construct_document
    _hook_ini_plugin(ini.InventoryModule)
    for entity_class in (Group, Host):
        entity_class.set_variable = _listing_definitions(entity_class.set_variable)
    for name in _COMBINING_MODULES:
        vars(importlib.import_module(f"ansible.{name}"))["combine_vars"] = _combine_vars
