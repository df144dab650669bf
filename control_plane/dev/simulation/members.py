"""The fleet's state for each simulated node and pod."""

import asyncio
import ipaddress
from functools import lru_cache

import msgspec

from control_plane.api import meta, v1
from control_plane.dev.simulation import nodes, pod
from control_plane.node.kubelet.node import lease


@lru_cache(2048)
def _parse_network(text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    return ipaddress.ip_network(text)


class Node(msgspec.Struct):
    """A simulated node with its pods by UID. ``task`` sends its heartbeats and is None while it is lost."""

    object: v1.Node
    pods: dict[str, Pod]
    used: set[str]
    task: asyncio.Task[None] | None = None
    keeper: lease.LeaseController | None = None
    next_address: int = 1

    @property
    def is_lost(self) -> bool:
        return meta.annotations_of(self.object).get(nodes.STATE_ANNOTATION) == nodes.LOST

    @property
    def internal_ip(self) -> str:
        addresses = (self.object.get("status") or {}).get("addresses") or ()
        return next((item["address"] for item in addresses if item["type"] == "InternalIP"), "")

    def allocate_pod_ip(self) -> str:
        """Allocates the next free IP of the pod CIDR, or of an unrouted range if there is none yet."""
        spec = self.object.get("spec") or {}
        network = _parse_network(spec.get("podCIDR") or nodes.FALLBACK_POD_NETWORK)
        for _ in range(network.num_addresses):
            self.next_address = self.next_address % max(1, network.num_addresses - 2) + 1
            address = str(network[self.next_address])
            if address not in self.used:
                break
        self.used.add(address)
        return address


class Pod(msgspec.Struct):
    """A Pod object with its simulation, its node and the time of its next transition."""

    object: v1.Pod
    machine: pod.SimulatedPod
    node: Node
    wake: float = 0.0
    rejected: bool = False
