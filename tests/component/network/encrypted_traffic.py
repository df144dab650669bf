"""Runs the node network's encryption, and captures the traffic between nodes."""

import asyncio
import socket
from typing import Any, cast

from control_plane.api.resources import NODES
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.lib.clock import RealClock
from control_plane.node.network import wireguard
from control_plane.node.network.agent import NetworkAgent, Settings
from tests.component.netns import Namespace, query_server
from tests.component.network.node_machines import CLUSTER_CIDRS, Machine

_ALL_PROTOCOLS = 3


class Api:
    """A fake API that accepts the nodes' patches of their own metadata."""

    def __init__(self, nodes: list[dict[str, Any]]) -> None:
        self.nodes = {node["metadata"]["name"]: node for node in nodes}

    async def patch(self, resource: object, name: str, patch: Any) -> None:
        self.nodes[name]["metadata"].update(patch["metadata"])


def reconcile(machine: Machine, api: Api, encrypted: wireguard.Encryption, mode: str) -> None:
    async def work() -> None:
        factory = SharedInformerFactory(cast(Client, api))
        settings = Settings(
            node_name=machine.name, cluster_cidrs=CLUSTER_CIDRS, mode=mode, cni_conf_dir=str(machine.folder)
        )
        may_start_pods = asyncio.Event()
        may_start_pods.set()
        agent = NetworkAgent(factory, settings, RealClock(), may_start_pods, encrypted)
        for node in api.nodes.values():
            factory.informer(NODES).lister.put(node)
        await agent.reconcile("sync")
        assert agent.not_ready_reason == ""

    machine.space.call(lambda: asyncio.run(work()))


def request_with_packet_capture(space: Namespace, pod: Namespace, address: str) -> tuple[list[str], bytes]:
    """The response that a pod gets, and all traffic captured on a machine's link meanwhile."""
    wire = space.call(lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ALL_PROTOCOLS)))
    with wire:
        wire.bind(("eth0", 0))
        response = pod.call(lambda: query_server(address, 8080))
        wire.setblocking(False)
        captured = b""
        while True:
            try:
                captured += wire.recv(65536)
            except BlockingIOError:
                return response, captured
