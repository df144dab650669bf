"""Calls a CSI driver's node service, and the registration service that comes with it, over unix sockets.

Source: github.com/container-storage-interface/spec/spec.md, kubernetes pkg/volume/csi/csi_client.go.
"""

import time
from typing import Final

from google.protobuf.message import Message
from prometheus_client import Histogram

from control_plane.lib.grpc import messages
from control_plane.lib.grpc.channel import Channel
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.csi.proto import registration_pb2 as registration

TIMEOUT: Final = 120.0
_REGISTRATION_TIMEOUT: Final = 10.0
_OPERATIONS: Final = Histogram(
    "csi_operations_seconds",
    "Container Storage Interface operation duration with gRPC error code status total",
    ["driver_name", "method_name", "grpc_status_code"],
    buckets=(0.1, 0.25, 0.5, 1, 2.5, 5, 10, 15, 25, 50, 120, 300, 600),
)
#: After these codes, the operation may have succeeded or may still be running.
_UNCERTAIN_CODES: Final = frozenset(
    {Code.CANCELLED, Code.DEADLINE_EXCEEDED, Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED, Code.ABORTED}
)
_INFEASIBLE_CODES: Final = frozenset({Code.INVALID_ARGUMENT, Code.OUT_OF_RANGE, Code.NOT_FOUND})


class DriverError(Exception):
    """A driver call was rejected, failed or timed out."""

    def __init__(self, error: RpcError) -> None:
        super().__init__(error.go_message)
        self.code = error.code

    @property
    def is_final(self) -> bool:
        """Whether the operation has definitely failed and needs no cleanup."""
        return self.code not in _UNCERTAIN_CODES

    @property
    def is_infeasible(self) -> bool:
        """Whether a retry can never succeed."""
        return self.code in _INFEASIBLE_CODES


async def _unary_call[ResponseT: Message](
    channel: Channel, path: str, request: Message, response_type: type[ResponseT], timeout: float
) -> ResponseT:
    try:
        return messages.decode(response_type, await channel.unary(path, request.SerializeToString(), timeout))
    except RpcError as error:
        raise DriverError(error) from error


class Registration:
    """A client for a plugin's registration socket."""

    def __init__(self, socket: str) -> None:
        self._channel = Channel(f"unix://{socket}")

    async def close(self) -> None:
        await self._channel.close()

    async def get_info(self) -> registration.PluginInfo:
        path = "/pluginregistration.Registration/GetInfo"
        request = registration.InfoRequest()
        return await _unary_call(self._channel, path, request, registration.PluginInfo, _REGISTRATION_TIMEOUT)

    async def notify_registration_status(self, error: str) -> None:
        """Reports the registration result to the plugin. An empty ``error`` means success."""
        path = "/pluginregistration.Registration/NotifyRegistrationStatus"
        request = registration.RegistrationStatus(plugin_registered=not error, error=error)
        response_type = registration.RegistrationStatusResponse
        await _unary_call(self._channel, path, request, response_type, _REGISTRATION_TIMEOUT)


class Driver:
    """The node service of one driver. Every method raises DriverError."""

    def __init__(self, name: str, socket: str) -> None:
        self.name = name
        self.socket_path = socket
        self._channel = Channel(f"unix://{socket}")
        self._capabilities: frozenset[int] | None = None

    async def close(self) -> None:
        await self._channel.close()

    def clear_capability_cache(self) -> None:
        """Clears the cached capabilities after a driver restart."""
        self._capabilities = None

    async def _call[ResponseT: Message](
        self, method: str, request: Message, response_type: type[ResponseT]
    ) -> ResponseT:
        path, start_time, code = f"/csi.v1.Node/{method}", time.perf_counter(), Code.OK
        try:
            return await _unary_call(self._channel, path, request, response_type, TIMEOUT)
        except DriverError as error:
            code = error.code
            raise
        finally:
            _OPERATIONS.labels(self.name, path, code.name).observe(time.perf_counter() - start_time)

    async def can(self, capability: csi.NodeServiceCapability.RPC.Type) -> bool:
        if self._capabilities is None:
            request, response_type = csi.NodeGetCapabilitiesRequest(), csi.NodeGetCapabilitiesResponse
            response = await self._call("NodeGetCapabilities", request, response_type)
            self._capabilities = frozenset(capability.rpc.type for capability in response.capabilities)
        return capability in self._capabilities

    async def get_info(self) -> csi.NodeGetInfoResponse:
        return await self._call("NodeGetInfo", csi.NodeGetInfoRequest(), csi.NodeGetInfoResponse)

    async def stage(self, request: csi.NodeStageVolumeRequest) -> None:
        await self._call("NodeStageVolume", request, csi.NodeStageVolumeResponse)

    async def publish(self, request: csi.NodePublishVolumeRequest) -> None:
        await self._call("NodePublishVolume", request, csi.NodePublishVolumeResponse)

    async def unpublish(self, volume_id: str, target: str) -> None:
        request = csi.NodeUnpublishVolumeRequest(volume_id=volume_id, target_path=target)
        await self._call("NodeUnpublishVolume", request, csi.NodeUnpublishVolumeResponse)

    async def unstage(self, volume_id: str, staging: str) -> None:
        request = csi.NodeUnstageVolumeRequest(volume_id=volume_id, staging_target_path=staging)
        await self._call("NodeUnstageVolume", request, csi.NodeUnstageVolumeResponse)

    async def expand(self, request: csi.NodeExpandVolumeRequest) -> None:
        await self._call("NodeExpandVolume", request, csi.NodeExpandVolumeResponse)

    async def node_get_volume_stats(self, volume_id: str, path: str) -> csi.NodeGetVolumeStatsResponse:
        request = csi.NodeGetVolumeStatsRequest(volume_id=volume_id, volume_path=path)
        return await self._call("NodeGetVolumeStats", request, csi.NodeGetVolumeStatsResponse)
