"""An inventory that Ansible has parsed: the roles and variables of its hosts, and the errors found so far."""

import difflib
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from kubeforge import errors
from kubeforge.config import decode
from kubeforge.inventory import (
    kubespray,
    locator,
    model,
    source_locations,
)
from kubeforge.inventory.importers import tracking
lazy from kubeforge.inventory import ansible_reader, ansible_variables

KUBEFORGE_VARIABLES = ("kubeforge_address", "kubeforge_node_labels", "kubeforge_node_taints", "kubelet")
_GROUP_TYPO_SIMILARITY, _VARIABLE_TYPO_SIMILARITY = 0.8, 0.88
"""The similarity at which a name counts as a typo. Kubespray's `kubelet_address` must stay below it."""


def open_reader(sources: model.Sources, skipped_parts: list[str] | None = None) -> Reader:
    """Parse the inventory with Ansible. If `skipped_parts` is given, it gets what Ansible only warns about.

    Raises: errors.ConfigError when there is no such file, or Ansible cannot read it.
    """
    missing_paths = [path for path in sources.paths if "," not in path and not Path(path).exists()]
    if missing_paths:
        raise errors.ConfigError(
            [f"{path}: the inventory does not exist" for path in missing_paths],
            hint="create one with `kubeforge init`, or name yours with -i",
        )
    for path in map(Path, sources.paths):
        suffix = path.suffix.lower()
        if suffix in (".yml", ".yaml", ".json") and suffix != path.suffix and path.is_file():
            raise errors.ConfigError(
                [f"{path}: Ansible does not recognize the extension {path.suffix}, only {suffix}"],
                hint=f"rename the file to {path.with_suffix(suffix).name}",
            )
    return Reader(ansible_reader.AnsibleInventory(sources, skipped_parts))


class Reader:
    """What `settings_reader` and `machine_reader` read from, and report their errors to."""

    def __init__(self, reading: ansible_reader.AnsibleInventory) -> None:
        self.parsed_inventory = reading
        self.problems: list[str] = []
        self.hint = ""
        self.become_password: str | None = None
        self.unread_variables: dict[str, str] = {}
        """Variables that are set and have no effect, with advice."""
        self.import_notes: list[str] = []
        """What to check about the variables that were read from kubespray."""
        self.unevaluable_variables: dict[str, str] | None = None
        """If it is set, it collects why variables cannot be evaluated, instead of `problems`."""
        self.last_block_name: str | None = None
        """The cluster's name by the last `kubeforge` block alone, if there are several."""
        self.locate_key = reading.locations.locate_key
        self.locator = locator.Locator(self.add_problem)
        self.kubelets_by_pool: dict[str, Any] = {}
        self._checked_variable_names: set[str] = set()
        self._variables_by_host: dict[str, ansible_variables.Variables] = {}
        self.roles_by_machine: dict[str, tuple[str, ...]] = {}
        """The KubeForge groups of each host."""
        kubespray_groups = set(kubespray.GROUPS)
        self.from_kubespray = any(group.replace("-", "_") in kubespray_groups for group in reading.groups)
        if self.from_kubespray:
            reading.add_derived_groups(kubespray.DERIVED)
            self.hint = "KubeForge's settings belong under `kubeforge` in group_vars/all/kubeforge.yml"
        self.hosts = reading.hosts
        other_hosts = []
        for name, groups in self.hosts.items():
            role_groups = tuple(
                dict.fromkeys(
                    group for group in map(kubespray.kubeforge_group_name, groups) if group in model.GROUPS
                )
            )
            if role_groups or (not groups and name != "localhost"):
                self.roles_by_machine[name] = role_groups
            elif not self._report_misspelled_group(groups):
                other_hosts.append(name)
        self.other_hosts = tuple(other_hosts)

    def _report_misspelled_group(self, groups: tuple[str, ...]) -> bool:
        valid_names = (*model.GROUPS, *kubespray.GROUPS)
        for group in groups:
            if difflib.get_close_matches(group.lower(), valid_names, n=1, cutoff=_GROUP_TYPO_SIMILARITY):
                self.add_problem(
                    ("all", "children", group), f"unknown group; {decode.did_you_mean(group, valid_names)}"
                )
                return True
        return False

    def add_problem(self, keys: source_locations.Keys, reason: str) -> None:
        self.problems.append(f"{self.locate_key(keys)}: {reason}")

    def host_key_path(self, name: str) -> source_locations.Keys:
        groups = self.roles_by_machine.get(name)
        return ("all", "children", groups[0], "hosts", name) if groups else ("all", "hosts", name)

    def evaluate_or_report(
        self,
        variables: ansible_variables.Variables,
        name: str,
        keys: source_locations.Keys,
        *,
        is_imported: bool = False,
    ) -> Any:
        """Evaluate a variable. On failure, record the error and return None."""
        try:
            return variables.value(name, keys, is_imported=is_imported)
        except errors.ConfigError as error:
            if self.unevaluable_variables is not None:
                hints = [error.hint] if "vault" in error.hint else []
                self.unevaluable_variables[name] = "; ".join((*error.problems, *hints))
                return None
            self.problems += error.problems
            self.hint = error.hint
            return None

    def blank_if_unevaluable(self, host: str, name: str) -> None:
        """Make a variable empty if it cannot be evaluated, so that the variables that use it can be."""
        variables = self.host_variables(host)
        if name in variables and self.evaluate_or_report(variables, name, ("all", "vars", name)) is None:
            variables.override(name, "")

    def drop_unevaluable_entries(self, host: str, name: str) -> None:
        """Report and remove the entries of a mapping that cannot be evaluated, so that the others can be."""
        variables = self.host_variables(host)
        if name not in variables or not isinstance(entries := variables.raw_value(name), Mapping):
            return
        kept_entries = {}
        for key, value in entries.items():
            variables.override(name, {key: value})
            if self.evaluate_or_report(variables, name, ("all", "vars", name)) is not None:
                kept_entries[key] = value
            elif self.unevaluable_variables is not None:
                self.unevaluable_variables[f"{name}.{key}"] = self.unevaluable_variables.pop(name)
        variables.override(name, kept_entries)

    def variable_names(self, host: str) -> list[str]:
        """The variables that a host has."""
        return list(self.host_variables(host))

    def evaluate_host_variables(self, host: str, names: Collection[str]) -> dict[str, Any]:
        """Evaluate the variables in `names`, skipping those that the host does not have."""
        return self._evaluate_variables(self.host_variables(host), names)

    def _evaluate_variables(
        self, variables: ansible_variables.Variables, names: Collection[str]
    ) -> dict[str, Any]:
        return {
            name: self.evaluate_or_report(variables, name, ("all", "vars", name))
            for name in names
            if name in variables
        }

    def tracked_variables(self, host: str, without: Collection[str]) -> tracking.TrackedValue:
        """Return a host's variables for an importer. Only those that it reads are evaluated."""
        variables = self.host_variables(host)
        content = {}
        for name in variables:
            if name not in without and variables.raw_value(name) is not None:
                unevaluated_value = variables.unevaluated_value(name)
                content[name] = "(not evaluated)" if unevaluated_value is None else unevaluated_value
        return tracking.TrackedValue(
            content,
            evaluate=lambda name: self.evaluate_or_report(
                variables, name, ("all", "vars", name), is_imported=True
            ),
        )

    def host_variables(self, host: str) -> ansible_variables.Variables:
        if host not in self._variables_by_host:
            self._variables_by_host[host] = self.parsed_inventory.variables(host)
        return self._variables_by_host[host]

    def reject_misspelled_variables(
        self, variables: ansible_variables.Variables, keys: source_locations.Keys
    ) -> None:
        valid_names = ("kubeforge", *KUBEFORGE_VARIABLES)
        for name in variables:
            if name in valid_names or name in self._checked_variable_names:
                continue
            self._checked_variable_names.add(name)
            if name != name.lower() and name.lower().startswith(("ansible_", "kube_")):
                self.unread_variables[name] = (
                    f"variable names are case-sensitive; did you mean {name.lower()}?"
                )
            if name.startswith("kubeforge_"):
                self.evaluate_or_report(variables, name, (*keys, name))
                self.add_problem(
                    (*keys, name), f"unknown variable; {decode.did_you_mean(name, KUBEFORGE_VARIABLES)}"
                )
            elif difflib.get_close_matches(name.lower(), valid_names, n=1, cutoff=_VARIABLE_TYPO_SIMILARITY):
                self.evaluate_or_report(variables, name, (*keys, name))
                self.add_problem(
                    (*keys, name), f"unknown variable; {decode.did_you_mean(name.lower(), valid_names)}"
                )
