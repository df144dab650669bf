"""The groups and machine variables of a kubespray inventory; pure. `importers.kubespray` reads the rest.

Source: kubespray's inventory/sample, docs/ansible/vars.md and roles/kubespray_defaults.
"""

from typing import Any

GROUPS = {"kube_control_plane": "control_plane", "kube_master": "control_plane", "kube_node": "workers"}
"""Maps kubespray's groups, including the legacy name, to ours. `etcd` keeps its name."""
_ADDRESSES = {"IPv4": ("access_ip", "ip"), "IPv6": ("access_ip6", "ip6")}
"""A machine's address variables, in order of precedence."""
ADDRESSES = tuple(name for names in _ADDRESSES.values() for name in names)
MACHINE_VARIABLES = (*ADDRESSES, "node_labels", "node_taints")

DERIVED = {
    "kube_control_plane": ("kube-master",),
    "kube_node": ("kube-node",),
    "calico_rr": ("calico-rr",),
    "k8s_cluster": ("kube_control_plane", "kube_node", "calico_rr"),
}
"""Groups that kubespray fills from others (roles/dynamic_groups), so both `group_vars` apply."""
BASTION = "bastion"
"""The name of kubespray's jump host."""


def pop_machine_addresses(variables: dict[str, Any]) -> str:
    """Take a machine's addresses out of its variables: `192.0.2.1`, or with IPv6 `192.0.2.1,2001:db8::1`."""
    family_addresses = [
        next(filter(None, [variables.pop(name, None) for name in names]), "") for names in _ADDRESSES.values()
    ]
    return ",".join(map(str, filter(None, family_addresses))) if family_addresses[0] else ""


def kubeforge_group_name(name: str) -> str:
    """Return our name for a group; older inventories write `kube-master`."""
    return GROUPS.get(name.replace("-", "_"), name)
