"""The runtime calls of an in-place resize."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from control_plane.node.kubelet.cri import client
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import cri_translation, manager

MIB = 1 << 20
CONTAINER: Any = {"name": "c", "resources": {"limits": {"cpu": "2", "memory": "64Mi"}}}
POD: Any = {"metadata": {"uid": "u"}, "spec": {"containers": [CONTAINER]}}
NODE = cri_translation.Node(
    name="n", memory_capacity=1024 * MIB, root_dir="/", log_root="/", cluster_domain=""
)


class Runtime:
    """Its container uses 64 MiB, half of it page cache, under a limit of ``limit``."""

    def __init__(self, limit: int = 64 * MIB, error: client.RuntimeCallError | None = None) -> None:
        self.limit, self.error = limit, error
        self.updates: list[cri.LinuxContainerResources] = []

    async def list_container_stats(self) -> list[cri.ContainerStats]:
        memory = {
            "usage_bytes": 64 * MIB,
            "working_set_bytes": 32 * MIB,
            "available_bytes": self.limit - 32 * MIB,
        }
        return [
            cri.ContainerStats(
                attributes={"id": "id"}, memory={key: {"value": memory[key]} for key in memory}
            )
        ]

    async def update_container_resources(self, _: str, resources: cri.LinuxContainerResources) -> None:
        self.updates.append(resources)

    async def update_pod_sandbox_resources(self, _: str, linux: cri.LinuxPodSandboxConfig) -> None:
        self.updates.append(linux.resources)
        if self.error is not None:
            raise self.error


def manager_for(runtime: Runtime) -> manager.RuntimeManager:
    def exclusive_cpus(_: object, __: str, resources: cri.LinuxContainerResources) -> None:
        resources.cpu_quota = -1

    sandboxes = [SimpleNamespace(id="new", ready=True), SimpleNamespace(id="old", ready=False)]
    cache = SimpleNamespace(get=lambda _: SimpleNamespace(sandboxes=sandboxes))
    return manager.RuntimeManager(
        runtime, cache, SimpleNamespace(apply_placement=exclusive_cpus), NODE, print
    )


async def test_container_memory_limit_is_not_lowered_to_its_usage() -> None:
    with pytest.raises(manager.ResizeRejected, match='attempting to set container "c" memory limit'):
        await manager_for(Runtime(limit=128 * MIB)).resize_container(POD, CONTAINER, "id")


async def test_container_at_its_unchanged_memory_limit_is_resized_and_keeps_its_exclusive_cpus() -> None:
    runtime = Runtime()
    await manager_for(runtime).resize_container(POD, CONTAINER, "id")
    assert [update.cpu_quota for update in runtime.updates] == [-1]


async def test_pod_sandbox_resize_tolerates_runtime_without_update_call() -> None:
    runtime = Runtime(error=client.RuntimeCallError("UpdatePodSandboxResources", "UNIMPLEMENTED", "unknown"))
    await manager_for(runtime).resize_sandbox(POD)
    assert [update.memory_limit_in_bytes for update in runtime.updates] == [64 * MIB]
    runtime.error = client.RuntimeCallError("UpdatePodSandboxResources", "INTERNAL", "the VM cannot shrink")
    with pytest.raises(client.RuntimeCallError):
        await manager_for(runtime).resize_sandbox(POD)
