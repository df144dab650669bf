"""Builds the machines of a parsed inventory from the variables of their hosts and groups."""

import re
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from kubeforge.config import decode, kubelets
from kubeforge.inventory import (
    clouds,
    connection,
    kubespray,
    labels_and_taints,
    locator,
    model,
    source_locations,
    text,
)
from kubeforge.inventory.importers import result, ssh
from kubeforge.inventory.reader import KUBEFORGE_VARIABLES, Reader
lazy from kubeforge.inventory import ansible_variables

type Resolve = Callable[[str], str]


def build_machines(reader: Reader, resolve: Resolve) -> tuple[model.Machine, ...]:
    machines = [_machine_without_address(reader, name) for name in reader.roles_by_machine]
    return reader.locator.locate(machines, reader.host_key_path, resolve)


def build_machine(reader: Reader, name: str, resolve: Resolve) -> model.Machine:
    return reader.locator.locate([_machine_without_address(reader, name)], reader.host_key_path, resolve)[0]


def with_group_variables(reader: Reader, machine: model.Machine) -> model.Machine:
    """Apply the variables of `all` and its groups to a machine that no file lists."""
    reader.parsed_inventory.add(machine.name, machine.groups)
    merged_variables = _machine_variables(
        reader, reader.parsed_inventory.variables(machine.name), ("all", "vars")
    )
    if msgspec.structs.replace(machine, variables=merged_variables).is_admin_host:
        reader.add_problem(("all", "vars", "ansible_connection"), locator.CREATED_MACHINES_NEED_SSH)
    of_pool = reader.kubelets_by_pool.get(machine.labels.get(clouds.POOL_LABEL, ""))
    if of_pool and isinstance(of_groups := merged_variables.get("kubelet"), dict):
        merged_variables["kubelet"] = result.deep_merge(of_groups, of_pool)
        kubelet = _decode_kubelet_settings(reader, merged_variables, ("all", "vars"))
    else:
        kubelet = _decode_kubelet_settings(reader, merged_variables, ("all", "vars"))
        kubelet = kubelet if machine.kubelet == kubelets.KubeletSettings() else machine.kubelet
    for key in KUBEFORGE_VARIABLES:
        if key in merged_variables:
            reader.add_problem(
                ("all", "vars", key), f"{key} applies only to machines that you provide; remove it"
            )
    return msgspec.structs.replace(machine, variables=merged_variables, kubelet=kubelet)


def _machine_without_address(reader: Reader, name: str) -> model.Machine:
    host_keys = reader.host_key_path(name)
    variables = reader.host_variables(name)
    reader.reject_misspelled_variables(variables, host_keys)
    merged_variables = _machine_variables(reader, variables, host_keys)
    if reader.from_kubespray:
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
        if kubespray.BASTION in reader.hosts and "ansible_ssh_common_args" not in merged_variables:
            merged_variables["ansible_ssh_common_args"] = _bastion_ssh_args(reader, merged_variables)
    if reader.locator.defaults:
        reader.locator.defaults.apply(merged_variables)
        reader.unread_variables |= reader.locator.defaults.ignored
    _reject_invalid_connection(reader, merged_variables, host_keys)
    labels = labels_and_taints.parse_labels(
        reader.add_problem, merged_variables.pop("kubeforge_node_labels", None), host_keys
    )
    taints = labels_and_taints.parse_taints(
        reader.add_problem, merged_variables.pop("kubeforge_node_taints", None), host_keys
    )
    kubelet = _decode_kubelet_settings(reader, merged_variables, host_keys)
    return model.Machine(
        name=name,
        address="",
        groups=reader.roles_by_machine[name],
        variables=merged_variables,
        labels=labels,
        taints=taints,
        kubelet=kubelet,
    )


def _machine_variables(
    reader: Reader, variables: ansible_variables.Variables, host_keys: source_locations.Keys
) -> dict[str, Any]:
    """Return a machine's connection and KubeForge variables, and all others unless from kubespray."""
    selected_variables: dict[str, Any] = {}
    for name in variables:
        if name in KUBEFORGE_VARIABLES or name.startswith("ansible_"):
            selected_variables[name] = reader.evaluate_or_report(variables, name, (*host_keys, name))
        elif reader.from_kubespray:
            if name in kubespray.MACHINE_VARIABLES:
                selected_variables[name] = reader.evaluate_or_report(variables, name, (*host_keys, name))
        elif name != "kubeforge" and (value := variables.unevaluated_value(name)) is not None:
            selected_variables[name] = value
    selected_variables = connection.normalize_aliases(selected_variables)
    if reader.become_password is not None:
        selected_variables.setdefault("ansible_become_password", reader.become_password)
    return selected_variables


def _decode_kubelet_settings(
    reader: Reader, merged_variables: dict[str, Any], host_keys: source_locations.Keys
) -> kubelets.KubeletSettings:
    field_keys = (*host_keys, "kubelet")
    return decode.decode(
        merged_variables.pop("kubelet", None),
        kubelets.KubeletSettings,
        field_keys,
        reader.locate_key,
        reader.problems,
    )


def _reject_invalid_connection(
    reader: Reader, merged_variables: dict[str, Any], host_keys: source_locations.Keys
) -> None:
    """Reject connection variables that Ansible parsed differently than the user intended."""
    for name in ("ansible_host", "ansible_user", "ansible_port"):
        value = str(merged_variables.get(name) or "")
        if re.search(r"\s[#;]", value):
            reader.add_problem(
                (*host_keys, name), f"{value!r}: a value in [group:vars] cannot be followed by a comment"
            )
            del merged_variables[name]
        elif lookalike := text.name_lookalike(value):
            reader.add_problem((*host_keys, name), f"{value!r} contains {lookalike}; remove it")
            del merged_variables[name]
        elif name == "ansible_port" and value and not value.isdecimal():
            reader.add_problem((*host_keys, name), f"{value!r} is not a port number")
            del merged_variables[name]

    plugin = str(merged_variables.get("ansible_connection") or "ssh").rpartition(".")[2]
    if plugin not in ("ssh", "smart", "paramiko", "paramiko_ssh", "local"):
        reader.add_problem(
            (*host_keys, "ansible_connection"),
            f"KubeForge connects with ssh or local, not {plugin}; remove this variable",
        )


def _bastion_ssh_args(reader: Reader, machine: Mapping[str, Any]) -> str:
    """Return the SSH arguments for kubespray's bastion, from the variables that its roles use."""
    bastion = reader.host_variables(kubespray.BASTION)
    names = [name for name in ("ansible_host", "ansible_user", "ansible_port") if name in bastion]
    host = {
        name: reader.evaluate_or_report(bastion, name, (*reader.host_key_path(kubespray.BASTION), name))
        for name in names
    }
    return ssh.bastion_ssh_args(
        str(host.get("ansible_host") or kubespray.BASTION),
        str(host.get("ansible_user") or "root"),
        host.get("ansible_port"),
        str(machine.get("ansible_ssh_private_key_file") or ""),
    )
