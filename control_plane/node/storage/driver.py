"""The CSI identity, node and controller services, and kubelet plugin registration.

One socket in the kubelet's ``plugins_registry`` serves them all. The kubelet registers the driver again when
the socket is recreated. It is kept on exit so that a restart does not deregister the driver.

Source: github.com/container-storage-interface/spec/spec.md.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, TypeVar

from google.protobuf.message import Message

from control_plane import GIT_VERSION
from control_plane.api import node_storage
from control_plane.component_base import subprocesses
from control_plane.lib.grpc.server import Method
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.csi.proto import registration_pb2 as registration
from control_plane.node.storage import copies, directories

_Request = TypeVar("_Request", bound=Message)
_Mode = csi.VolumeCapability.AccessMode
_MODES: Final = frozenset(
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
_CODES: Final = {
    errno.ENOENT: Code.NOT_FOUND,
    errno.EINVAL: Code.INVALID_ARGUMENT,
    errno.ENOSPC: Code.RESOURCE_EXHAUSTED,
}
_KEPT_OPTIONS: Final = os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC
"""The mount(2) flags to inherit from the underlying file system."""


def _method(request: type[_Request], handler: Callable[[_Request], Message | Awaitable[Message]]) -> Method:
    async def answer(body: bytes) -> bytes:
        try:
            found = handler(request.FromString(body))
            return (found if isinstance(found, Message) else await found).SerializeToString()
        except directories.InUse as error:
            raise RpcError(Code.FAILED_PRECONDITION, str(error)) from error
        except subprocesses.CommandError as error:
            raise RpcError(Code.INTERNAL, str(error)) from error
        except OSError as error:
            raise RpcError(_CODES.get(error.errno or 0, Code.INTERNAL), str(error)) from error

    return answer


def _unsupported_reason(capabilities: Iterable[csi.VolumeCapability]) -> str:
    """Returns why a directory cannot provide these capabilities, or an empty string."""
    for one in capabilities:
        if one.HasField("block"):
            return "block volumes are not supported, because volumes are directories"
        if one.mount.fs_type:
            return (
                f"file system {one.mount.fs_type} is not supported, because volumes are directories on "
                "the node's file system"
            )
        if one.mount.mount_flags:
            return "mount options are not supported"
        if one.access_mode.mode not in _MODES:
            mode = _Mode.Mode.Name(one.access_mode.mode)
            return f"access mode {mode} is not supported, because each volume is on one node"
    return ""


def _check(*capabilities: csi.VolumeCapability) -> None:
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
        self._disk = disk
        self._copied = copied
        self._sizes = sizes
        self._topology = csi.Topology(segments={node_storage.NODE_LABEL: node})
        self._node = node
        self.problem = ""

    def methods(self) -> dict[str, Method]:
        services: dict[str, dict[str, tuple[type[Message], Callable[[Any], Any]]]] = {
            "pluginregistration.Registration": {
                "GetInfo": (registration.InfoRequest, self._registration),
                "NotifyRegistrationStatus": (registration.RegistrationStatus, self._registered),
            },
            "csi.v1.Identity": {
                "GetPluginInfo": (csi.GetPluginInfoRequest, self._info),
                "GetPluginCapabilities": (csi.GetPluginCapabilitiesRequest, self._capabilities),
                "Probe": (csi.ProbeRequest, lambda _: csi.ProbeResponse()),
            },
            "csi.v1.Node": {
                "NodeGetInfo": (csi.NodeGetInfoRequest, self._node_info),
                "NodeGetCapabilities": (csi.NodeGetCapabilitiesRequest, self._node_capabilities),
                "NodePublishVolume": (csi.NodePublishVolumeRequest, self._publish),
                "NodeUnpublishVolume": (csi.NodeUnpublishVolumeRequest, self._unpublish),
                "NodeGetVolumeStats": (csi.NodeGetVolumeStatsRequest, self._stats),
            },
            "csi.v1.Controller": {
                "ControllerGetCapabilities": (
                    csi.ControllerGetCapabilitiesRequest,
                    self._controller_capabilities,
                ),
                "CreateVolume": (csi.CreateVolumeRequest, self._create),
                "DeleteVolume": (csi.DeleteVolumeRequest, self._delete),
                "ControllerExpandVolume": (csi.ControllerExpandVolumeRequest, self._expand),
                "GetCapacity": (csi.GetCapacityRequest, self._capacity),
                "ValidateVolumeCapabilities": (csi.ValidateVolumeCapabilitiesRequest, self._validate),
            },
        }
        return {
            f"/{service}/{name}": _method(request, handler)
            for service, named in services.items()
            for name, (request, handler) in named.items()
        }

    # ---- registration and identity

    def _registration(self, _: registration.InfoRequest) -> registration.PluginInfo:
        return registration.PluginInfo(
            type="CSIPlugin", name=node_storage.DRIVER, supported_versions=["1.0.0"]
        )

    def _registered(self, told: registration.RegistrationStatus) -> registration.RegistrationStatusResponse:
        self.problem = "" if told.plugin_registered else f"the kubelet rejected the driver: {told.error}"
        return registration.RegistrationStatusResponse()

    def _info(self, _: csi.GetPluginInfoRequest) -> csi.GetPluginInfoResponse:
        return csi.GetPluginInfoResponse(name=node_storage.DRIVER, vendor_version=GIT_VERSION)

    def _capabilities(self, _: csi.GetPluginCapabilitiesRequest) -> csi.GetPluginCapabilitiesResponse:
        expansion = csi.PluginCapability.VolumeExpansion
        found = [
            csi.PluginCapability(service=_Service(type=kind))
            for kind in (_Service.CONTROLLER_SERVICE, _Service.VOLUME_ACCESSIBILITY_CONSTRAINTS)
        ]
        found.append(csi.PluginCapability(volume_expansion=expansion(type=expansion.ONLINE)))
        return csi.GetPluginCapabilitiesResponse(capabilities=found)

    # ---- node

    def _node_info(self, _: csi.NodeGetInfoRequest) -> csi.NodeGetInfoResponse:
        return csi.NodeGetInfoResponse(node_id=self._node, accessible_topology=self._topology)

    def _node_capabilities(self, _: csi.NodeGetCapabilitiesRequest) -> csi.NodeGetCapabilitiesResponse:
        kinds = (_Node.GET_VOLUME_STATS, _Node.SINGLE_NODE_MULTI_WRITER)
        found = [csi.NodeServiceCapability(rpc=_Node(type=kind)) for kind in kinds]
        return csi.NodeGetCapabilitiesResponse(capabilities=found)

    def _publish(self, request: csi.NodePublishVolumeRequest) -> csi.NodePublishVolumeResponse:
        _check(request.volume_capability)
        source, target = self._disk.where(request.volume_id), request.target_path
        os.makedirs(target, mode=0o750, exist_ok=True)
        if target not in mounts.mount_points_below(target):
            mounts.mount(source, target, "", mounts.MS_BIND)
        if request.readonly:
            kept = os.statvfs(target).f_flag & _KEPT_OPTIONS
            mounts.mount("", target, "", mounts.MS_REMOUNT | mounts.MS_BIND | mounts.MS_RDONLY | kept)
        return csi.NodePublishVolumeResponse()

    def _unpublish(self, request: csi.NodeUnpublishVolumeRequest) -> csi.NodeUnpublishVolumeResponse:
        target = request.target_path
        for point in mounts.mount_points_below(target):
            mounts.unmount(point)
        if os.path.isdir(target):
            os.rmdir(target)
        return csi.NodeUnpublishVolumeResponse()

    def _stats(self, request: csi.NodeGetVolumeStatsRequest) -> csi.NodeGetVolumeStatsResponse:
        """Reports the volume's usage if it has a quota, and the whole disk's otherwise."""
        self._disk.where(request.volume_id)
        found = os.statvfs(request.volume_path)
        size = found.f_frsize
        usage = [
            csi.VolumeUsage(
                unit=csi.VolumeUsage.BYTES,
                total=found.f_blocks * size,
                available=found.f_bavail * size,
                used=(found.f_blocks - found.f_bfree) * size,
            ),
            csi.VolumeUsage(
                unit=csi.VolumeUsage.INODES,
                total=found.f_files,
                available=found.f_ffree,
                used=found.f_files - found.f_ffree,
            ),
        ]
        return csi.NodeGetVolumeStatsResponse(usage=usage)

    # ---- controller

    def _controller_capabilities(
        self, _: csi.ControllerGetCapabilitiesRequest
    ) -> csi.ControllerGetCapabilitiesResponse:
        kinds = (
            _Controller.CREATE_DELETE_VOLUME,
            _Controller.GET_CAPACITY,
            _Controller.CLONE_VOLUME,
            _Controller.EXPAND_VOLUME,
            _Controller.SINGLE_NODE_MULTI_WRITER,
        )
        found = [csi.ControllerServiceCapability(rpc=_Controller(type=kind)) for kind in kinds]
        return csi.ControllerGetCapabilitiesResponse(capabilities=found)

    async def _create(self, request: csi.CreateVolumeRequest) -> csi.CreateVolumeResponse:
        _check(*request.volume_capabilities)
        if request.parameters:
            raise RpcError(Code.INVALID_ARGUMENT, "volume parameters are not supported")
        requisite = request.accessibility_requirements.requisite
        if requisite and self._topology not in requisite:
            raise RpcError(
                Code.RESOURCE_EXHAUSTED,
                f"node {self._node} does not satisfy the volume's topology requirements",
            )
        size = request.capacity_range.required_bytes or request.capacity_range.limit_bytes
        if size <= 0:
            raise RpcError(Code.INVALID_ARGUMENT, "the volume's size is missing")
        if size > (room := self._disk.available(self._sizes())):
            raise RpcError(Code.RESOURCE_EXHAUSTED, f"{self._node} has no free capacity for {size} bytes")
        made = csi.Volume(volume_id=request.name, capacity_bytes=size, accessible_topology=[self._topology])
        if request.HasField("volume_content_source"):
            source = request.volume_content_source
            origin = source.volume.volume_id or source.snapshot.snapshot_id
            await self._copied.begin_volume(request.name, size, origin, room)
            self._copied.finish_volume(request.name)
            made.content_source.CopyFrom(source)
        else:
            self._disk.make(request.name, size)
        return csi.CreateVolumeResponse(volume=made)

    async def _delete(self, request: csi.DeleteVolumeRequest) -> csi.DeleteVolumeResponse:
        await self._disk.remove(request.volume_id)
        return csi.DeleteVolumeResponse()

    def _expand(self, request: csi.ControllerExpandVolumeRequest) -> csi.ControllerExpandVolumeResponse:
        size = request.capacity_range.required_bytes
        more = size - self._sizes().get(request.volume_id, 0)
        if more > self._disk.available(self._sizes()):
            raise RpcError(Code.OUT_OF_RANGE, f"{self._node} has no free capacity for {more} more bytes")
        self._disk.resize(request.volume_id, size)
        return csi.ControllerExpandVolumeResponse(capacity_bytes=size)

    def _capacity(self, request: csi.GetCapacityRequest) -> csi.GetCapacityResponse:
        elsewhere = request.HasField("accessible_topology") and request.accessible_topology != self._topology
        if elsewhere or _unsupported_reason(request.volume_capabilities):
            return csi.GetCapacityResponse()
        return csi.GetCapacityResponse(available_capacity=self._disk.available(self._sizes()))

    def _validate(
        self, request: csi.ValidateVolumeCapabilitiesRequest
    ) -> csi.ValidateVolumeCapabilitiesResponse:
        self._disk.where(request.volume_id)
        if problem := _unsupported_reason(request.volume_capabilities):
            return csi.ValidateVolumeCapabilitiesResponse(message=problem)
        confirmed = csi.ValidateVolumeCapabilitiesResponse.Confirmed(
            volume_capabilities=request.volume_capabilities
        )
        return csi.ValidateVolumeCapabilitiesResponse(confirmed=confirmed)
