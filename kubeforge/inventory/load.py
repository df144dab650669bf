"""Loads and validates an inventory as a `model.Inventory`, reporting all errors at once.

Kubespray's group and variable names are accepted. Hosts in unrelated groups are ignored.
"""

import difflib
import functools
import ipaddress
import re
import socket
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors
from kubeforge.config import backups, decode, kubelets, network_plugins, schema
from kubeforge.inventory import (
    ansible_config,
    clouds,
    connection,
    former_names,
    hybrid,
    kubespray,
    labels_and_taints,
    local_pools,
    locator,
    members,
    model,
    plugin_values,
    pool_sizes,
    scalar_text,
    source_locations,
    text,
    validate,
    validate_provisioned,
    validate_text,
)
from kubeforge.inventory.importers import kubespray as kubespray_importer
from kubeforge.inventory.importers import result, ssh, tracking
from kubeforge.state import local as states
lazy from kubeforge.inventory import ansible_reader, ansible_variables

Resolve = Callable[[str], str]
KUBEFORGE_VARIABLES = ("kubeforge_address", "kubeforge_node_labels", "kubeforge_node_taints", "kubelet")
_HINT = "correct the inventory; nothing was changed"
_GROUP_TYPO_SIMILARITY, _VARIABLE_TYPO_SIMILARITY = 0.8, 0.88
"""The similarity at which a name counts as a typo. Kubespray's `kubelet_address` must stay below it."""


def resolve_hostname(name: str, version: int) -> str:
    """Resolve a host name, preferring the given IP family.

    Raises: OSError.
    """
    addresses = [str(info[4][0]) for info in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)]
    return min(addresses, key=lambda address: ipaddress.ip_address(address).version != version)


def load(
    source: Path | model.Sources, *, resolve: Resolve | None = None, strict: bool = True
) -> model.Inventory:
    """Read and validate an inventory.

    Without `strict`, the errors of `validate_text` are returned in `invalid_values` instead of raised.

    Raises: errors.ConfigError with every error found.
    """
    sources = source if isinstance(source, model.Sources) else model.Sources(paths=(str(source),))
    reader = open_reader(sources)
    inventory = _build_inventory(reader, sources, resolve)
    if reader.problems:
        raise errors.ConfigError(
            list(dict.fromkeys((*reader.problems, *(inventory.invalid_values if strict else ())))),
            hint=reader.hint or _HINT,
        )
    if strict:
        reject_invalid_values(inventory)
    return inventory


def reject_invalid_values(inventory: model.Inventory) -> None:
    """Raise errors.ConfigError if an inventory that was loaded without `strict` cannot be applied."""
    if inventory.invalid_values:
        raise errors.ConfigError(inventory.invalid_values, hint=_HINT)


def load_with_problems(path: Path) -> tuple[model.Inventory, list[str]]:
    """Read an inventory even if it is invalid, and return it with its errors."""
    sources = model.Sources(paths=(str(path),))
    reader = open_reader(sources)
    return _build_inventory(reader, sources, None), list(dict.fromkeys(reader.problems))


def _build_inventory(reader: Reader, sources: model.Sources, resolve_host: Resolve | None) -> model.Inventory:
    path = _state_anchor_path(sources.paths[0])
    reader.become_password = sources.become_password
    settings, raw = reader.decode_settings()
    resolve_host = resolve_host or functools.partial(
        resolve_hostname, version=settings.pod_cidr.first.version
    )
    reader.locator.are_machines_created = settings.provider in ("local", "libvirt")
    if not reader.locator.are_machines_created:
        reader.locator.defaults = ansible_config.read()
        reader.locator.state = states.ClusterState.for_inventory(path, settings.name)
    counts = {pool.name: pool.count for pool in pool_sizes.provider_pools(settings)}
    if clouds.is_cloud_provider(settings):
        inventory = _cloud_inventory(reader, path, settings, raw, resolve_host)
    else:
        machines = reader.build_machines(resolve_host)
        inventory = model.Inventory(
            path=path, settings=settings, machines=machines, others=reader.other_hosts
        )
        if settings.local.pools or settings.hosted_settings.pools:
            inventory = _with_pool_machines(reader, inventory)
    for name, problem in locator.endangered_files(inventory, sources):
        reader.add_problem((*reader.host_key_path(name), "ansible_connection"), problem)
    for problem in () if reader.problems else former_names.problems(inventory, reader.last_block_name):
        reader.add_problem((*source_locations.SETTINGS, "name"), problem)
    if not reader.problems:
        reader.problems += validate.validate_inventory(inventory, reader.locate_key)
        inventory = _with_invalid_values(reader, inventory, raw)
    settings = network_plugins.with_plugin_addon(
        inventory.settings, nodes=len(inventory.cluster), file_values=plugin_values.read(inventory)
    )
    has_dns_provider = tracking.TrackedValue(raw)["dns.provider"].value is not None
    return msgspec.structs.replace(
        inventory,
        settings=settings,
        counts=counts,
        unread=reader.unread_variables,
        prefers_dns_pods=network_plugins.needs_dns_pods(settings) and not has_dns_provider,
    )


def _with_invalid_values(
    reader: Reader, inventory: model.Inventory, raw_settings: Mapping[str, Any]
) -> model.Inventory:
    """Add the invalid free-text values, divided into errors and warnings."""
    values = validate_text.find_invalid_values(inventory, raw_settings)
    if not values:
        return inventory
    try:
        old_members = members.read(states.ClusterState.for_inventory(inventory.path, inventory.settings.name))
    except errors.StateError:
        old_members = {}  # The commands that need the record report this, and `state pull` must still run.
    is_tolerated = {}
    for value in values:
        location = f"{reader.locate_key(value.keys)}: "
        if not any(problem.startswith(location) for problem in reader.problems):  # One error is enough.
            is_tolerated[location + value.reason] = value.is_tolerated(old_members)
    return msgspec.structs.replace(
        inventory,
        invalid_values=tuple(line for line, is_allowed in is_tolerated.items() if not is_allowed),
        tolerated_values=tuple(line for line, is_allowed in is_tolerated.items() if is_allowed),
    )


def _with_pool_machines(reader: Reader, inventory: model.Inventory) -> model.Inventory:
    """Add the machines of local or libvirt pools."""
    reader.problems += validate_provisioned.local_pool_problems(inventory.settings, reader.locate_key)
    if reader.problems:
        return inventory
    state = states.ClusterState.for_inventory(inventory.path, inventory.settings.name)
    settings = pool_sizes.apply(inventory.settings, pool_sizes.read(state))
    try:
        planned_machines = local_pools.planned_machines(settings, inventory.machines, members.read(state))
    except ValueError as error:
        reader.add_problem((*source_locations.SETTINGS, settings.provider, "network"), str(error))
        return inventory
    pool_machines = tuple(reader.with_group_variables(machine) for machine in planned_machines)
    return msgspec.structs.replace(
        inventory, settings=settings, machines=(*inventory.machines, *pool_machines)
    )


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


def _state_anchor_path(first_source: str) -> Path:
    """Return the path next to which the state is stored: the file, or a name inside the directory."""
    if "," in first_source and not Path(first_source).exists():
        return Path("inventory").resolve()
    path = Path(first_source).resolve()
    return path / "inventory" if path.is_dir() else path


def _cloud_inventory(
    reader: Reader,
    path: Path,
    settings: schema.ClusterSettings,
    raw: Mapping[str, Any],
    resolve_host: Resolve,
) -> model.Inventory:
    """Build a cloud inventory from the planned machines, their addresses and the user's own workers."""
    for name, groups in reader.roles_by_machine.items():
        if groups != ("workers",):
            reader.add_problem(
                reader.host_key_path(name),
                (
                    f"with provider {settings.provider}, machines come from cloud.control_plane and "
                    f"cloud.pools, and your own machines can only be workers; remove {name} from "
                    f"{', '.join(groups) or 'all'}"
                ),
            )
    if "mode" not in (raw.get("network") or {}):
        # Machines of a cloud are never in one subnet.
        network = msgspec.structs.replace(settings.network, mode="vxlan")
        settings = msgspec.structs.replace(settings, network=network)
    if settings.provider == "aws" and "region" not in ((raw.get("backup") or {}).get("s3") or {}):
        backup = backups.with_default_region(settings.backup, settings.cloud.region)
        settings = msgspec.structs.replace(settings, backup=backup)
    if settings.monitoring.enabled:
        access_settings = msgspec.structs.replace(settings.cloud.access, metrics=True)
        settings = msgspec.structs.replace(
            settings, cloud=msgspec.structs.replace(settings.cloud, access=access_settings)
        )
    reader.problems += validate_provisioned.cloud_problems(settings, reader.locate_key)
    inventory = model.Inventory(path=path, settings=settings, machines=())
    if reader.problems:
        return inventory
    state = states.ClusterState.for_inventory(inventory.path, settings.name)
    settings = pool_sizes.apply(settings, pool_sizes.read(state))
    inventory = msgspec.structs.replace(inventory, settings=settings)
    outputs = clouds.read_outputs(state)
    machines = tuple(
        reader.with_group_variables(machine) for machine in clouds.planned_machines(settings, outputs)
    )
    external_machines = tuple(map(hybrid.mark_outside_cloud, reader.build_machines(resolve_host)))
    if reader.problems:
        return inventory
    inventory = msgspec.structs.replace(
        inventory, machines=(*machines, *external_machines), others=reader.other_hosts
    )
    return clouds.with_cloud_outputs(inventory, state, outputs)


class Reader:
    """Extracts KubeForge's settings and machines from a parsed inventory, and collects errors."""

    def __init__(self, reading: ansible_reader.AnsibleInventory) -> None:
        self._parsed_inventory = reading
        self.problems: list[str] = []
        self.hint = ""
        self.become_password: str | None = None
        self.unread_variables: dict[str, str] = {}
        """Variables that are set and have no effect, with advice."""
        self.unevaluable_variables: dict[str, str] | None = None
        """If it is set, it collects why variables cannot be evaluated, instead of `problems`."""
        self.last_block_name: str | None = None
        """The cluster's name by the last `kubeforge` block alone, if there are several."""
        self.locate_key = reading.locations.locate_key
        self.locator = locator.Locator(self.add_problem)
        self._kubelets_by_pool: dict[str, Any] = {}
        self._checked_variable_names: set[str] = set()
        self._variables_by_host: dict[str, ansible_variables.Variables] = {}
        self.roles_by_machine: dict[str, tuple[str, ...]] = {}
        """The KubeForge groups of each host."""
        kubespray_groups = set(kubespray.GROUPS)
        self._from_kubespray = any(group.replace("-", "_") in kubespray_groups for group in reading.groups)
        if self._from_kubespray:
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

    def _evaluate_or_report(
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
        variables = self._host_variables(host)
        if name in variables and self._evaluate_or_report(variables, name, ("all", "vars", name)) is None:
            variables.override(name, "")

    def drop_unevaluable_entries(self, host: str, name: str) -> None:
        """Report and remove the entries of a mapping that cannot be evaluated, so that the others can be."""
        variables = self._host_variables(host)
        if name not in variables or not isinstance(entries := variables.raw_value(name), Mapping):
            return
        kept_entries = {}
        for key, value in entries.items():
            variables.override(name, {key: value})
            if self._evaluate_or_report(variables, name, ("all", "vars", name)) is not None:
                kept_entries[key] = value
            elif self.unevaluable_variables is not None:
                self.unevaluable_variables[f"{name}.{key}"] = self.unevaluable_variables.pop(name)
        variables.override(name, kept_entries)

    def variable_names(self, host: str) -> list[str]:
        """The variables that a host has."""
        return list(self._host_variables(host))

    def evaluate_host_variables(self, host: str, names: Collection[str]) -> dict[str, Any]:
        """Evaluate the variables in `names`, skipping those that the host does not have."""
        return self._evaluate_variables(self._host_variables(host), names)

    def _evaluate_variables(
        self, variables: ansible_variables.Variables, names: Collection[str]
    ) -> dict[str, Any]:
        return {
            name: self._evaluate_or_report(variables, name, ("all", "vars", name))
            for name in names
            if name in variables
        }

    def decode_settings(self) -> tuple[schema.ClusterSettings, Mapping[str, Any]]:
        """Return the decoded settings and their raw values."""
        raw = self.raw_settings()
        decoded_settings = decode.decode(
            raw, schema.ClusterSettings, source_locations.SETTINGS, self.locate_key, self.problems
        )
        section = decoded_settings.provider if decoded_settings.is_hosted else "cloud"
        for pool in tracking.TrackedValue(raw)[f"{section}.pools"].items():
            self._kubelets_by_pool[pool["name"].read_text()] = pool["kubelet"].value
        return decoded_settings, raw if isinstance(raw, dict) else {}

    def raw_settings(self) -> Any:
        """Return the `kubeforge` variable, merged over the settings imported from kubespray."""
        global_variables = self._parsed_inventory.variables()
        self._reject_misspelled_variables(global_variables, ("all", "vars"))
        scope = self._settings_scope(global_variables)
        raw = {} if scope is None else self._evaluate_or_report(scope, "kubeforge", source_locations.SETTINGS)
        default_name = schema.ClusterSettings().name
        if self._from_kubespray and self.roles_by_machine and isinstance(raw, dict | None):
            imported_settings = self._kubespray_settings()
            if tracking.TrackedValue(raw)["dns.provider"].value == "external" and imported_settings.pop(
                "dns", None
            ):
                self.unread_variables["the DNS variables"] = "dns.provider is external"
            default_name = imported_settings.get("name", default_name)
            raw = result.deep_merge(imported_settings, raw or {})
        if scope is not None and len(scope.definitions("kubeforge")) > 1 and not self.problems:
            self.last_block_name = str(scope.last_definition_entry("kubeforge", "name") or default_name)
        return raw

    def tracked_variables(self, host: str, without: Collection[str]) -> tracking.TrackedValue:
        """Return a host's variables for an importer. Only those that it reads are evaluated."""
        variables = self._host_variables(host)
        content = {}
        for name in variables:
            if name not in without and variables.raw_value(name) is not None:
                unevaluated_value = variables.unevaluated_value(name)
                content[name] = "(not evaluated)" if unevaluated_value is None else unevaluated_value
        return tracking.TrackedValue(
            content,
            evaluate=lambda name: self._evaluate_or_report(
                variables, name, ("all", "vars", name), is_imported=True
            ),
        )

    def _kubespray_settings(self) -> result.Settings:
        """Import the variables of the first control-plane machine, and note all that have no effect."""

        def is_read_elsewhere(name: str) -> bool:
            return name.startswith(("ansible_", "kubeforge")) or name in (
                *KUBEFORGE_VARIABLES,
                *kubespray.MACHINE_VARIABLES,
            )

        first_machine = min(
            self.roles_by_machine, key=lambda name: "control_plane" not in self.roles_by_machine[name]
        )
        first_host_vars = self._host_variables(first_machine)
        imported_settings = kubespray_importer.import_kubespray_variables(
            self.tracked_variables(first_machine, set(filter(is_read_elsewhere, first_host_vars)))
        )
        self.unread_variables = imported_settings.unsupported | self.unread_variables
        for host in self.roles_by_machine:
            variables = self._host_variables(host)
            for name in variables:
                if name in self.unread_variables or is_read_elsewhere(name):
                    continue
                if name not in first_host_vars:
                    self.unread_variables[name] = ""
                elif variables.raw_value(name) is not first_host_vars.raw_value(name) and variables.raw_value(
                    name
                ) != first_host_vars.raw_value(name):
                    self.unread_variables[name] = (
                        f"{host} has another value than {first_machine}, whose value applies to all"
                    )
        settings: result.Settings = scalar_text.settle(imported_settings.settings, schema.ClusterSettings)
        return settings

    def _settings_scope(
        self, shared_variables: ansible_variables.Variables
    ) -> ansible_variables.Variables | None:
        """Return variables that have the `kubeforge` blocks. Any group may have one, but hosts must agree."""
        for location, owner in self._parsed_inventory.settings_outside(self.roles_by_machine):
            self.problems.append(
                f"{location}: these settings would have no effect, because {owner} is not part of the "
                "cluster's listed machines; move them to the group all, or remove them"
            )
        candidates = [self._host_variables(name) for name in self.roles_by_machine] or [shared_variables]
        scopes = {
            tuple(scope.definitions("kubeforge")): scope for scope in candidates if "kubeforge" in scope
        }
        if (shared_blocks := tuple(shared_variables.definitions("kubeforge"))) in scopes:
            scopes = {shared_blocks: shared_variables} | {
                blocks: scope for blocks, scope in scopes.items() if blocks != shared_blocks
            }
        if len(scopes) > 1:
            first, *others = (
                self._evaluate_or_report(scope, "kubeforge", source_locations.SETTINGS)
                for scope in scopes.values()
            )
            if any(other != first for other in others):
                self.problems += [
                    f"{location}: machines have different values, because only some get this block; settings "
                    "apply to the whole cluster, so set them for the group all"
                    for scope in scopes.values()
                    for block, location in scope.definitions("kubeforge").items()
                    if not all(block in blocks for blocks in scopes)
                ]
        return next(iter(scopes.values()), None)

    def _host_variables(self, host: str) -> Variables:
        if host not in self._variables_by_host:
            self._variables_by_host[host] = self._parsed_inventory.variables(host)
        return self._variables_by_host[host]

    def _reject_misspelled_variables(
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
                self._evaluate_or_report(variables, name, (*keys, name))
                self.add_problem(
                    (*keys, name), f"unknown variable; {decode.did_you_mean(name, KUBEFORGE_VARIABLES)}"
                )
            elif difflib.get_close_matches(name.lower(), valid_names, n=1, cutoff=_VARIABLE_TYPO_SIMILARITY):
                self._evaluate_or_report(variables, name, (*keys, name))
                self.add_problem(
                    (*keys, name), f"unknown variable; {decode.did_you_mean(name.lower(), valid_names)}"
                )

    def _machine_variables(
        self, variables: ansible_variables.Variables, host_keys: source_locations.Keys
    ) -> dict[str, Any]:
        """Return a machine's connection and KubeForge variables, and all others unless from kubespray."""
        selected_variables: dict[str, Any] = {}
        for name in variables:
            if name in KUBEFORGE_VARIABLES or name.startswith("ansible_"):
                selected_variables[name] = self._evaluate_or_report(variables, name, (*host_keys, name))
            elif self._from_kubespray:
                if name in kubespray.MACHINE_VARIABLES:
                    selected_variables[name] = self._evaluate_or_report(variables, name, (*host_keys, name))
            elif name != "kubeforge" and (value := variables.unevaluated_value(name)) is not None:
                selected_variables[name] = value
        selected_variables = connection.normalize_aliases(selected_variables)
        if self.become_password is not None:
            selected_variables.setdefault("ansible_become_password", self.become_password)
        return selected_variables

    def with_group_variables(self, machine: model.Machine) -> model.Machine:
        """Apply the variables of `all` and its groups to a machine that no file lists."""
        self._parsed_inventory.add(machine.name, machine.groups)
        merged_variables = self._machine_variables(
            self._parsed_inventory.variables(machine.name), ("all", "vars")
        )
        if msgspec.structs.replace(machine, variables=merged_variables).is_admin_host:
            self.add_problem(("all", "vars", "ansible_connection"), locator.CREATED_MACHINES_NEED_SSH)
        of_pool = self._kubelets_by_pool.get(machine.labels.get(clouds.POOL_LABEL, ""))
        if of_pool and isinstance(of_groups := merged_variables.get("kubelet"), dict):
            merged_variables["kubelet"] = result.deep_merge(of_groups, of_pool)
            kubelet = self._decode_kubelet_settings(merged_variables, ("all", "vars"))
        else:
            kubelet = self._decode_kubelet_settings(merged_variables, ("all", "vars"))
            kubelet = kubelet if machine.kubelet == kubelets.KubeletSettings() else machine.kubelet
        for key in KUBEFORGE_VARIABLES:
            if key in merged_variables:
                self.add_problem(
                    ("all", "vars", key), f"{key} applies only to machines that you provide; remove it"
                )
        return msgspec.structs.replace(machine, variables=merged_variables, kubelet=kubelet)

    def _decode_kubelet_settings(
        self, merged_variables: dict[str, Any], host_keys: source_locations.Keys
    ) -> kubelets.KubeletSettings:
        field_keys = (*host_keys, "kubelet")
        return decode.decode(
            merged_variables.pop("kubelet", None),
            kubelets.KubeletSettings,
            field_keys,
            self.locate_key,
            self.problems,
        )

    def build_machines(self, resolve: Resolve) -> tuple[model.Machine, ...]:
        machines = [self._machine_without_address(name) for name in self.roles_by_machine]
        return self.locator.locate(machines, self.host_key_path, resolve)

    def build_machine(self, name: str, resolve: Resolve) -> model.Machine:
        return self.locator.locate([self._machine_without_address(name)], self.host_key_path, resolve)[0]

    def _machine_without_address(self, name: str) -> model.Machine:
        host_keys = self.host_key_path(name)
        variables = self._host_variables(name)
        self._reject_misspelled_variables(variables, host_keys)
        merged_variables = self._machine_variables(variables, host_keys)
        if self._from_kubespray:
            for kubespray_name, kubeforge_name in (
                ("node_labels", KUBEFORGE_VARIABLES[1]),
                ("node_taints", KUBEFORGE_VARIABLES[2]),
            ):
                if kubespray_name in merged_variables:
                    theirs = merged_variables.pop(kubespray_name)
                    ours = merged_variables.setdefault(kubeforge_name, theirs)
                    if isinstance(theirs, dict) and isinstance(ours, dict):
                        merged_variables[kubeforge_name] = theirs | ours
            addresses = kubespray.pop_machine_addresses(merged_variables)
            if addresses:
                merged_variables.setdefault("kubeforge_address", addresses)
            if kubespray.BASTION in self.hosts and "ansible_ssh_common_args" not in merged_variables:
                merged_variables["ansible_ssh_common_args"] = self._bastion_ssh_args(merged_variables)
        if self.locator.defaults:
            self.locator.defaults.apply(merged_variables)
            self.unread_variables |= self.locator.defaults.ignored
        self._reject_invalid_connection(merged_variables, host_keys)
        labels = labels_and_taints.parse_labels(
            self.add_problem, merged_variables.pop("kubeforge_node_labels", None), host_keys
        )
        taints = labels_and_taints.parse_taints(
            self.add_problem, merged_variables.pop("kubeforge_node_taints", None), host_keys
        )
        kubelet = self._decode_kubelet_settings(merged_variables, host_keys)
        return model.Machine(
            name=name,
            address="",
            groups=self.roles_by_machine[name],
            variables=merged_variables,
            labels=labels,
            taints=taints,
            kubelet=kubelet,
        )

    def _reject_invalid_connection(
        self, merged_variables: dict[str, Any], host_keys: source_locations.Keys
    ) -> None:
        """Reject connection variables that Ansible parsed differently than the user intended."""
        for name in ("ansible_host", "ansible_user", "ansible_port"):
            value = str(merged_variables.get(name) or "")
            if re.search(r"\s[#;]", value):
                self.add_problem(
                    (*host_keys, name), f"{value!r}: a value in [group:vars] cannot be followed by a comment"
                )
                del merged_variables[name]
            elif lookalike := text.name_lookalike(value):
                self.add_problem((*host_keys, name), f"{value!r} contains {lookalike}; remove it")
                del merged_variables[name]
            elif name == "ansible_port" and value and not value.isdecimal():
                self.add_problem((*host_keys, name), f"{value!r} is not a port number")
                del merged_variables[name]

        plugin = str(merged_variables.get("ansible_connection") or "ssh").rpartition(".")[2]
        if plugin not in ("ssh", "smart", "paramiko", "paramiko_ssh", "local"):
            self.add_problem(
                (*host_keys, "ansible_connection"),
                f"KubeForge connects with ssh or local, not {plugin}; remove this variable",
            )

    def _bastion_ssh_args(self, machine: Mapping[str, Any]) -> str:
        """Return the SSH arguments for kubespray's bastion, from the variables that its roles use."""
        bastion = self._host_variables(kubespray.BASTION)
        names = [name for name in ("ansible_host", "ansible_user", "ansible_port") if name in bastion]
        host = {
            name: self._evaluate_or_report(bastion, name, (*self.host_key_path(kubespray.BASTION), name))
            for name in names
        }
        return ssh.bastion_ssh_args(
            str(host.get("ansible_host") or kubespray.BASTION),
            str(host.get("ansible_user") or "root"),
            host.get("ansible_port"),
            str(machine.get("ansible_ssh_private_key_file") or ""),
        )
