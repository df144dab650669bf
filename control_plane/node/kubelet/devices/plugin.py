"""The gRPC client for a device plugin.

Source: k8s.io/kubelet/pkg/apis/deviceplugin/v1beta1, kubernetes pkg/kubelet/cm/devicemanager/endpoint.go.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Collection, Iterator
from typing import Final

from google.protobuf.message import Message

from control_plane.lib.grpc import messages
from control_plane.lib.grpc.channel import Channel
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet.devices.proto import device_plugin_pb2 as api

HEALTHY: Final = "Healthy"
_SERVICE: Final = "/v1beta1.DevicePlugin/"
_TIMEOUT: Final = 120.0
_CONNECT_SECONDS: Final = 10.0
_CONNECT_RETRY_SECONDS: Final = 0.2


class PluginFailed(Exception):
    """A plugin call was rejected, failed or timed out."""


@contextlib.contextmanager
def _naming_the_call(method: str) -> Iterator[None]:
    try:
        yield
    except PluginFailed as error:
        raise PluginFailed(f"device plugin {method} rpc failed with err: {error}") from error


class Plugin:
    """A connection to one device plugin. Calls raise PluginFailed."""

    def __init__(self, socket: str) -> None:
        self.options = api.DevicePluginOptions()
        self.socket_path = socket
        self._channel = Channel(f"unix://{socket}")

    async def close(self) -> None:
        await self._channel.close()

    async def connect(self) -> None:
        """Fetches ``options``. It waits for the plugin, because some register before their server listens."""
        deadline = asyncio.get_running_loop().time() + _CONNECT_SECONDS
        while True:
            try:
                return await self.fetch_options()
            except PluginFailed as error:
                if not isinstance(error.__cause__, RpcError) or error.__cause__.code != Code.UNAVAILABLE:
                    raise PluginFailed(f"failed to get device plugin options: {error}") from error
                if asyncio.get_running_loop().time() >= deadline:
                    raise PluginFailed(f"failed to dial device plugin: {error}") from error
            await asyncio.sleep(_CONNECT_RETRY_SECONDS)

    async def fetch_options(self) -> None:
        """Fetches ``options``, which lists the optional calls that the plugin supports."""
        self.options = await self._call_plugin("GetDevicePluginOptions", api.Empty(), api.DevicePluginOptions)

    async def watch_devices(self) -> AsyncIterator[list[api.Device]]:
        """Yields the full device list whenever it changes."""
        stream = self._channel.start_stream(f"{_SERVICE}ListAndWatch", b"", end=True)
        try:
            while (message := await stream.read()) is not None:
                yield list(messages.decode(api.ListAndWatchResponse, message).devices)
        except RpcError as error:
            raise PluginFailed(error.go_message) from error
        finally:
            stream.cancel()

    async def allocate_devices(self, devices: Collection[str]) -> api.ContainerAllocateResponse:
        """Returns the settings that a container needs to use these devices."""
        container_request = api.ContainerAllocateRequest(devices_ids=sorted(devices))
        request = api.AllocateRequest(container_requests=[container_request])
        response = await self._call_plugin("Allocate", request, api.AllocateResponse)
        if not response.container_responses:
            raise PluginFailed("the device plugin returned no response for the container")
        return response.container_responses[0]

    async def get_preferred_allocation(
        self, available: Collection[str], required: Collection[str], count: int
    ) -> list[str]:
        """Returns the plugin's preferred selection of the available devices."""
        container_request = api.ContainerPreferredAllocationRequest(
            available_deviceIDs=sorted(available),
            must_include_deviceIDs=sorted(required),
            allocation_size=count,
        )
        request = api.PreferredAllocationRequest(container_requests=[container_request])
        with _naming_the_call("GetPreferredAllocation"):
            reply = await self._call_plugin(
                "GetPreferredAllocation", request, api.PreferredAllocationResponse
            )
        return [device for response in reply.container_responses for device in response.deviceIDs]

    async def pre_start_container(self, devices: Collection[str]) -> None:
        """Calls PreStartContainer, which some plugins require before each container start."""
        request = api.PreStartContainerRequest(devices_ids=sorted(devices))
        with _naming_the_call("PreStartContainer"):
            await self._call_plugin("PreStartContainer", request, api.PreStartContainerResponse)

    async def _call_plugin[ResponseT: Message](
        self, method: str, request: Message, response_type: type[ResponseT]
    ) -> ResponseT:
        try:
            data = await self._channel.unary(_SERVICE + method, request.SerializeToString(), _TIMEOUT)
            return messages.decode(response_type, data)
        except RpcError as error:
            raise PluginFailed(error.go_message) from error
