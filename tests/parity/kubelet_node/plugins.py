"""A scripted device plugin and DRA driver, and a client of the PodResources API."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from typing import Any

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from control_plane.lib.grpc.channel import Channel
from control_plane.lib.grpc.server import Server, Stream
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet.devices.proto import device_plugin_pb2 as plugin
from control_plane.node.kubelet.devices.proto import pod_resources_pb2 as pod_resources
from control_plane.node.kubelet.resource_claims.proto import dra_pb2 as dra
from control_plane.node.kubelet.volumes.csi.proto import registration_pb2 as registration
from tests.parity.kubelet.node import ROOT_DIRECTORY
from tests.parity.kubelet.runtime import grpc_methods

CARD = "plugin.test/card"
DRIVER = "driver.test"
_DEVICE_PLUGINS = ROOT_DIRECTORY / "device-plugins"


def _changes(current: Callable[[], Message]) -> Stream:
    """Streams a message whenever it has changed."""

    async def stream(_: bytes) -> AsyncGenerator[bytes]:
        sent = None
        while True:
            if (message := current()) != sent:
                yield (sent := message).SerializeToString()
            await asyncio.sleep(0.1)

    return stream


async def _call(socket: object, method: str, request: Message) -> bytes:
    channel = Channel(f"unix://{socket}")
    try:
        return await channel.unary(method, request.SerializeToString(), 60)
    finally:
        await channel.close()


class DevicePlugin:
    """Offers devices, given with their NUMA nodes. It prefers the last ones, so that no choice is random."""

    def __init__(self, devices: dict[str, list[int]], resource: str = CARD) -> None:
        self.devices, self.resource = devices, resource
        self.unhealthy: set[str] = set()
        self.failing_call = ""
        self.calls: list[str] = []
        self._endpoint = f"{resource.rpartition('/')[2]}.sock"
        streams = {"/v1beta1.DevicePlugin/ListAndWatch": _changes(self._list_devices)}
        self.server = Server(grpc_methods(self, "v1beta1.DevicePlugin"), streams)

    async def start(self) -> None:
        await self.serve()
        assert await self.register() == "OK"

    async def serve(self) -> None:
        await self.server.start(str(_DEVICE_PLUGINS / self._endpoint))

    async def register(self, **fields: str) -> str:
        """Returns "OK" or the kubelet's error."""
        fields = {"version": "v1beta1", "endpoint": self._endpoint, "resource_name": self.resource, **fields}
        try:
            await _call(
                _DEVICE_PLUGINS / "kubelet.sock",
                "/v1beta1.Registration/Register",
                plugin.RegisterRequest(**fields),
            )
        except RpcError as error:
            return error.go_message
        return "OK"

    def _list_devices(self) -> Message:
        response = plugin.ListAndWatchResponse()
        for name, numa_nodes in self.devices.items():
            device = response.devices.add(
                ID=name, health="Unhealthy" if name in self.unhealthy else "Healthy"
            )
            for number in numa_nodes:
                device.topology.nodes.add(ID=number)
        return response

    def _begin(self, call: str, devices: Any) -> list[str]:
        if call == self.failing_call:
            raise RpcError(Code.INTERNAL, "scripted")
        self.calls.append(f"{call} {' '.join(sorted(devices))}")
        return sorted(devices)

    def GetDevicePluginOptions(self, _: Any) -> Message:
        return plugin.DevicePluginOptions(pre_start_required=True, get_preferred_allocation_available=True)

    def GetPreferredAllocation(self, request: plugin.PreferredAllocationRequest) -> Message:
        [choice] = request.container_requests
        available = self._begin("GetPreferredAllocation", choice.available_deviceIDs)
        ranked = dict.fromkeys([*choice.must_include_deviceIDs, *reversed(available)])
        preferred = list(ranked)[: choice.allocation_size]
        return plugin.PreferredAllocationResponse(container_responses=[{"deviceIDs": preferred}])

    def Allocate(self, request: plugin.AllocateRequest) -> Message:
        devices = self._begin("Allocate", request.container_requests[0].devices_ids)
        response = {
            "envs": {"CARDS": ",".join(devices)},
            "annotations": {"plugin.test/count": str(len(devices))},
            "mounts": [{"container_path": "/tools", "host_path": "/run/tools", "read_only": True}] * 2,
            "devices": [
                {"container_path": f"/dev/{name}", "host_path": "/dev/zero", "permissions": "rw"}
                for name in devices
            ],
            "cdi_devices": [{"name": f"{CARD}={name}"} for name in devices],
        }
        return plugin.AllocateResponse(container_responses=[response])

    def PreStartContainer(self, request: plugin.PreStartContainerRequest) -> None:
        self._begin("PreStartContainer", request.devices_ids)


class DraDriver:
    """Prepares two devices for each ResourceClaim, and fails for those whose name says so."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.health = {"big": 1, "small": 1}
        self.is_registered = False
        self.socket = ROOT_DIRECTORY / "plugins_registry" / "dra.sock"
        services = ("k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin", "pluginregistration.Registration")
        streams = {"/v1alpha1.DRAResourceHealth/NodeWatchResources": _changes(self._report_health)}
        self.server = Server(grpc_methods(self, *services), streams)

    def _report_health(self) -> Message:
        devices = [
            {"device": {"pool_name": "pool", "device_name": name}, "health": health}
            for name, health in self.health.items()
        ]
        return dra.NodeWatchResourcesResponse(devices=devices)

    def GetInfo(self, _: Any) -> Message:
        versions = ["v1.DRAPlugin", "v1alpha1.DRAResourceHealth"]
        return registration.PluginInfo(type="DRAPlugin", name=DRIVER, supported_versions=versions)

    def NotifyRegistrationStatus(self, request: registration.RegistrationStatus) -> None:
        self.is_registered = request.plugin_registered

    def NodePrepareResources(self, request: dra.NodePrepareResourcesRequest) -> Message:
        response = dra.NodePrepareResourcesResponse()
        for claim in request.claims:
            if claim.name == "call-fails":
                raise RpcError(Code.INTERNAL, "scripted")
            if claim.name == "rejected":
                response.claims[claim.uid].error = "scripted"
            elif claim.name != "skipped":
                self.calls.append(f"prepare {claim.name}")
                for name in self.health:
                    response.claims[claim.uid].devices.add(
                        request_names=[name],
                        pool_name="pool",
                        device_name=name,
                        cdi_device_ids=[f"{DRIVER}/{claim.name}={name}"],
                    )
        return response

    def NodeUnprepareResources(self, request: dra.NodeUnprepareResourcesRequest) -> Message:
        self.calls += [f"unprepare {claim.name}" for claim in request.claims]
        return dra.NodeUnprepareResourcesResponse(claims={claim.uid: {} for claim in request.claims})


async def read_pod_resources(pod: str = "") -> Any:
    """Returns what is allocated to a pod, or else what is allocatable. Lists are sorted."""
    method, request, response_type = (
        (
            "Get",
            pod_resources.GetPodResourcesRequest(pod_name=pod, pod_namespace="default"),
            "GetPodResources",
        )
        if pod
        else ("GetAllocatableResources", pod_resources.AllocatableResourcesRequest(), "AllocatableResources")
    )
    try:
        data = await _call(
            ROOT_DIRECTORY / "pod-resources/kubelet.sock", f"/v1.PodResourcesLister/{method}", request
        )
    except RpcError as error:
        return error.go_message
    return sort_lists(MessageToDict(getattr(pod_resources, f"{response_type}Response").FromString(data)))


def sort_lists(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: sort_lists(item) for key, item in sorted(value.items())}
    return sorted(map(sort_lists, value), key=str) if isinstance(value, list) else value
