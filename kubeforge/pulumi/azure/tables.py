"""Rule priorities and names for `AzureCluster`, without the SDK. No I/O."""

import hashlib
import itertools
import re
import typing
import uuid
from typing import Any

from kubeforge.config import dns
from kubeforge.pulumi import firewall

#: Our rules start here. The cloud controller's start at 500, and a final rule denies everything else.
_FIRST_PRIORITY = 100
_FIRST_PEERS = 8
PROBES_PRIORITY = 499
LAST_PRIORITY = 4096
#: The firewall table's ports in priority order. Append new ones; at most eight fit.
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
_DNS_PRIORITY = 480
_DNS = tuple(itertools.product((dns.OWN_PORT,), ("tcp", "udp"), ("control_plane", "workers", "nodes_from")))


def rule_priority(rule: firewall.Rule) -> int:
    """Return a rule's priority, from 100 to 485. It is independent of other rules, so none collide."""
    port = rule.default_port or rule.first
    if (key := (port, rule.to, rule.source)) in _METRICS:
        return _METRICS_PRIORITY + _METRICS.index(key)
    if (dns_key := (port, rule.protocol, rule.source)) in _DNS:
        return _DNS_PRIORITY + _DNS.index(dns_key)
    roles, peers = typing.get_args(firewall.Role), typing.get_args(firewall.Peer)
    # Newer peers come after all others, so that the priorities in existing clusters do not change.
    if rule.source in peers[:_FIRST_PEERS]:
        pair = roles.index(rule.to) * _FIRST_PEERS + peers.index(rule.source)
    else:
        pair = len(roles) * peers.index(rule.source) + roles.index(rule.to)
    return _FIRST_PRIORITY + pair * 8 + _PORTS.index((rule.protocol, port))


def provider_id(machine: str) -> str:
    """Convert a VM's ID to a provider ID, with the resource group in lower case as Nodes have it.

    Source: sigs.k8s.io/cloud-provider-azure pkg/provider/azure_wrap.go (ConvertResourceGroupNameToLower).
    """
    return "azure://" + re.sub(r"(?<=/resourceGroups/)[^/]+", lambda match: match[0].lower(), machine)


def resource_group_name(cluster: str, ssh_key: str) -> str:
    """Return the name of the cluster's resource group.

    The group can outlive the cluster with its retained disks, so the name includes a hash of the SSH key.
    """
    return f"kubeforge-{cluster}-{hashlib.sha256(ssh_key.strip().encode()).hexdigest()[:6]}"


def rule_port_range(rule: firewall.Rule) -> str:
    return str(rule.first) if rule.first == rule.last else f"{rule.first}-{rule.last}"


def rule_source_arguments(networks: list[Any]) -> dict[str, Any]:
    """Return a rule's source arguments. Azure accepts "any address" only as a single prefix."""
    if len(networks) == 1:
        return {"source_address_prefix": networks[0]}
    return {"source_address_prefixes": networks}


def subscription_id_of(group: str) -> str:
    """Return the subscription in /subscriptions/<subscription>/resourceGroups/<name>."""
    return group.split("/")[2]


def role_name(group: str) -> str:
    """Return a role name that is unique in the tenant, from a resource group ID with optional suffix."""
    name = "/".join(group.split("/")[4:])
    return f"Cloud controller manager of {name} in {subscription_id_of(group)}"


def uuid_of(name: str) -> str:
    """Return a deterministic UUID for a name."""
    return str(uuid.uuid5(uuid.NAMESPACE_URL, name))
