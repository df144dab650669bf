"""Imports the config.yaml of one k3s or RKE2 machine, with its drop-in files; pure.

Source: "Configuration Options" in k3s's documentation.
"""

import ipaddress
import re
from collections.abc import Iterable, Mapping
from typing import Any

from kubeforge.inventory.importers import k3s_ansible, k3s_named_files
from kubeforge.inventory.importers.k3s_roles import Product
from kubeforge.inventory.importers.result import Imported
from kubeforge.inventory.importers.tracking import TrackedValue, as_text

_EXAMPLE_ADDRESS = "192.0.2.11"
#: A file with `server` is an agent's, unless it has an option that only servers accept.
_SERVER_OPTION = re.compile(
    r"(cluster|service|etcd|datastore|write-kubeconfig|secrets-encryption|tls-san|advertise)(-.*)?"
    r"|kube-(apiserver|controller-manager|scheduler)-arg|flannel-backend|cni|ingress-controller"
    r"|disable(-(network-policy|kube-proxy|cloud-controller|etcd|apiserver|agent))?|agent-token"
)
_URL_HOST = re.compile(r"https://(?:\[([0-9a-fA-F:]+)\]|([\w.-]+))(?::\d+)?/?")


def wrong_file_reason(content: Any, product: Product) -> str:
    """Return why a document cannot be a config.yaml, or "" if it can."""
    inventory = f"for an Ansible inventory, use --from {product}-ansible"
    if not isinstance(content, dict):
        return f"it is not a mapping of options; {inventory}"
    if "apiVersion" in content:
        return f"it has an apiVersion; convert /etc/rancher/{product}/config.yaml"
    if content.keys() & {"mirrors", "configs"}:
        return "convert config.yaml, and the registries.yaml next to it is read too"
    has_groups = any(
        isinstance(item, dict) and item.keys() & {"hosts", "children"} for item in content.values()
    )
    if has_groups or (content and all("_" in str(key) for key in content)):
        return f"it has Ansible's groups or variables; {inventory}"
    return ""


def merge(files: Iterable[Mapping[Any, Any]]) -> dict[str, Any]:
    """Merge the files in order. The last value wins, unless its key ends with `+`, which appends it."""
    options: dict[str, Any] = {}
    for content in files:
        for key, value in content.items():
            name = str(key).removesuffix("+")
            if name != str(key) and options.get(name) is not None:
                options[name] = [*_as_list(options[name]), *_as_list(value)]
            else:
                options[name] = value
    return options


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def convert(options: Mapping[str, Any], files: k3s_named_files.Files, product: Product) -> Imported:
    """Import the merged options, with registries.yaml and the other files that they name."""
    file = TrackedValue(options)
    usual_path = f"/etc/rancher/{product}/registries.yaml"
    registries = files.document(as_text(options.get("private-registry")) or usual_path)
    if registries is not None:
        file["private-registry"].read_text()
    else:
        registries = files.document(usual_path)
    url = _URL_HOST.fullmatch(as_text(options.get("server")))
    joined_host = (url[1] or url[2]) if url else ""
    is_server = not joined_host or any(map(_SERVER_OPTION.fullmatch, options))
    hosts, notes = {}, ["The file describes one machine. Add the others, and ansible_user."]
    if not is_server:
        file["server"].read_text()
        hosts["cp1"] = k3s_ansible.Host(True, {"ansible_host": joined_host}, TrackedValue({}))
        notes = [
            f"This looks like an agent's file, so cp1 is its server, {joined_host}, and the cluster's "
            "settings are the defaults. To keep yours, convert the file of a server."
        ]
    elif joined_host:
        file["server"].reject(
            f"add {joined_host} to the group control_plane, or set api.vip or api.host if it is shared"
        )
    hosts["cp1" if is_server else "w1"] = k3s_ansible.Host(
        is_server,
        {"ansible_host": _ssh_address(options)},
        TrackedValue({}),
        file,
        TrackedValue(registries, "registries.yaml"),
        files,
    )
    result = k3s_ansible.import_k3s_hosts(hosts, product)
    if is_server and joined_host:
        result.settings["datastore"] = "etcd"
    if not options:
        notes.append("The files set no options, so the inventory has the defaults.")
    result.notes += notes
    return result


def _ssh_address(options: Mapping[str, Any]) -> str:
    for option in ("node-external-ip", "node-ip", "advertise-address"):
        for address in TrackedValue(options)[option].read_comma_separated():
            try:
                return str(ipaddress.ip_address(address))
            except ValueError:
                continue
    return _EXAMPLE_ADDRESS
