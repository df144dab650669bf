"""The runtime calls of an in-place resize."""

from types import SimpleNamespace
from typing import Any

import pytest

from control_plane.node.kubelet.cri import client
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import cri_translation, manager
from tests.support.fake_runtime import FakeRuntime

MIB = 1 << 20
CONTAINER: Any = {"name": "c", "resources": {"limits": {"cpu": "2", "memory": "64Mi"}}}
POD: Any = {"metadata": {"uid": "u"}, "spec": {"containers": [CONTAINER]}}
NODE = cri_translation.Node(
    name="n", memory_capacity=1024 * MIB, root_dir="/", log_root="/", cluster_domain=""
)


def runtime_with_container(limit: int = 64 * MIB) -> FakeRuntime:
    """Its container uses 64 MiB, half of it page cache, under a limit of ``limit``."""
    sizes = {"usage_bytes": 64 * MIB, "working_set_bytes": 32 * MIB, "available_bytes": limit - 32 * MIB}
    memory = {key: {"value": size} for key, size in sizes.items()}
    return FakeRuntime(container_stats=[cri.ContainerStats(attributes={"id": "id"}, memory=memory)])


def manager_for(runtime: FakeRuntime) -> manager.RuntimeManager:
    def exclusive_cpus(_: object, __: str, resources: cri.LinuxContainerResources) -> None:
        resources.cpu_quota = -1

    sandboxes = [SimpleNamespace(id="new", ready=True), SimpleNamespace(id="old", ready=False)]
    cache = SimpleNamespace(get=lambda _: SimpleNamespace(sandboxes=sandboxes))
    return manager.RuntimeManager(
        runtime, cache, SimpleNamespace(apply_placement=exclusive_cpus), NODE, print
    )


async def test_container_memory_limit_is_not_lowered_to_its_usage() -> None:
    with pytest.raises(manager.ResizeRejected, match='attempting to set container "c" memory limit'):
        await manager_for(runtime_with_container(limit=128 * MIB)).resize_container(POD, CONTAINER, "id")


async def test_container_at_its_unchanged_memory_limit_is_resized_and_keeps_its_exclusive_cpus() -> None:
    runtime = runtime_with_container()
    await manager_for(runtime).resize_container(POD, CONTAINER, "id")
    assert [update.cpu_quota for _, update in runtime.container_updates] == [-1]
    assert runtime.sandbox_updates == []


async def test_pod_sandbox_resize_tolerates_runtime_without_update_call() -> None:
    runtime, method = runtime_with_container(), "update_pod_sandbox_resources"
    runtime.errors[method] = client.RuntimeCallError("UpdatePodSandboxResources", "UNIMPLEMENTED", "unknown")
    await manager_for(runtime).resize_sandbox(POD)
    assert [update.memory_limit_in_bytes for _, update in runtime.sandbox_updates] == [64 * MIB]
    assert runtime.container_updates == []
    runtime.errors[method] = client.RuntimeCallError(
        "UpdatePodSandboxResources", "INTERNAL", "the VM cannot shrink"
    )
    with pytest.raises(client.RuntimeCallError):
        await manager_for(runtime).resize_sandbox(POD)
