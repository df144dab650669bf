"""Reads other installers' files for `kubeforge init --from`, and passes them to the importers."""

import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from kubeforge import errors
from kubeforge.inventory import (
    connection,
    kubespray,
    machine_reader,
    model,
    settings_reader,
    text,
    yaml_reader,
)
from kubeforge.inventory.importers import (
    corefile,
    k0sctl,
    k3s_ansible,
    k3s_config,
    k3s_roles,
    kubeadm,
    tunnels,
)
from kubeforge.inventory.importers.result import NOT_COPIED, Imported, format_taint
from kubeforge.inventory.reader import Reader, open_reader

_DOCUMENTS = {"kubeadm": (kubeadm.convert, kubeadm.KINDS), "k0sctl": (k0sctl.convert, k0sctl.KINDS)}
KINDS = ("kubespray", "k3s", "k3s-ansible", "rke2", "rke2-ansible", *_DOCUMENTS)
_SECRET_KEYS = ("password", "passphrase", "token", "secret_key", "secret_access_key")


def import_installer_file(kind: str, sources: model.Sources) -> Imported:
    """Import the file of one of `KINDS`, without its passwords.

    Raises: errors.ConfigError when it cannot be read, or is of another kind.
    """
    path = Path(sources.paths[0])
    if kind in _DOCUMENTS:
        result = _import_documents(kind, path)
    elif kind in ("k3s", "rke2"):
        result = _import_k3s_config(path, _product(kind))
    else:
        result = _import_inventory(kind, sources)
    tunnels.note_addresses(result)
    return result


def _product(kind: str) -> k3s_roles.Product:
    return "rke2" if kind.startswith("rke2") else "k3s"


def _import_documents(kind: str, path: Path) -> Imported:
    importer, kinds = _DOCUMENTS[kind]
    documents = yaml_reader.read_all_documents(path)
    document_kinds = {
        str(document.get("kind")).lower() for document in documents if isinstance(document, dict)
    }
    if document_kinds.isdisjoint(map(str.lower, kinds)):
        raise errors.ConfigError(
            [f"{path}: not a {kind} file: none of its documents is a {' or '.join(kinds)}"]
        )
    return importer(documents)


def _import_k3s_config(path: Path, product: k3s_roles.Product) -> Imported:
    """Import config.yaml with its drop-in files and the files it names. `path` can also be a directory."""
    try:
        if path.is_dir():
            path = path.with_suffix("") if path.suffix == ".d" else path / "config.yaml"
        directory = Path(f"{path}.d")
        entries = sorted(directory.iterdir()) if directory.is_dir() else []
        files = [file for file in entries if file.suffix.lower() in (".yaml", ".yml") and not file.is_dir()]
        if path.exists() or not files:
            files.insert(0, path)
    except OSError as error:
        raise errors.ConfigError([f"{error.filename}: cannot be read: {error.strerror}"]) from error
    contents = [_read_only_document(file) for file in files]
    for file, content in zip(files, contents, strict=True):
        if reason := k3s_config.wrong_file_reason(content, product):
            raise errors.ConfigError([f"{file}: not a configuration file of {product}: {reason}"])
    return k3s_config.convert(k3s_config.merge(contents), _MachineFiles(path.parent, product), product)


class _MachineFiles:
    """Finds a k3s machine's files: at their paths on that machine, and else only in the copied directory."""

    def __init__(self, directory: Path, product: k3s_roles.Product) -> None:
        self._directory, self._original = directory, Path("/etc/rancher", product)

    def _find(self, name: str) -> Path | None:
        path = Path(os.path.normpath(name))
        if path.is_relative_to(self._original):
            path = self._directory / path.relative_to(self._original)
        elif self._directory.resolve() != self._original.resolve():
            path = self._directory / path.name
        return path if os.path.isfile(path) else None

    def text(self, path: str, /) -> str | None:
        return _read_text(file) if (file := self._find(path)) else None

    def document(self, path: str, /) -> Any:
        return _read_only_document(file) if (file := self._find(path)) else None


def _read_text(path: Path, decode: Callable[[bytes, str], str] = text.decode) -> str:
    try:
        return decode(path.read_bytes(), str(path))
    except OSError as error:
        raise errors.ConfigError([f"{path}: cannot be read: {error.strerror}"]) from error


def _read_only_document(path: Path) -> Any:
    documents = [document for document in yaml_reader.read_all_documents(path) if document is not None]
    if len(documents) > 1:
        raise errors.ConfigError(
            [f"{path}: has {len(documents)} YAML documents, and k3s and RKE2 read only the first"],
            hint="merge them, or remove the others",
        )
    return documents[0] if documents else {}


def _import_inventory(kind: str, sources: model.Sources) -> Imported:
    path = sources.paths[0]
    skipped_parts: list[str] = []
    reader = open_reader(sources, skipped_parts)
    unevaluable: dict[str, str] = {}
    reader.unevaluable_variables = unevaluable
    result = _import_kubespray(reader) if kind == "kubespray" else _import_k3s(reader, _product(kind))
    result.unsupported |= {name: f"cannot be evaluated: {reason}" for name, reason in unevaluable.items()}
    # Ansible accepts these, so they are only reported.
    problems = list(dict.fromkeys((*skipped_parts, *reader.problems)))
    result.unsupported |= dict.fromkeys(problems, "")
    if not result.groups["control_plane"]:
        group = "kube_control_plane" if kind == "kubespray" else "server or master"
        raise errors.ConfigError(
            [f"{path}: not a {kind} inventory: no host is in the group {group}", *problems],
            hint="" if kind == "kubespray" else f"for a config.yaml, use --from {_product(kind)}",
        )
    _remove_secrets(result.settings, "kubeforge", result)
    _hoist_shared_variables(result)
    return result


def add_corefile(path: Path, result: Imported) -> None:
    """Add a Corefile, or CoreDNS's ConfigMap. Raises: errors.ConfigError when it cannot be read."""
    content = _read_text(path, text.decode_yaml)
    if re.search(r'kind"?: "?ConfigMap', content):
        for document in yaml_reader.read_all_documents(path):
            for config_map in (document.get("items") if isinstance(document, dict) else None) or [document]:
                corefile.add_config_map(config_map, result)
    else:
        corefile.add(content, result)


def _import_kubespray(reader: Reader) -> Imported:
    result = Imported(settings=settings_reader.raw_settings(reader))
    result.unsupported, result.notes = dict(reader.unread_variables), reader.import_notes
    result.groups = {group: {} for group in model.GROUPS}
    for name, groups in reader.roles_by_machine.items():
        variables = _machine_variables(
            machine_reader.build_machine(reader, name, lambda _: "")
        ) | _without_none(reader.evaluate_host_variables(name, ("kubelet",)))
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


def _import_k3s(reader: Reader, product: k3s_roles.Product = "k3s") -> Imported:
    reader.problems.clear()  # So far it has only the groups that look like misspellings of ours.
    candidates, roles = {}, {}
    for name, groups in reader.hosts.items():
        for variable in ("k3s_node_ip", "flannel_iface"):  # By default they need the machine's facts.
            reader.blank_if_unevaluable(name, variable)
        for variable in dict.fromkeys((*k3s_roles.FILES["server"], *k3s_roles.FILES["agent"])):
            reader.drop_unevaluable_entries(name, variable)
        ssh = [variable for variable in reader.variable_names(name) if variable.startswith("ansible_")]
        candidates[name] = ssh, reader.tracked_variables(name, without=ssh)
        roles[name] = k3s_roles.role_of(candidates[name][1], groups, product)
    for name in roles:
        if k3s_roles.picks_its_own_server(reader.variable_names(name)):
            roles[name] = (roles[name] or "agent") if "server" in roles.values() else "server"
    hosts = {
        name: k3s_ansible.Host(
            roles[name] == "server",
            connection.normalize_aliases(_without_none(reader.evaluate_host_variables(name, ssh))),
            variables,
        )
        for name, (ssh, variables) in candidates.items()
        if roles[name]
    }
    result = k3s_ansible.import_k3s_hosts(hosts, product)
    for name in (name for name, role in roles.items() if not role):
        result.unsupported[f"host {name}"] = "it is neither a server nor an agent"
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
