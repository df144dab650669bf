"""Which processors and which memory containers may use: all of them, unless a policy parts the machine.

``control_plane.node.kubelet.managers`` has one that does.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import msgspec

from control_plane.api import v1
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.devices.manager import DeviceManager


class Block(msgspec.Struct):
    """Memory that a container has: bytes of a resource, of nodes that give them together."""

    nodes: list[int] = msgspec.field(name="numaAffinity")
    type: str = ""
    size: int = 0


class Placement:
    """Every pod comes by ``admit`` before a container of it starts."""

    def __init__(self, devices: DeviceManager) -> None:
        self._devices = devices

    async def admit(self, pod: v1.Pod) -> tuple[str, str] | None:
        """Gives the pod's containers what is theirs alone; reason and message where that cannot be."""
        return await self._devices.admit(pod)

    def place(self, pod: v1.Pod, name: str, linux: cri.LinuxContainerResources) -> None:
        """Adds to what a container is made with."""

    def is_exclusive(self, pod: v1.Pod) -> bool:
        """Whether a container of it has processors alone: its time on them is not limited."""
        return False

    def resize_problem(self, pod: v1.Pod) -> str:
        """Why the resources of a running pod cannot be changed in place; empty where they can."""
        return ""

    async def run(self) -> None:
        """Containers move as the processors that they share change."""

    @property
    def moves(self) -> bool:
        """Whether there is something to ``run``."""
        return False

    def cpus_of(self, uid: str, name: str) -> Collection[int]:
        """What a container has alone."""
        return ()

    def memory_of(self, uid: str, name: str) -> Sequence[Block]:
        return ()

    @property
    def allocatable_cpus(self) -> Collection[int]:
        return ()

    @property
    def allocatable_memory(self) -> Sequence[Block]:
        return ()
