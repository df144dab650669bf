"""The kubelet's pods API for node agents, tested with the official gRPC and protobuf libraries."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from prometheus_client import REGISTRY

from control_plane.api import protobuf
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.server.pods_api import PodsApi
from control_plane.node.kubelet.status.manager import StatusManager

_FIELDS = {
    "GetPodRequest": (("podUID", 1, "STRING", "OPTIONAL"),),
    "GetPodResponse": (("pod", 1, "BYTES", "OPTIONAL"),),
    "ListPodsResponse": (("pods", 1, "BYTES", "REPEATED"),),
    "WatchPodsEvent": (("type", 1, "INT32", "OPTIONAL"), ("pod", 2, "BYTES", "OPTIONAL")),
}


def _build_message_classes() -> dict[str, Any]:
    file = descriptor_pb2.FileDescriptorProto(name="pods_api.proto", package="v1alpha1", syntax="proto3")
    kinds = descriptor_pb2.FieldDescriptorProto
    for name, fields in _FIELDS.items():
        message = file.message_type.add(name=name)
        for field, number, kind, label in fields:
            message.field.add(
                name=field,
                number=number,
                type=kinds.Type.Value(f"TYPE_{kind}"),
                label=kinds.Label.Value(f"LABEL_{label}"),
            )
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)  # type: ignore[no-untyped-call]
    return {
        name: message_factory.GetMessageClass(pool.FindMessageTypeByName(f"v1alpha1.{name}"))
        for name in _FIELDS
    }


MESSAGES = _build_message_classes()


class Workers:
    """Fake pod workers. ``ready`` is whether every pod source has reported."""

    def __init__(self) -> None:
        self.listed_pods: list[Any] = []
        self.ready = True

    def sources_ready(self) -> bool:
        return self.ready

    def pods(self) -> list[Any]:
        return self.listed_pods


def pod(uid: str, **status: Any) -> Any:
    return {"metadata": {"name": f"pod-{uid}", "namespace": "shop", "uid": uid}, "spec": {}, "status": status}


def read(data: bytes) -> Any:
    raw = protobuf.wrap_in_envelope("v1", "Pod", data)
    decoded = protobuf.decode(raw, protobuf.meta.GroupVersionKind("", "v1", "Pod"))
    return decoded["metadata"].get("uid"), (decoded.get("status") or {}).get("phase")


class Agent:
    def __init__(self, directory: Path, clock: FakeClock, group: asyncio.TaskGroup) -> None:
        self.workers: Any = Workers()
        self.status = StatusManager(None, group, clock, lambda value: value)
        self.api = PodsApi(str(directory), self.workers, self.status, clock)
        self.channel = grpc.aio.insecure_channel(f"unix://{directory}/pods-api/pods-api.sock")

    async def call_rpc(self, method: str, response_type: str, request: bytes = b"") -> Any:
        call = self.channel.unary_unary(f"/v1alpha1.Pods/{method}")
        return MESSAGES[response_type].FromString(await call(request, wait_for_ready=True))

    def watch(self) -> Any:
        return self.channel.unary_stream("/v1alpha1.Pods/WatchPods")(b"", wait_for_ready=True)


async def next_event(call: Any) -> Any:
    message = MESSAGES["WatchPodsEvent"].FromString(await asyncio.wait_for(call.read(), 10))
    return message.type, *(read(message.pod) if message.pod else ())


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@contextlib.asynccontextmanager
async def running_pods_api(directory: Path, clock: FakeClock) -> AsyncIterator[Agent]:
    async with asyncio.TaskGroup() as group:
        agent = Agent(directory, clock, group)
        task = group.create_task(agent.api.run())
        yield agent
        await agent.channel.close()
        task.cancel()


async def test_pods_api_lists_by_uid_and_gets_pod_with_node_local_status(
    tmp_path: Path, clock: FakeClock
) -> None:
    async with running_pods_api(tmp_path, clock) as agent:
        agent.workers.listed_pods = [pod("b", phase="Pending"), pod("a")]
        agent.status.set_pod_status(agent.workers.listed_pods[0], {"phase": "Running"})
        response = await agent.call_rpc("ListPods", "ListPodsResponse")
        assert [read(data) for data in response.pods] == [("a", "Pending"), ("b", "Running")]
        request = MESSAGES["GetPodRequest"](podUID="b").SerializeToString()
        assert read((await agent.call_rpc("GetPod", "GetPodResponse", request)).pod) == ("b", "Running")
        with pytest.raises(grpc.aio.AioRpcError, match="pod with UID  not found"):
            await agent.call_rpc("GetPod", "GetPodResponse")


async def test_watch_pods_sends_existing_pods_then_changes(tmp_path: Path, clock: FakeClock) -> None:
    async with running_pods_api(tmp_path, clock) as agent:
        first, second = pod("a"), pod("b")
        agent.workers.listed_pods = [first]
        await agent.call_rpc("ListPods", "ListPodsResponse")
        agent.status.set_pod_status(first, {"phase": "Running"})
        call = agent.watch()
        assert [await next_event(call) for _ in range(2)] == [(1, "a", "Running"), (4,)]
        agent.status.set_pod_status(second, {"phase": "Pending"})
        agent.status.set_pod_status(second, {"phase": "Pending"})
        agent.status.set_pod_status(second, {"phase": "Failed"})
        agent.status.notify_pod_terminated(second)
        assert [await next_event(call) for _ in range(3)] == [
            (1, "b", "Pending"),
            (2, "b", "Failed"),
            (3, "b", None),
        ]


async def test_slow_watch_client_gets_resource_exhausted(tmp_path: Path, clock: FakeClock) -> None:
    async with running_pods_api(tmp_path, clock) as agent:
        call = agent.watch()
        assert await next_event(call) == (4,)
        for number in range(102):
            agent.status.set_pod_status(pod("a"), {"phase": "Running", "message": str(number)})
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            for _ in range(102):
                await next_event(call)
        assert raised.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED


async def test_pods_api_fails_while_kubelet_is_initializing(tmp_path: Path, clock: FakeClock) -> None:
    async with running_pods_api(tmp_path, clock) as agent:
        agent.workers.ready = False
        with pytest.raises(grpc.aio.AioRpcError, match="Kubelet is initializing"):
            await agent.call_rpc("ListPods", "ListPodsResponse")


async def test_pods_api_requests_are_counted_by_status_code(tmp_path: Path, clock: FakeClock) -> None:
    def request_count(name: str, code: str) -> float:
        labels = {"server_api_version": "v1alpha1", "status_code": code}
        return REGISTRY.get_sample_value(f"kubelet_pod_requests_{name}total", labels) or 0

    outcomes = [("", "OK"), ("list_", "OK"), ("get_", "NotFound"), ("watch_", "FailedPrecondition")]
    before = [request_count(*end) for end in outcomes]
    async with running_pods_api(tmp_path, clock) as agent:
        await agent.call_rpc("ListPods", "ListPodsResponse")
        with pytest.raises(grpc.aio.AioRpcError):
            await agent.call_rpc("GetPod", "GetPodResponse")
        agent.workers.ready = False
        with pytest.raises(grpc.aio.AioRpcError):
            await next_event(agent.watch())
    assert [request_count(*end) - previous for end, previous in zip(outcomes, before, strict=True)] == [1] * 4


async def test_pods_api_is_rate_limited(tmp_path: Path, clock: FakeClock) -> None:
    async with running_pods_api(tmp_path, clock) as agent:
        for _ in range(10):
            await agent.call_rpc("ListPods", "ListPodsResponse")
        with pytest.raises(grpc.aio.AioRpcError, match="rejected by rate limit"):
            await agent.call_rpc("ListPods", "ListPodsResponse")
        await clock.advance(1)
        await agent.call_rpc("ListPods", "ListPodsResponse")
