"""Finds the options of k3s and RKE2 in the variables of the Ansible roles that install them; pure.

Source: the defaults and READMEs of k3s-io/k3s-ansible, PyratLabs/ansible-role-k3s (xanmanning.k3s),
rlex/ansible-role-k3s, lablabs/ansible-role-rke2 and rancherfederal/rke2-ansible.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Literal, Protocol

from kubeforge.inventory.importers.tracking import TrackedValue

Product = Literal["k3s", "rke2"]
Role = Literal["server", "agent"]

#: Also with the prefix `k3s_` or `rke2_`, in the plural, and with dashes.
_GROUPS = {
    "server": ("server", "master", "controller", "control_plane", "controlplane", "control_plane_node"),
    "agent": ("agent", "node", "worker", "worker_node"),
}
_GROUP_VARIABLES = {
    "server": ("server_group", "k3s_master_group", "rke2_servers_group_name"),
    "agent": ("agent_group", "k3s_agent_group", "rke2_agents_group_name"),
}
#: The variables with a command line.
ARGUMENTS = {
    "server": ("extra_server_args", "k3s_server_args", "k3s_server_extra_args", "k3s_master_extra_args"),
    "agent": ("extra_agent_args", "k3s_agent_args", "k3s_agent_extra_args", "k3s_node_extra_args"),
}
_SHARED_FILES = ("host_rke2_config", "group_rke2_config", "cluster_rke2_config", "rke2_config")
#: The variables with the content of config.yaml. In xanmanning.k3s, servers also get `k3s_agent`.
FILES = {
    "server": (
        *("server_config_yaml", "k3s_server", "k3s_agent", "k3s_master_extra_config"),
        *("k3s_master_additional_config", "rke2_server_options", *_SHARED_FILES),
    ),
    "agent": (
        *("agent_config_yaml", "k3s_agent", "k3s_agent_extra_config", "k3s_agent_additional_config"),
        *("rke2_agent_options", *_SHARED_FILES),
    ),
}
#: The variables with the address at which nodes reach the servers.
ENDPOINTS = (
    *("api_endpoint", "k3s_registration_address", "k3s_control_node_address", "k3s_master_ip"),
    *("rke2_api_ip", "rke2_kubernetes_api_server_host"),
)
_SINGLE_OPTIONS = {
    "cluster-init": ("k3s_etcd_datastore",),
    "disable": ("k3s_master_disable", "k3s_server_disable"),
    "disable-kube-proxy": ("disable_kube_proxy",),
    "https-listen-port": ("k3s_https_port", "k3s_master_port", "rke2_apiserver_dest_port"),
    "kubelet-arg": ("k3s_kubelet_extra_config", "k3s_kubelet_additional_config"),
    "node-ip": ("k3s_internal_ip",),
    "node-label": ("k8s_node_label",),
    "node-taint": ("rke2_{role}_node_taints",),
    "profile": ("rke2_cis_profile",),
    "tls-san": ("rke2_additional_sans",),
}


class Options(Protocol):
    """One source of options, by their names in config.yaml."""

    def __getitem__(self, option: str, /) -> TrackedValue: ...


@dataclass(frozen=True)
class OptionVariables:
    """The variables that hold one option each, such as `k3s_cluster_cidr` for `cluster-cidr`."""

    variables: TrackedValue
    product: Product
    role: Role

    def __getitem__(self, option: str, /) -> TrackedValue:
        usual_name = f"{self.product}_{option.replace('-', '_')}"
        other_names = (name.format(role=self.role) for name in _SINGLE_OPTIONS.get(option, ()))
        return first_set(self.variables, usual_name, f"{usual_name}s", *other_names)


def first_set(variables: TrackedValue, *names: str) -> TrackedValue:
    """Return the first of the variables that has a value."""
    return next(filter(None, (variables[name] for name in names)), variables[names[0]])


def role_of(variables: TrackedValue, groups: Collection[str], product: Product) -> Role | None:
    """Return what a host's groups or variables make it."""
    plain_groups = {
        group.lower().replace("-", "_").removeprefix(f"{product}_").removesuffix("s") for group in groups
    }

    def is_in_group(role: Role) -> bool:
        names = first_set(variables, *_GROUP_VARIABLES[role]).read_strings()
        return not (set(groups).isdisjoint(names) if names else plain_groups.isdisjoint(_GROUPS[role]))

    is_server = is_in_group("server")
    is_agent = is_in_group("agent") | variables["k3s_agent"].read_boolean()
    switch = first_set(variables, "k3s_control_node", "k3s_master")
    node_type = variables["rke2_type"].read_scalar(only=("server", "agent"))
    if switch.read_boolean() or is_server or node_type == "server":
        return "server"
    return "agent" if is_agent or switch or node_type or f"{product}_cluster" in groups else None


def picks_its_own_server(variable_names: Collection[str]) -> bool:
    """Return whether these are variables of xanmanning.k3s, whose first host is the server by default."""
    return not {"k3s_server", "k3s_release_version", "k3s_become", "k3s_state"}.isdisjoint(variable_names)
