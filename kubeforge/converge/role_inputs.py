"""Computes a digest of everything that each role gets for each machine.

A role depends on every variable that its files name, directly or through `group_vars/all.yml`. Names are
found by a text search, so a role can seem to depend on more than it does, but never on less.
"""

import functools
import hashlib
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import resources
from kubeforge.software.bundle import release

ALL_ROLES = "*"
"""The key of the inputs that affect all roles."""
_GROUP_MEMBERSHIP_TEST = re.compile(r"inventory_hostname (?:not )?in groups\.\w+")
_VARIABLE_NAME_PATTERN = re.compile(r"groups\.\w+|kubeforge_flags\['[\w-]+'\]|[A-Za-z_]\w*")
_VARIABLE_DEFINITION_PATTERN = re.compile(r"^(\w+):(.*(?:\n[ \t].*)*)", re.MULTILINE)
_DECODED = ("kubeforge", "kubelet")
"""The user's variables that reach the roles only through generated ones."""
_RESTARTS_OTHERS = "python_services"
"""This role installs the code of all services."""


def _variable_names(text: str) -> set[str]:
    # A machine's own groups are part of ALL_ROLES, so only other uses of a group count.
    return set(_VARIABLE_NAME_PATTERN.findall(_GROUP_MEMBERSHIP_TEST.sub("", text)))


def _variable_names_in_files(files: Iterable[Path]) -> set[str]:
    return _variable_names("\n".join(path.read_text() for path in files if path.suffix in (".yml", ".j2")))


@functools.cache
def role_variable_dependencies() -> dict[str, frozenset[str]]:
    """Return the names that each role uses. Those of the playbook itself are under ALL_ROLES."""
    text = resources.path("playbooks/group_vars/all.yml").read_text()
    variable_definitions = {
        name: _variable_names(value) for name, value in _VARIABLE_DEFINITION_PATTERN.findall(text)
    }
    # This one is always indexed with a component's name, which `role_input_digests` resolves.
    del variable_definitions["kubeforge_flags"]
    unit_template = _variable_names_in_files([resources.path("templates/service.j2")])
    direct_variables = {
        role.name: unit_template
        | _variable_names_in_files(
            file
            for subdirectory in ("tasks", "vars", "defaults", "templates")
            for file in role.glob(f"{subdirectory}/*")
        )
        for role in resources.path("roles").iterdir()
        if role.is_dir()
    }
    direct_variables[ALL_ROLES] = (
        _variable_names_in_files([resources.path("playbooks/site.yml")]) | direct_variables[_RESTARTS_OTHERS]
    )
    for names in direct_variables.values():
        pending_names = list(names)
        while pending_names:
            added_names = variable_definitions.get(pending_names.pop(), set()) - names
            names |= added_names
            pending_names += added_names
    return {role: frozenset(names) for role, names in direct_variables.items()}


def role_input_digests(generated: Mapping[str, Any], state_root: Path) -> dict[str, dict[str, str]]:
    """Return each machine's digests by role, from the generated Ansible inventory.

    A machine whose variables have the user's own templates gets none, because those can read anything.
    """
    root = msgspec.json.encode(str(state_root))[1:-1]

    def digest(value: Any) -> str:
        # `plan` works on a copy of the state, in another directory.
        try:
            encoded_value = msgspec.json.encode(value, order="sorted", enc_hook=str)
        except TypeError:  # The user's own variables can have numbers as keys.
            encoded_value = repr(value).encode()
        return hashlib.sha256(encoded_value.replace(root, b"")).hexdigest()[:32]

    cluster, hosts = generated["all"]["vars"], generated["all"]["hosts"]
    groups = {name: group["hosts"] for name, group in generated["all"]["children"].items()}
    cluster_digests = {name: digest(value) for name, value in cluster.items()}
    for component, flags in cluster["kubeforge_component_flags"].items():
        cluster_digests[f"kubeforge_flags['{component}']"] = digest(flags)
    for group, members in groups.items():
        cluster_digests[f"groups.{group}"] = digest(
            [(name, hosts[name]["kubeforge_address"]) for name in members]
        )
    result = {}
    for machine, host_vars in hosts.items():
        variables = {key: value for key, value in host_vars.items() if key not in _DECODED}
        custom_variables = {
            key: value for key, value in variables.items() if not key.startswith(("kubeforge_", "ansible_"))
        }
        if re.search(r"{[{%]", str(custom_variables)):
            continue
        values = cluster_digests | {name: digest(value) for name, value in variables.items()}
        result[machine] = {
            role: digest({name: values[name] for name in values.keys() & names})
            for role, names in role_variable_dependencies().items()
        }
        host_groups = [group for group, members in groups.items() if machine in members]
        result[machine][ALL_ROLES] = digest(
            [result[machine][ALL_ROLES], release.release_name(), host_groups, custom_variables]
        )
    return result
