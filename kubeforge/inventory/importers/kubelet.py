"""Imports a KubeletConfiguration and the kubelet flags of each machine; pure."""

import ipaddress
from collections.abc import Iterable, Sequence
from typing import Any

from control_plane.component_base import kubelet_configuration as upstream
from control_plane.component_base.flag_tables import kubelet as command_line
from kubeforge.config import kubelets, schema
from kubeforge.inventory.importers import flags
from kubeforge.inventory.importers.result import Imported, Settings, deep_merge, set_nested_value
from kubeforge.inventory.importers.tracking import TrackedValue

CONTAINERD = tuple(
    f"{scheme}{directory}/containerd/containerd.sock"
    for scheme in ("unix://", "")
    for directory in ("/run", "/var/run")
)
OWN_RESOLV_CONFS = ("/etc/resolv.conf", "/run/systemd/resolve/resolv.conf")
#: The values that every KubeForge kubelet has.
_BUILT_IN: dict[str, tuple[Any, ...]] = {
    "address": ("0.0.0.0",),
    "authentication.anonymous.enabled": (False,),
    "authentication.webhook.cacheTTL": ("0s", "2m0s"),
    "authentication.webhook.enabled": (True,),
    "authentication.x509.clientCAFile": ("/etc/kubernetes/pki/ca.crt",),
    "authorization.mode": ("Webhook",),
    "authorization.webhook.cacheAuthorizedTTL": ("0s", "5m0s"),
    "authorization.webhook.cacheUnauthorizedTTL": ("0s", "30s"),
    "healthzBindAddress": ("127.0.0.1",),
    "healthzPort": (10248,),
    "port": (10250,),
    "registerNode": (True,),
    "resolvConf": OWN_RESOLV_CONFS,
    "rotateCertificates": (True,),
    "serverTLSBootstrap": (True,),
    "staticPodPath": ("/etc/kubernetes/manifests",),
    "tlsMinVersion": ("VersionTLS12",),
}
Machine = tuple[dict[str, Any], list[flags.Argument]]
"""A machine's variables and the arguments of its kubelet."""


def import_configuration(document: TrackedValue, result: Imported) -> Settings:
    """Return the variable `kubelet` for a KubeletConfiguration, and set its cluster-wide settings."""
    result.copy_scalar_setting("cgroup_driver", document["cgroupDriver"], only=("systemd", "cgroupfs"))
    result.copy_scalar_setting("cluster_domain", document["clusterDomain"])
    import_runtime_endpoint(document["containerRuntimeEndpoint"], result)
    for server in document["clusterDNS"].items()[:1]:
        import_dns_address(server, result)
    for path, values in _BUILT_IN.items():
        document[path].accept_if_one_of(*values)
    kubelet_settings: Settings = {}
    for key, entry in document.entries().items():
        name = upstream.FIELDS.get(key, "")
        if key in kubelets.MANAGED_FIELDS or not entry:
            continue
        if entry.value == "0s" or (key == "logging" and is_unset(entry.value)):
            entry.read_whole_value()
        elif key == "reservedMemory":
            nodes = {
                node["numaNode"].read_text() or "0": node["limits"].read_whole_value()
                for node in entry.items()
            }
            set_nested_value(kubelet_settings, name, nodes)
        elif name in kubelets.KubeletSettings.__struct_fields__:
            kubelet_settings[name] = entry.read_whole_value()
        elif problem := next(kubelets.raw_field_errors(key, entry.value, document.value), ""):
            entry.reject(problem)
        else:
            kubelet_settings.setdefault("config", {})[key] = entry.read_whole_value()
    return kubelet_settings


def is_unset(value: Any) -> bool:
    """Return whether a value holds only the zero values that kubeadm writes for unset fields."""
    return (
        all(map(is_unset, value.values())) if isinstance(value, dict) else not value or value in ("0", "0s")
    )


def import_runtime_endpoint(socket: TrackedValue, result: Imported) -> None:
    path = socket.read_text()
    if path and path not in CONTAINERD:
        result.set_setting("container_runtime.endpoint", f"unix://{path.removeprefix('unix://')}", socket)


def import_dns_address(source: TrackedValue, result: Imported) -> None:
    """Keep the address of the DNS Service. The Service CIDR must have been imported."""
    cidr = str(result.get("service_cidr") or schema.ClusterSettings().service_cidr).partition(",")[0]
    try:
        address, services = ipaddress.ip_address(source.read_text()), ipaddress.ip_network(cidr)
    except ValueError:
        source.reject("this is not an address in the Service CIDR")
        return
    if address not in services:
        source.reject("this is outside the Service CIDR; set dns.address if you run a node-local cache")
    elif address != services.network_address + 10:
        result.set_setting("dns.address", str(address), source)


def add_labels(variables: dict[str, Any], labels: Iterable[str]) -> None:
    for label in filter(None, labels):
        key, _, value = label.partition("=")
        variables.setdefault("kubeforge_node_labels", {})[key] = value


def add_taints(variables: dict[str, Any], taints: Iterable[str]) -> None:
    for taint in filter(None, taints):
        variables.setdefault("kubeforge_node_taints", []).append(taint)


def import_flags(machines: Sequence[Machine], result: Imported) -> None:
    """Import kubelet flags. A flag becomes cluster-wide only if every machine has it."""
    remaining_args = [_import_machine_flags(variables, args, result) for variables, args in machines]
    pairs = [{(item.name, item.value) for item in args} for args in remaining_args]
    common_flags = set.intersection(*pairs) if pairs else set()
    for argument in (item for args in remaining_args for item in args):
        if (argument.name, argument.value) in common_flags:
            flags.import_arguments(result, "kubelet", [argument])
        else:
            argument.reject("only some machines have this flag, and component_flags applies to all")
    if result.get("component_flags.kubelet.cloud-provider") == "external":
        result.notes.append(
            "The kubelets have cloud-provider: external, so nodes stay tainted until a cloud controller "
            "manager runs. List yours under addons, or remove the flag."
        )


def _import_machine_flags(
    variables: dict[str, Any], args: list[flags.Argument], result: Imported
) -> list[flags.Argument]:
    """Turn flags into variables of the machine, and return those that have no such variable."""
    unmapped_args, remaining_args = [], []
    for argument in args:
        if argument.name == "node-labels":
            add_labels(variables, argument.value.split(","))
        elif argument.name == "register-with-taints":
            add_taints(variables, argument.value.split(","))
        elif argument.name == "config":
            argument.reject(
                f"{argument.value} would replace the whole configuration that KubeForge writes; "
                "put its fields into the variable kubelet"
            )
        elif argument.name != "node-ip":
            unmapped_args.append(argument)
        elif variables.setdefault("kubeforge_address", argument.value) != argument.value:
            argument.reject("the machine already has another address")
    kubelet_settings: Settings = {}
    for name, argument in flags.supported_arguments("kubelet", unmapped_args).items():
        fields = TrackedValue(
            command_line.to_configuration_fields(command_line.FLAG_SET.parse([f"--{name}={argument.value}"]))
        )
        kubelet_settings = deep_merge(kubelet_settings, import_configuration(fields, result))
        if not fields or any(fields.unread_values()):
            remaining_args.append(argument)
    if kubelet_settings:
        # Ansible replaces a variable of the group with the machine's, instead of merging them.
        variables["kubelet"] = deep_merge((result.variables | variables).get("kubelet", {}), kubelet_settings)
    return remaining_args
