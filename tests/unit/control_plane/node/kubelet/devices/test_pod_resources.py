"""Monitoring agents query device allocations, and older agents use the API that they support."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from prometheus_client import REGISTRY

from control_plane.lib.grpc.channel import Channel
from control_plane.lib.grpc.status import RpcError
from control_plane.node.kubelet.devices.pod_resources import PodResources
from control_plane.node.kubelet.devices.proto import pod_resources_pb2 as api
from tests.support.waiting import eventually

POD = {"metadata": {"name": "p", "namespace": "d", "uid": "u"}, "spec": {"containers": [{"name": "c"}]}}


def request_count(name: str, version: str) -> float:
    full = f"kubelet_pod_resources_endpoint_{name}"
    return REGISTRY.get_sample_value(full, {"server_api_version": version}) or 0


async def test_pod_resources_v1_and_v1alpha1_are_served_and_counted(tmp_path: Path) -> None:
    empty_manager: Any = SimpleNamespace(
        all_devices=dict,
        given=lambda _: {},
        of_container=lambda *_: (),
        cpus_of=lambda *_: (),
        memory_of=lambda *_: (),
        allocatable_cpus=(),
        allocatable_memory=(),
    )
    resources = PodResources(str(tmp_path), empty_manager, empty_manager, empty_manager, lambda: [POD])
    running = asyncio.create_task(resources.run())
    socket = tmp_path / "pod-resources/kubelet.sock"
    await asyncio.to_thread(eventually, socket.exists, "the socket")
    channel = Channel(f"unix://{socket}")
    try:
        for version in ("v1alpha1", "v1"):
            before = request_count("requests_list", version)
            response = await channel.unary(f"/{version}.PodResourcesLister/List", b"", 10)
            assert [
                pod_resource.name
                for pod_resource in api.ListPodResourcesResponse.FromString(response).pod_resources
            ] == ["p"]
            assert (
                request_count("requests_list", version)
                == before + 1
                <= request_count("requests_total", version)
            )
        with pytest.raises(RpcError, match="not found"):
            await channel.unary("/v1.PodResourcesLister/Get", b"", 10)
        assert request_count("errors_get", "v1") == request_count("requests_get", "v1") == 1
        with pytest.raises(RpcError):
            await channel.unary("/v1alpha1.PodResourcesLister/GetAllocatableResources", b"", 10)
    finally:
        await channel.close()
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
