"""Reads other installers' files for `kubeforge init --from`, and passes them to the importers."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kubeforge import errors
from kubeforge.inventory import connection, kubespray, load, model, text, yaml_reader
from kubeforge.inventory.importers import corefile, k0sctl, k3s_ansible, kubeadm
from kubeforge.inventory.importers.result import NOT_COPIED, Imported, format_taint

_DOCUMENTS = {"kubeadm": (kubeadm.convert, kubeadm.KINDS), "k0sctl": (k0sctl.convert, k0sctl.KINDS)}
KINDS = ("kubespray", "k3s-ansible", *_DOCUMENTS)
#: The groups of k3s-ansible, of its versions before 2023, and of their forks, also with the prefix `k3s_`.
_K3S_GROUPS = {
    "server": ("server", "servers", "master", "masters"),
    "agent": ("agent", "agents", "node", "nodes", "worker", "workers"),
}
_SECRET_KEYS = ("password", "passphrase", "token", "secret_key", "secret_access_key")


def import_installer_file(kind: str, sources: model.Sources) -> Imported:
    """Import the file of one of `KINDS`, without its passwords.

    Raises: errors.ConfigError when it cannot be read, or is of another kind.
    """
    path = sources.paths[0]
    if kind in _DOCUMENTS:
        importer, kinds = _DOCUMENTS[kind]
        documents = yaml_reader.read_all_documents(Path(path))
        document_kinds = {
            str(document.get("kind")).lower() for document in documents if isinstance(document, dict)
        }
        if document_kinds.isdisjoint(map(str.lower, kinds)):
            raise errors.ConfigError(
                [f"{path}: not a {kind} file: none of its documents is a {' or '.join(kinds)}"]
            )
        return importer(documents)
    skipped_parts: list[str] = []
    reader = load.open_reader(sources, skipped_parts)
    unevaluable: dict[str, str] = {}
    reader.unevaluable_variables = unevaluable
    result = _import_kubespray(reader) if kind == "kubespray" else _import_k3s(reader)
    result.unsupported |= {name: f"cannot be evaluated: {reason}" for name, reason in unevaluable.items()}
    # Ansible accepts these, so they are only reported.
    problems = list(dict.fromkeys((*skipped_parts, *reader.problems)))
    result.unsupported |= dict.fromkeys(problems, "")
    if not result.groups["control_plane"]:
        group = "kube_control_plane" if kind == "kubespray" else "server or master"
        raise errors.ConfigError(
            [f"{path}: not a {kind} inventory: no host is in the group {group}", *problems]
        )
    _remove_secrets(result.settings, "kubeforge", result)
    _hoist_shared_variables(result)
    return result


def add_corefile(path: Path, result: Imported) -> None:
    """Add a Corefile, or CoreDNS's ConfigMap. Raises: errors.ConfigError when it cannot be read."""
    try:
        content = text.decode(path.read_bytes(), str(path))
    except OSError as error:
        raise errors.ConfigError([f"{path}: cannot be read: {error.strerror}"]) from error
    if re.search(r'kind"?: "?ConfigMap', content):
        for document in yaml_reader.read_all_documents(path):
            for config_map in (document.get("items") if isinstance(document, dict) else None) or [document]:
                corefile.add_config_map(config_map, result)
    else:
        corefile.add(content, result)


def _import_kubespray(reader: load.Reader) -> Imported:
    result = Imported(settings=reader.raw_settings())
    result.unsupported = dict(reader.unread_variables)
    result.groups = {group: {} for group in model.GROUPS}
    for name, groups in reader.roles_by_machine.items():
        variables = _machine_variables(reader.build_machine(name, lambda _: "")) | _without_none(
            reader.evaluate_host_variables(name, ("kubelet",))
        )
        sorted_groups = sorted(groups, key=lambda group: (group == "etcd", group))
        for group in sorted_groups:
            result.groups[group][name] = variables if group == sorted_groups[0] else {}
    if result.groups["etcd"].keys() == result.groups["control_plane"].keys():
        del result.groups["etcd"]  # Stacked etcd is the default.
    for name in reader.hosts:
        if not reader.roles_by_machine.get(name) and name != kubespray.BASTION:
            result.unsupported[f"host {name}"] = "it is in none of the cluster's groups"
    return result


def _machine_variables(machine: model.Machine) -> dict[str, Any]:
    variables = _without_none(machine.variables)
    addresses = ",".join(filter(None, (machine.address, machine.second)))
    if addresses and addresses != variables.get("ansible_host", machine.name):
        variables["kubeforge_address"] = addresses
    if machine.labels:
        variables["kubeforge_node_labels"] = dict(machine.labels)
    if machine.taints is not None:
        variables["kubeforge_node_taints"] = [format_taint(item) for item in machine.taints]
    return variables


def _without_none(variables: Mapping[str, Any]) -> dict[str, Any]:
    """Leave out the variables that could not be evaluated."""
    return {name: value for name, value in variables.items() if value is not None}


def _import_k3s(reader: load.Reader) -> Imported:
    hosts, other_variables = {}, {}
    reader.problems.clear()  # So far it has only the groups that look like misspellings of ours.
    for name, groups in reader.hosts.items():
        reader.blank_if_unevaluable(name, "k3s_node_ip")  # By default it needs the machine's facts.
        ssh = [variable for variable in reader.variable_names(name) if variable.startswith("ansible_")]
        variables = reader.tracked_variables(name, without=ssh)
        is_server, is_agent = (
            not set(groups).isdisjoint(
                variables[f"{role}_group"].read_strings() or (*names, *(f"k3s_{group}" for group in names))
            )
            for role, names in _K3S_GROUPS.items()
        )
        if is_server or is_agent:
            hosts[name] = k3s_ansible.Host(
                is_server,
                connection.normalize_aliases(_without_none(reader.evaluate_host_variables(name, ssh))),
                variables,
            )
        else:
            other_variables[f"host {name}"] = "it is neither a server nor an agent"
    result = k3s_ansible.import_k3s_hosts(hosts)
    result.unsupported |= other_variables
    return result


def _remove_secrets(value: Any, path: str, result: Imported) -> None:
    """Remove passwords, which may have come from a vault and must not be written as plain text."""
    if isinstance(value, list):
        for number, item in enumerate(value, start=1):
            _remove_secrets(item, f"{path}[{number}]", result)
    elif isinstance(value, dict):
        for key in list(value):
            if key in _SECRET_KEYS and value.pop(key):
                result.unsupported[f"{path}.{key}"] = NOT_COPIED
            _remove_secrets(value.get(key), f"{path}.{key}", result)


def _hoist_shared_variables(result: Imported) -> None:
    """Move the connection variables that all machines share to the group `all`, and remove passwords."""
    machines: dict[str, dict[str, Any]] = {}
    for hosts in result.groups.values():
        machines |= {name: variables for name, variables in hosts.items() if not machines.get(name)}
    for variables in machines.values():
        for secret in connection.SECRETS:
            if variables.pop(secret, None) is not None:
                result.unsupported[secret] = NOT_COPIED
    for key, value in list(next(iter(machines.values())).items()):
        is_shared = all(key in machine and machine[key] == value for machine in machines.values())
        if is_shared and key.startswith("ansible_") and key != "ansible_host":
            result.variables[key] = value
            for variables in machines.values():
                del variables[key]
