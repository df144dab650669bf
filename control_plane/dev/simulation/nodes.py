"""Describes simulated nodes (capacity, labels, taints, zone) and builds their Node objects."""

import ipaddress
import platform
import uuid
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Final

import msgspec

from control_plane import KUBERNETES_VERSION
from control_plane.api import quantity, v1
from control_plane.node.kubelet import machine as machines
from control_plane.node.kubelet.node import status as node_status

ZONE: Final = "topology.kubernetes.io/zone"
REGION: Final = "topology.kubernetes.io/region"
#: Setting this annotation to ``lost`` stops a node's Lease renewals and pod status updates.
STATE_ANNOTATION: Final = "simulation.kubeforge.io/state"
LOST: Final = "lost"
RUNTIME_VERSION: Final = "simulated://1.0"
_ADDRESSES = ipaddress.ip_network("10.112.0.0/16")
#: The pod addresses of a node that has no pod CIDR.
FALLBACK_POD_NETWORK: Final = "198.18.0.0/15"
#: The simulated ranges in addition to those of the cluster's Services and pods.
NETWORKS: Final = (str(_ADDRESSES), FALLBACK_POD_NETWORK)
_DEFAULT_CAPACITY: Final[Mapping[str, str]] = {
    "cpu": "8",
    "memory": "32Gi",
    "pods": "110",
    "ephemeral-storage": "100Gi",
}
_STANDARD_RESOURCES: Final = frozenset(_DEFAULT_CAPACITY)
_EFFECTS: Final = ("NoSchedule", "PreferNoSchedule", "NoExecute")


class Pool(msgspec.Struct, frozen=True, kw_only=True, rename="camel", forbid_unknown_fields=True):
    """A pool of identical nodes, named ``name-1``, ``name-2`` and so on.

    ``zones`` are assigned round-robin. ``taints`` have the form ``key=value:Effect``, as in
    ``--register-with-taints``.
    """

    name: str = "node"
    count: int = 1
    capacity: dict[str, str] = {}
    labels: dict[str, str] = {}
    taints: tuple[str, ...] = ()
    zones: tuple[str, ...] = ()


class Pools(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The contents of a node pool file."""

    pools: tuple[Pool, ...]


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """A node to register. ``number`` is its index across all pools."""

    name: str
    number: int
    capacity: Mapping[str, str]
    labels: Mapping[str, str]
    taints: Sequence[v1.Taint]


def parse_taint(text: str) -> v1.Taint:
    """Parses ``key=value:Effect``.

    Raises: ValueError.
    """
    pair, _, effect = text.rpartition(":")
    key, _, value = pair.partition("=")
    if not key or effect not in _EFFECTS:
        raise ValueError(f'taint "{text}": expected key=value:Effect, with one of {", ".join(_EFFECTS)}')
    return {"key": key, **({"value": value} if value else {}), "effect": effect}


def expand_pools(pools: Sequence[Pool]) -> Iterator[Machine]:
    """Expands pools into nodes. Raises: ValueError for an invalid capacity or taint."""
    number = 0
    for pool in pools:
        for name, amount in pool.capacity.items():
            if quantity.parse(amount) < 0:
                raise ValueError(f"capacity {name}={amount} is negative")
        taints = [parse_taint(text) for text in pool.taints]
        for index in range(pool.count):
            number += 1
            zone = {ZONE: pool.zones[index % len(pool.zones)]} if pool.zones else {}
            yield Machine(
                name=f"{pool.name}-{index + 1}",
                number=number,
                capacity={**_DEFAULT_CAPACITY, **pool.capacity},
                labels={**zone, **pool.labels},
                taints=taints,
            )


def node_status_input(
    name: str,
    address: str,
    capacity: Mapping[str, str],
    port: int,
    now: datetime,
    old_conditions: Sequence[v1.NodeCondition] = (),
) -> node_status.NodeStatusInput:
    """Builds the input from which the kubelet's code computes the node status."""
    full_capacity = {**_DEFAULT_CAPACITY, **capacity}
    identity = uuid.uuid5(uuid.NAMESPACE_DNS, name)
    return node_status.NodeStatusInput(
        name=name,
        addresses=(address,) if address else (),
        hostname=name,
        machine=machines.Machine(
            cpus=max(1, int(quantity.parse(full_capacity["cpu"]))),
            memory=int(quantity.parse(full_capacity["memory"])),
            swap=0,
            architecture=machines.architecture(),
            kernel=platform.release(),
            os_image="KubeForge simulation",
            machine_id=identity.hex,
            system_uuid=str(identity),
            boot_id=str(identity),
        ),
        max_pods=int(quantity.parse(full_capacity["pods"])),
        ephemeral_storage=int(quantity.parse(full_capacity["ephemeral-storage"])),
        reserved={},
        runtime_version=RUNTIME_VERSION,
        kubelet_version=KUBERNETES_VERSION,
        port=port,
        images=(),
        pressure={},
        ready_problems=(),
        now=now,
        old_conditions=old_conditions,
        extended={key: amount for key, amount in full_capacity.items() if key not in _STANDARD_RESOURCES},
    )


def build_node_status(status_input: node_status.NodeStatusInput) -> v1.NodeStatus:
    """Returns the node status, with a localhost address added for logs and exec."""
    result = node_status.build_node_status(status_input)
    result["addresses"] = [*result["addresses"], {"type": "InternalDNS", "address": "localhost"}]
    if not status_input.volumes_in_use:
        del result["volumesInUse"]
    return result


def build_node(machine: Machine, port: int, now: datetime, pod_network: str = "") -> v1.Node:
    """Builds the Node to register. Setting ``pod_network`` avoids waiting for pod CIDR allocation."""
    status_input = node_status_input(machine.name, node_address(machine.number), machine.capacity, port, now)
    result = node_status.build_node_object(status_input, machine.labels, machine.taints, {})
    spec = result["spec"]
    if pod_network:
        spec |= {"podCIDR": pod_network, "podCIDRs": [pod_network]}
    result["status"] = build_node_status(status_input)
    return result


def node_address(number: int) -> str:
    return str(_ADDRESSES[number % _ADDRESSES.num_addresses])


def pod_cidr_for_node(number: int, cluster: str, mask: int = 24) -> str:
    """Returns subnet ``number`` of the cluster CIDR, or an empty string if it is out of range."""
    network = ipaddress.ip_network(cluster)
    base_address = int(network.network_address) + number * (1 << (network.max_prefixlen - mask))
    if base_address > int(network.broadcast_address):
        return ""
    return f"{ipaddress.ip_address(base_address)}/{mask}"
