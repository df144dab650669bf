"""What the fleet knows of each node and pod."""

from __future__ import annotations

import asyncio
import ipaddress
from functools import lru_cache

import msgspec

from control_plane.api import meta
from control_plane.dev.simulation import nodes, pod
from control_plane.node.kubelet.node import lease


@lru_cache(2048)
def _network(text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    return ipaddress.ip_network(text)


class Node(msgspec.Struct):
    """``pods``: those on it by uid. ``task``: what keeps it, None while the node is lost."""

    object: meta.Object
    pods: dict[str, Pod]
    used: set[str]
    task: asyncio.Task[None] | None = None
    keeper: lease.LeaseKeeper | None = None
    next_address: int = 1

    @property
    def lost(self) -> bool:
        return meta.annotations_of(self.object).get(nodes.STATE) == nodes.LOST

    @property
    def address(self) -> str:
        found = (self.object.get("status") or {}).get("addresses") or ()
        return next((item["address"] for item in found if item["type"] == "InternalIP"), "")

    def new_address(self) -> str:
        """The next free one of the node's range; before it has one, of a range that nobody routes."""
        spec = self.object.get("spec") or {}
        network = _network(spec.get("podCIDR") or "198.18.0.0/15")
        for _ in range(network.num_addresses):
            self.next_address = self.next_address % max(1, network.num_addresses - 2) + 1
            address = str(network[self.next_address])
            if address not in self.used:
                break
        self.used.add(address)
        return address


class Pod(msgspec.Struct):
    object: meta.Object
    machine: pod.SimulatedPod
    node: Node
    wake: float = 0.0
    rejected: bool = False
