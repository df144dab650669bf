"""The CSI identity, node and controller services, and kubelet plugin registration.

One socket in the kubelet's ``plugins_registry`` serves them all. The kubelet registers the driver again when
the socket is recreated. It is kept on exit so that a restart does not deregister the driver.

Source: github.com/container-storage-interface/spec/spec.md.
"""

import errno
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final

from google.protobuf.message import Message

from control_plane import GIT_VERSION
from control_plane.api import node_storage
from control_plane.component_base import subprocesses
from control_plane.lib.grpc.server import Method
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.csi.proto import registration_pb2 as registration
from control_plane.node.storage import copies, directories, usage

_Mode = csi.VolumeCapability.AccessMode
_SUPPORTED_ACCESS_MODES: Final = frozenset(
    {
        _Mode.SINGLE_NODE_WRITER,
        _Mode.SINGLE_NODE_READER_ONLY,
        _Mode.SINGLE_NODE_SINGLE_WRITER,
        _Mode.SINGLE_NODE_MULTI_WRITER,
    }
)
_Node = csi.NodeServiceCapability.RPC
_Controller = csi.ControllerServiceCapability.RPC
_Service = csi.PluginCapability.Service
_GRPC_CODE_BY_ERRNO: Final = {
    errno.ENOENT: Code.NOT_FOUND,
    errno.EINVAL: Code.INVALID_ARGUMENT,
    errno.ENOSPC: Code.RESOURCE_EXHAUSTED,
}
_PRESERVED_MOUNT_FLAGS: Final = os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC
"""The mount(2) flags to inherit from the underlying file system."""


def _grpc_method[Request: Message](
    request: type[Request], handler: Callable[[Request], Message | Awaitable[Message]]
) -> Method:
    async def handle(body: bytes) -> bytes:
        try:
            result = handler(request.FromString(body))
            return (result if isinstance(result, Message) else await result).SerializeToString()
        except directories.VolumeInUse as error:
            raise RpcError(Code.FAILED_PRECONDITION, str(error)) from error
        except subprocesses.CommandError as error:
            raise RpcError(Code.INTERNAL, str(error)) from error
        except OSError as error:
            raise RpcError(_GRPC_CODE_BY_ERRNO.get(error.errno or 0, Code.INTERNAL), str(error)) from error

    return handle


def _unsupported_reason(capabilities: Iterable[csi.VolumeCapability]) -> str:
    """Returns why a directory cannot provide these capabilities, or an empty string."""
    for capability in capabilities:
        if capability.HasField("block"):
            return "block volumes are not supported, because volumes are directories"
        if capability.mount.fs_type:
            return (
                f"file system {capability.mount.fs_type} is not supported, because volumes are "
                "directories on the node's file system"
            )
        if capability.mount.mount_flags:
            return "mount options are not supported"
        if capability.access_mode.mode not in _SUPPORTED_ACCESS_MODES:
            mode = _Mode.Mode.Name(capability.access_mode.mode)
            return f"access mode {mode} is not supported, because each volume is on one node"
    return ""


def _check_capabilities(*capabilities: csi.VolumeCapability) -> None:
    if problem := _unsupported_reason(capabilities):
        raise RpcError(Code.INVALID_ARGUMENT, problem)


class Driver:
    """Implements the CSI calls.

    ``sizes`` returns the volume sizes by name. ``problem`` is the kubelet's registration error, if any.
    """

    def __init__(
        self,
        disk: directories.VolumeDirectories,
        copied: copies.Copies,
        node: str,
        sizes: Callable[[], Mapping[str, int]],
    ) -> None:
        self._volume_directories = disk
        self._copy_manager = copied
        self._get_volume_sizes = sizes
        self._topology = csi.Topology(segments={node_storage.NODE_LABEL: node})
        self._node_name = node
        self.registration_error = ""
        self.meter = usage.Meter()

    def grpc_methods(self) -> dict[str, Method]:
        services: dict[str, dict[str, tuple[type[Message], Callable[[Any], Any]]]] = {
            "pluginregistration.Registration": {
                "GetInfo": (registration.InfoRequest, self._get_registration_info),
                "NotifyRegistrationStatus": (
                    registration.RegistrationStatus,
                    self._notify_registration_status,
                ),
            },
            "csi.v1.Identity": {
                "GetPluginInfo": (csi.GetPluginInfoRequest, self._get_plugin_info),
                "GetPluginCapabilities": (csi.GetPluginCapabilitiesRequest, self._get_plugin_capabilities),
                "Probe": (csi.ProbeRequest, lambda _: csi.ProbeResponse()),
            },
            "csi.v1.Node": {
                "NodeGetInfo": (csi.NodeGetInfoRequest, self._node_get_info),
                "NodeGetCapabilities": (csi.NodeGetCapabilitiesRequest, self._node_get_capabilities),
                "NodePublishVolume": (csi.NodePublishVolumeRequest, self._node_publish_volume),
                "NodeUnpublishVolume": (csi.NodeUnpublishVolumeRequest, self._node_unpublish_volume),
                "NodeGetVolumeStats": (csi.NodeGetVolumeStatsRequest, self._node_get_volume_stats),
            },
            "csi.v1.Controller": {
                "ControllerGetCapabilities": (
                    csi.ControllerGetCapabilitiesRequest,
                    self._controller_get_capabilities,
                ),
                "CreateVolume": (csi.CreateVolumeRequest, self._create_volume),
                "DeleteVolume": (csi.DeleteVolumeRequest, self._delete_volume),
                "ControllerExpandVolume": (csi.ControllerExpandVolumeRequest, self._controller_expand_volume),
                "GetCapacity": (csi.GetCapacityRequest, self._get_capacity),
                "ValidateVolumeCapabilities": (
                    csi.ValidateVolumeCapabilitiesRequest,
                    self._validate_volume_capabilities,
                ),
            },
        }
        return {
            f"/{service}/{name}": _grpc_method(request, handler)
            for service, handlers in services.items()
            for name, (request, handler) in handlers.items()
        }

    # ---- registration and identity

    def _get_registration_info(self, _: registration.InfoRequest) -> registration.PluginInfo:
        return registration.PluginInfo(
            type="CSIPlugin", name=node_storage.DRIVER, supported_versions=["1.0.0"]
        )

    def _notify_registration_status(
        self, status: registration.RegistrationStatus
    ) -> registration.RegistrationStatusResponse:
        self.registration_error = (
            "" if status.plugin_registered else f"the kubelet rejected the driver: {status.error}"
        )
        return registration.RegistrationStatusResponse()

    def _get_plugin_info(self, _: csi.GetPluginInfoRequest) -> csi.GetPluginInfoResponse:
        return csi.GetPluginInfoResponse(name=node_storage.DRIVER, vendor_version=GIT_VERSION)

    def _get_plugin_capabilities(
        self, _: csi.GetPluginCapabilitiesRequest
    ) -> csi.GetPluginCapabilitiesResponse:
        expansion_type = csi.PluginCapability.VolumeExpansion
        supported_capabilities = [
            csi.PluginCapability(service=_Service(type=capability))
            for capability in (_Service.CONTROLLER_SERVICE, _Service.VOLUME_ACCESSIBILITY_CONSTRAINTS)
        ]
        supported_capabilities.append(
            csi.PluginCapability(volume_expansion=expansion_type(type=expansion_type.ONLINE))
        )
        return csi.GetPluginCapabilitiesResponse(capabilities=supported_capabilities)

    # ---- node

    def _node_get_info(self, _: csi.NodeGetInfoRequest) -> csi.NodeGetInfoResponse:
        return csi.NodeGetInfoResponse(node_id=self._node_name, accessible_topology=self._topology)

    def _node_get_capabilities(self, _: csi.NodeGetCapabilitiesRequest) -> csi.NodeGetCapabilitiesResponse:
        capabilities = (_Node.GET_VOLUME_STATS, _Node.SINGLE_NODE_MULTI_WRITER)
        supported_capabilities = [
            csi.NodeServiceCapability(rpc=_Node(type=capability)) for capability in capabilities
        ]
        return csi.NodeGetCapabilitiesResponse(capabilities=supported_capabilities)

    def _node_publish_volume(self, request: csi.NodePublishVolumeRequest) -> csi.NodePublishVolumeResponse:
        _check_capabilities(request.volume_capability)
        source, target = self._volume_directories.volume_path(request.volume_id), request.target_path
        os.makedirs(target, mode=0o750, exist_ok=True)
        if target not in mounts.mount_points_below(target):
            if os.path.exists(directories.hold_path(self._volume_directories.path, request.volume_id)):
                raise RpcError(
                    Code.FAILED_PRECONDITION,
                    "the volume is being moved or restored; if that was interrupted, run: "
                    "kubeforge volumes resume",
                )
            mounts.mount(source, target, "", mounts.MS_BIND)
        if request.readonly:
            preserved_flags = os.statvfs(target).f_flag & _PRESERVED_MOUNT_FLAGS
            mounts.mount(
                "", target, "", mounts.MS_REMOUNT | mounts.MS_BIND | mounts.MS_RDONLY | preserved_flags
            )
        return csi.NodePublishVolumeResponse()

    def _node_unpublish_volume(
        self, request: csi.NodeUnpublishVolumeRequest
    ) -> csi.NodeUnpublishVolumeResponse:
        target = request.target_path
        for mount_point in mounts.mount_points_below(target):
            mounts.unmount(mount_point)
        if os.path.isdir(target):
            os.rmdir(target)
        return csi.NodeUnpublishVolumeResponse()

    async def _node_get_volume_stats(
        self, request: csi.NodeGetVolumeStatsRequest
    ) -> csi.NodeGetVolumeStatsResponse:
        """With a quota, the kernel reports the volume's usage. Without one, it would report the disk's."""
        path = self._volume_directories.volume_path(request.volume_id)
        stats = os.statvfs(request.volume_path)
        total, available = stats.f_blocks * stats.f_frsize, stats.f_bavail * stats.f_frsize
        used, inodes = total - stats.f_bfree * stats.f_frsize, stats.f_files - stats.f_ffree
        if not self._volume_directories.quotas_enforced:
            if (measured := await self.meter.usage(path)) is None:
                raise RpcError(Code.UNAVAILABLE, "the volume is still being measured")
            total = self._get_volume_sizes().get(request.volume_id) or total
            used, inodes = measured.size, measured.inodes
            available = max(0, min(available, total - used))
        return csi.NodeGetVolumeStatsResponse(
            usage=[
                csi.VolumeUsage(unit=csi.VolumeUsage.BYTES, total=total, available=available, used=used),
                csi.VolumeUsage(
                    unit=csi.VolumeUsage.INODES, total=stats.f_files, available=stats.f_ffree, used=inodes
                ),
            ]
        )

    # ---- controller

    def _controller_get_capabilities(
        self, _: csi.ControllerGetCapabilitiesRequest
    ) -> csi.ControllerGetCapabilitiesResponse:
        capabilities = (
            _Controller.CREATE_DELETE_VOLUME,
            _Controller.GET_CAPACITY,
            _Controller.CLONE_VOLUME,
            _Controller.EXPAND_VOLUME,
            _Controller.SINGLE_NODE_MULTI_WRITER,
        )
        supported_capabilities = [
            csi.ControllerServiceCapability(rpc=_Controller(type=capability)) for capability in capabilities
        ]
        return csi.ControllerGetCapabilitiesResponse(capabilities=supported_capabilities)

    async def _create_volume(self, request: csi.CreateVolumeRequest) -> csi.CreateVolumeResponse:
        _check_capabilities(*request.volume_capabilities)
        if request.parameters:
            raise RpcError(Code.INVALID_ARGUMENT, "volume parameters are not supported")
        requisite_topologies = request.accessibility_requirements.requisite
        if requisite_topologies and self._topology not in requisite_topologies:
            raise RpcError(
                Code.RESOURCE_EXHAUSTED,
                f"node {self._node_name} does not satisfy the volume's topology requirements",
            )
        size = request.capacity_range.required_bytes or request.capacity_range.limit_bytes
        if size <= 0:
            raise RpcError(Code.INVALID_ARGUMENT, "the volume's size is missing")
        if size > (free_bytes := self._volume_directories.available_bytes(self._get_volume_sizes())):
            raise RpcError(
                Code.RESOURCE_EXHAUSTED, f"{self._node_name} has no free capacity for {size} bytes"
            )
        volume = csi.Volume(volume_id=request.name, capacity_bytes=size, accessible_topology=[self._topology])
        if request.HasField("volume_content_source"):
            source = request.volume_content_source
            origin = source.volume.volume_id or source.snapshot.snapshot_id
            await self._copy_manager.start_clone(request.name, size, origin, free_bytes)
            self._copy_manager.finish_clone(request.name)
            volume.content_source.CopyFrom(source)
        else:
            self._volume_directories.create_volume(request.name, size)
        return csi.CreateVolumeResponse(volume=volume)

    async def _delete_volume(self, request: csi.DeleteVolumeRequest) -> csi.DeleteVolumeResponse:
        await self._volume_directories.remove(request.volume_id)
        return csi.DeleteVolumeResponse()

    def _controller_expand_volume(
        self, request: csi.ControllerExpandVolumeRequest
    ) -> csi.ControllerExpandVolumeResponse:
        size = request.capacity_range.required_bytes
        size_increase = size - self._get_volume_sizes().get(request.volume_id, 0)
        if size_increase > self._volume_directories.available_bytes(self._get_volume_sizes()):
            raise RpcError(
                Code.OUT_OF_RANGE, f"{self._node_name} has no free capacity for {size_increase} more bytes"
            )
        self._volume_directories.resize(request.volume_id, size)
        return csi.ControllerExpandVolumeResponse(capacity_bytes=size)

    def _get_capacity(self, request: csi.GetCapacityRequest) -> csi.GetCapacityResponse:
        other_node = request.HasField("accessible_topology") and request.accessible_topology != self._topology
        if other_node or _unsupported_reason(request.volume_capabilities):
            return csi.GetCapacityResponse()
        return csi.GetCapacityResponse(
            available_capacity=self._volume_directories.available_bytes(self._get_volume_sizes())
        )

    def _validate_volume_capabilities(
        self, request: csi.ValidateVolumeCapabilitiesRequest
    ) -> csi.ValidateVolumeCapabilitiesResponse:
        self._volume_directories.volume_path(request.volume_id)
        if problem := _unsupported_reason(request.volume_capabilities):
            return csi.ValidateVolumeCapabilitiesResponse(message=problem)
        confirmation = csi.ValidateVolumeCapabilitiesResponse.Confirmed(
            volume_capabilities=request.volume_capabilities
        )
        return csi.ValidateVolumeCapabilitiesResponse(confirmed=confirmation)
