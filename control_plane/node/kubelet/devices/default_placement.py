"""The default CPU and memory placement, which lets containers use the whole machine.

``control_plane.node.kubelet.managers`` overrides it when a resource manager policy is set.
"""

from collections.abc import Collection, Sequence

import msgspec

from control_plane.api import v1
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.devices.manager import DeviceManager


class MemoryBlock(msgspec.Struct):
    """Bytes of one memory resource that a container is allocated from a group of NUMA nodes."""

    nodes: list[int] = msgspec.field(name="numaAffinity")
    type: str = ""
    size: int = 0


class Placement:
    """Allocates only devices. Every pod passes ``admit`` before its containers start."""

    def __init__(self, devices: DeviceManager) -> None:
        self._device_manager = devices

    async def admit(self, pod: v1.Pod) -> tuple[str, str] | None:
        """Allocates the pod's exclusive resources. Returns a reason and message on failure."""
        return await self._device_manager.admit(pod)

    def apply_pinning(self, pod: v1.Pod, name: str, linux: cri.LinuxContainerResources) -> None:
        """Adds the container's CPU and memory pinning to ``linux``."""

    def has_exclusive_cpus(self, pod: v1.Pod) -> bool:
        """Whether a container has exclusive CPUs, which disables the CPU quota."""
        return False

    def resize_rejection_reason(self, pod: v1.Pod, allocated: v1.Pod | None = None) -> str:
        """Returns why the pod cannot be resized in place from ``allocated``, or an empty string."""
        return ""

    async def run(self) -> None:
        """Updates containers' cpusets when the shared pool changes."""

    @property
    def needs_reconcile_loop(self) -> bool:
        """Whether there is something to ``run``."""
        return False

    def cpus_of(self, uid: str, name: str) -> Collection[int]:
        """Returns a container's exclusive CPUs."""
        return ()

    def memory_of(self, uid: str, name: str) -> Sequence[MemoryBlock]:
        return ()

    @property
    def allocatable_cpus(self) -> Collection[int]:
        return ()

    @property
    def allocatable_memory(self) -> Sequence[MemoryBlock]:
        return ()
