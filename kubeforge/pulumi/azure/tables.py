"""What `AzureCluster` writes into Azure's resources, without the SDK: rights, priorities, names. Pure."""

from __future__ import annotations

import hashlib
import itertools
import re
import typing
import uuid
from typing import Any

from kubeforge.pulumi import firewall

#: What the cloud-controller-manager does, within the cluster's resource group.
CONTROL_PLANE_ACTIONS = tuple(
    f"Microsoft.{resource}/{action}"
    for resource, actions in {
        "Compute/disks": "delete read write",
        "Compute/locations/DiskOperations": "read",
        "Compute/locations/operations": "read",
        # A disk is attached by a change of its machine, which names the machine's network interfaces too.
        "Compute/virtualMachines": "instanceView/read read write",
        "Network/loadBalancers": "delete read write",
        "Network/loadBalancers/backendAddressPools": "delete join/action read write",
        "Network/networkInterfaces": "join/action read",
        "Network/networkSecurityGroups": "read",
        "Network/networkSecurityGroups/securityRules": "delete read write",
        "Network/publicIPAddresses": "delete join/action read write",
        "Network/routeTables": "read",
        "Network/routeTables/routes": "delete read write",
        "Network/virtualNetworks": "joinLoadBalancer/action read",
        "Network/virtualNetworks/subnets": "join/action read",
    }.items()
    for action in actions.split()
)

#: What it does with a network that is in another group.
NETWORK_ACTIONS = tuple(
    one for one in CONTROL_PLANE_ACTIONS if one.startswith("Microsoft.Network/virtualNetworks/")
)

#: Of our rules: the cloud controller takes its own from 500 on, and what is left is closed by the last.
_FIRST_PRIORITY = 100
_FIRST_PEERS = 8
PROBES_PRIORITY = 499
LAST_PRIORITY = 4096
#: Ports of the table, in the order of their priorities: what is new goes to the end, eight there may be.
_PORTS = (
    ("tcp", firewall.SSH),
    ("tcp", firewall.API),
    ("tcp", 2379),
    ("tcp", 53),
    ("udp", 53),
    ("tcp", 10250),
    ("udp", firewall.VXLAN),
    ("tcp", 4443),
)
#: The rules for these ports come after all others.
_METRICS_PRIORITY = 460
_METRICS = tuple(
    itertools.product(
        (9100, 10257, 10269), ("control_plane", "workers"), ("control_plane", "workers", "nodes_from")
    )
)


def priority(rule: firewall.Rule) -> int:
    """From 100 to 477, the same for a rule whatever others there are: no change makes two of them meet."""
    if (key := (rule.first, rule.to, rule.source)) in _METRICS:
        return _METRICS_PRIORITY + _METRICS.index(key)
    roles, peers = typing.get_args(firewall.Role), typing.get_args(firewall.Peer)
    # Peers that came later stand behind all others, or the priorities of clusters that run would change.
    if rule.source in peers[:_FIRST_PEERS]:
        pair = roles.index(rule.to) * _FIRST_PEERS + peers.index(rule.source)
    else:
        pair = len(roles) * peers.index(rule.source) + roles.index(rule.to)
    return _FIRST_PRIORITY + pair * 8 + _PORTS.index((rule.protocol, rule.first))


def provider_id(machine: str) -> str:
    """Of a virtual machine's identifier: Azure gives the resource group in any case, nodes in the lower one.

    Source: sigs.k8s.io/cloud-provider-azure pkg/provider/azure_wrap.go (ConvertResourceGroupNameToLower).
    """
    return "azure://" + re.sub(r"(?<=/resourceGroups/)[^/]+", lambda found: found[0].lower(), machine)


def group_name(cluster: str, ssh_key: str) -> str:
    """Of the cluster's resource group. It stays with the disks that outlive the cluster, so the next cluster
    of the name, which has another key, takes another."""
    return f"kubeforge-{cluster}-{hashlib.sha256(ssh_key.strip().encode()).hexdigest()[:6]}"


def ports(rule: firewall.Rule) -> str:
    return str(rule.first) if rule.first == rule.last else f"{rule.first}-{rule.last}"


def sources(networks: list[Any]) -> dict[str, Any]:
    """Azure takes everybody only as the one network of a rule."""
    if len(networks) == 1:
        return {"source_address_prefix": networks[0]}
    return {"source_address_prefixes": networks}


def subscription(group: str) -> str:
    """Of a resource group's identifier, /subscriptions/<subscription>/resourceGroups/<name>."""
    return group.split("/")[2]


def role_name(group: str) -> str:
    """Unique within a tenant, as Azure wants names of roles; of a resource group's identifier, with a word
    behind it or without."""
    name = "/".join(group.split("/")[4:])
    return f"Cloud controller manager of {name} in {subscription(group)}"


def uuid_of(name: str) -> str:
    """The same one for the same name."""
    return str(uuid.uuid5(uuid.NAMESPACE_URL, name))
