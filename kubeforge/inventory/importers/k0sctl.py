"""Imports k0sctl's configuration; pure. Source: k0sctl's README and k0s's docs/configuration.md."""

from collections.abc import Sequence
from typing import Any

from kubeforge.config import schema
from kubeforge.inventory import model
from kubeforge.inventory.importers import flags, k0s_charts, kubelet, tunnels
from kubeforge.inventory.importers.result import (
    PROXY_MODES,
    VERSION_ADVICE,
    Imported,
    format_taint,
    set_nested_value,
)
from kubeforge.inventory.importers.ssh import bastion_ssh_args
from kubeforge.inventory.importers.tracking import TrackedValue

KINDS = ("Cluster", "ClusterConfig")
_ROLES = ("controller", "controller+worker", "single", "worker")
_COMPONENTS = {
    "api": "kube-apiserver",
    "controllerManager": "kube-controller-manager",
    "scheduler": "kube-scheduler",
    "storage.etcd": "etcd",
}
_ADVICE = {
    "spec.k0s.version": VERSION_ADVICE,
    "spec.network.provider": "set network.plugin, or use the built-in network",
    "spec.network.nodeLocalLoadBalancing": "nodes use the API's shared address",
    "spec.extensions": "list it under addons",
    "spec.images": "the components do not run from container images",
    "uploadBinary": "`up` always sends everything over SSH",
    "environment": "a proxy is set under http_proxy",
    "hooks": "run them with ansible",
    "files": "copy them with ansible",
}


def convert(documents: Sequence[Any]) -> Imported:
    """Import a k0sctl file. The k0s configuration is either embedded or a separate document."""
    result = Imported(groups={"control_plane": {}, "workers": {}})
    tracked_values: list[TrackedValue] = []
    machines = []
    for number, content in enumerate(documents, start=1):
        document = TrackedValue(content)
        kind = document["kind"].read_text()
        if kind.lower() not in map(str.lower, KINDS):
            if document:
                result.unsupported[f"document {number} ({kind or 'no kind'})"] = "list it under addons"
            continue
        tracked_values.append(document)
        document["apiVersion"].read_text()
        if kind.lower() == "clusterconfig":
            _import_k0s_config(document, result)
            continue
        result.copy_scalar_setting("name", document["metadata.name"])
        _import_k0s_config(document["spec.k0s.config"], result)
        for host in document["spec.hosts"].items():
            if host["reset"].read_boolean():
                host.reject("k0sctl removes this machine, because it has reset: true")
            else:
                machines.append(_import_host(host, result, tracked_values))
    kubelet.import_flags(machines, result)
    if len(result.groups["control_plane"]) > 1 and result.settings.pop("datastore", None):
        result.unsupported["spec.storage.type"] = "several control-plane machines need etcd"
    for document in tracked_values:
        result.record_unread_values(document, _ADVICE)
    return result


def _import_k0s_config(document: TrackedValue, result: Imported) -> None:
    for path in ("apiVersion", "kind", "metadata.name"):
        document[path].read_text()
    spec = document["spec"]
    result.copy_scalar_setting("api.host", spec["api.externalAddress"])
    result.copy_scalar_setting("api.port", spec["api.port"])
    result.extend_list_setting("api.extra_sans", spec["api.sans"].read_strings())
    _import_network(spec["network"], result)
    if spec["storage.type"].read_scalar(only=("etcd", "kine")) == "kine":
        set_nested_value(result.settings, "datastore", "sqlite")
    for path, component in _COMPONENTS.items():
        flags.import_arguments(result, component, flags.read(spec[f"{path}.extraArgs"]))
    result.set_setting(
        "addons", k0s_charts.charts_to_addons(spec["extensions.helm"]), spec["extensions.helm"]
    )


def _import_network(network: TrackedValue, result: Imported) -> None:
    is_dual = network["dualStack.enabled"].read_boolean()
    for setting, key in (("pod_cidr", "podCIDR"), ("service_cidr", "serviceCIDR")):
        cidr = network[key].read_text()
        if is_dual and (ipv6_cidr := network[f"dualStack.IPv6{key}"].read_text()):
            cidr = f"{cidr or getattr(schema.ClusterSettings(), setting)},{ipv6_cidr}"
        result.set_setting(setting, cidr, network[key])
    result.copy_scalar_setting("cluster_domain", network["clusterDomain"])
    result.copy_scalar_setting("proxy_mode", network["kubeProxy.mode"], only=PROXY_MODES)
    if network["kubeProxy.disabled"].read_boolean():
        set_nested_value(result.settings, "kube_proxy", False)
    is_calico = network["provider"].value == "calico"
    mtu = network["calico.mtu" if is_calico else "kuberouter.mtu"]
    result.set_setting("network.mtu", mtu.read_scalar() or None, mtu)
    if network["provider"].read_scalar(only=("custom",)):
        set_nested_value(result.settings, "network.plugin", "none")
    if is_calico:
        mode = network["calico.mode"].read_scalar(only=("vxlan", "ipip", "bird"))
        set_nested_value(result.settings, "network.mode", "routes" if mode == "bird" else "vxlan")
        if network["calico.wireguard"].read_boolean():
            set_nested_value(result.settings, "network.encryption", "wireguard")
    balancer_config = network["controlPlaneLoadBalancing"]
    if balancer_config["enabled"].read_boolean():
        balancer_config["type"].accept_if_one_of("Keepalived")
        for instance in balancer_config["keepalived.vrrpInstances"].items():
            result.copy_scalar_setting("api.vip_interface", instance["interface"])
            for address in instance["virtualIPs"].items():
                result.set_setting("api.vip", address.read_text().partition("/")[0], address)


def _import_host(host: TrackedValue, result: Imported, tracked_values: list[TrackedValue]) -> kubelet.Machine:
    """Import a machine. Its command lines are added to `tracked_values`."""
    role = host["role"].read_scalar(only=_ROLES) or "worker"
    variables = _connection_variables(host["ssh"] or host["openSSH"])
    set_nested_value(variables, "kubeforge_address", host["privateAddress"].read_text())
    if (interface := host["privateInterface"].read_text()) and not host["privateAddress"]:
        host["privateInterface"].reject(f"set this machine's kubeforge_address to its address on {interface}")
    tunnels.note_interface(interface, result)
    install_flags = TrackedValue(flags.parse_command_line(host["installFlags"]), host["installFlags"].name)
    extra_args = TrackedValue(
        flags.parse_command_line(install_flags["kubelet-extra-args"]),
        install_flags["kubelet-extra-args"].name,
    )
    tracked_values += [install_flags, extra_args]
    kubelet.add_labels(variables, install_flags["labels"].read_comma_separated())
    kubelet.add_taints(variables, install_flags["taints"].read_comma_separated())
    if role == "single":
        set_nested_value(result.settings, "datastore", "sqlite")
    if role == "single" or (
        role == "controller+worker"
        and host["noTaints"].read_boolean() | install_flags["no-taints"].read_boolean()
    ):
        variables.setdefault("kubeforge_node_taints", [])
    elif role == "controller+worker" or (role == "controller" and install_flags["taints"]):
        kubelet.add_taints(variables, [format_taint(model.CONTROL_PLANE_TAINT)])
    group, prefix = ("workers", "w") if role == "worker" else ("control_plane", "cp")
    result.add_machine(group, host["hostname"], prefix, variables)
    return variables, flags.read(extra_args)


def _connection_variables(ssh: TrackedValue) -> dict[str, Any]:
    variables: dict[str, Any] = {}
    set_nested_value(variables, "ansible_host", ssh["address"].read_text())
    set_nested_value(variables, "ansible_user", ssh["user"].read_text())
    set_nested_value(
        variables, "ansible_port", ssh["port"].read_scalar() if ssh["port"].read_text() != "22" else None
    )
    set_nested_value(variables, "ansible_ssh_private_key_file", ssh["keyPath"].read_text())
    bastion = ssh["bastion"]
    if bastion["address"]:
        variables["ansible_ssh_common_args"] = bastion_ssh_args(
            bastion["address"].read_text(),
            bastion["user"].read_text() or "root",
            bastion["port"].read_scalar(),
            bastion["keyPath"].read_text(),
        )
    return variables
