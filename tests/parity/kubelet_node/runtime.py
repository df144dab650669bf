"""Adds statistics, cpusets and runtime features to the scripted CRI runtime."""

import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from google.protobuf.message import Message

from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from tests.parity.kubelet import runtime


@dataclass
class Usage:
    """What a container uses: its working set and writable layer in bytes, and the layer's inodes."""

    memory: int = 1 << 20
    layer: int = 0
    inodes: int = 0


class NodeRuntime(runtime.Runtime):
    """Its dicts are keyed by ``pod/container``."""

    def __init__(self, pods: dict[str, runtime.PodRecord], image_directory: Path) -> None:
        super().__init__(pods, image_directory)
        self.usage: dict[str, Usage] = defaultdict(Usage)
        self.cpusets: dict[str, str] = {}
        #: The timeout of each first StopContainer call, in the order of the calls.
        self.stop_timeouts: dict[str, int] = {}
        #: Containers exit with 143 when they are stopped, unless this has another code.
        self.exit_codes: dict[str, int] = {}
        self.network_message = ""

    def running(self) -> dict[str, runtime.Container]:
        containers = self._containers.values()
        return {_key(item): item for item in containers if item.status.state == cri.CONTAINER_RUNNING}

    def Status(self, _: Any) -> Message:
        network = {"reason": "NetworkPluginNotReady", "message": self.network_message}
        conditions = [
            {"type": "RuntimeReady", "status": True},
            {"type": "NetworkReady", **(network if self.network_message else {"status": True})},
        ]
        return cri.StatusResponse(
            status={"conditions": conditions},
            runtime_handlers=[{"features": {"recursive_read_only_mounts": True, "user_namespaces": True}}],
            features={"supplemental_groups_policy": True},
        )

    def CreateContainer(self, request: cri.CreateContainerRequest) -> Message:
        key = f"{request.sandbox_config.metadata.name}/{request.config.metadata.name}"
        self.cpusets[key] = request.config.linux.resources.cpuset_cpus
        return super().CreateContainer(request)

    def UpdateContainerResources(self, request: cri.UpdateContainerResourcesRequest) -> None:
        if request.linux.cpuset_cpus:
            self.cpusets[_key(self._containers[request.container_id])] = request.linux.cpuset_cpus

    def StopContainer(self, request: cri.StopContainerRequest) -> None:
        container = self._containers.get(request.container_id)
        was_running = container is not None and container.status.state == cri.CONTAINER_RUNNING
        super().StopContainer(request)
        if was_running:
            self.stop_timeouts.setdefault(_key(container), request.timeout)
            container.exit(self.exit_codes.get(_key(container), 143))

    def ListContainerStats(self, _: Any) -> Message:
        response, now = cri.ListContainerStatsResponse(), time.time_ns()
        for key, container in self.running().items():
            usage, status = self.usage[key], container.status
            memory = {
                "working_set_bytes": usage.memory,
                "usage_bytes": 2 * usage.memory,
                "rss_bytes": usage.memory // 2,
                "available_bytes": 4096,
                "page_faults": 70,
                "major_page_faults": 7,
            }
            response.stats.add(
                attributes={"id": status.id, "metadata": status.metadata, "labels": status.labels},
                cpu={"timestamp": now, **_wrap(usage_core_nano_seconds=3 * 10**9, usage_nano_cores=10**8)},
                memory={"timestamp": now, **_wrap(**memory)},
                writable_layer={
                    "timestamp": now,
                    "fs_id": {"mountpoint": str(self._image_directory)},
                    **_wrap(used_bytes=usage.layer, inodes_used=usage.inodes),
                },
            )
        return response


def _key(container: runtime.Container) -> str:
    return f"{container.sandbox.status.metadata.name}/{container.name}"


def _wrap(**values: int) -> dict[str, dict[str, int]]:
    return {name: {"value": value} for name, value in values.items()}
