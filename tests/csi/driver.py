"""A CSI node service for the disks in ``storage``, with its registration socket.

It runs locally and works in a machine's mount namespace: its own, or a container's given by ``pid``.
"""

import json
from collections.abc import Callable
from concurrent import futures
from pathlib import Path
from typing import Any

import grpc

from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.csi.proto import registration_pb2 as registration
from tests.csi.storage import run

NAME = "disk.csi.test"
ZONE = f"topology.{NAME}/zone"
Can = csi.NodeServiceCapability.RPC


class NodeDriver:
    """``calls`` has each call's name and request. ``refuse`` fails calls by name. ``dry`` skips mounts."""

    def __init__(
        self,
        kubelet: str,
        node: str,
        *,
        pid: int | None = None,
        zone: str = "a",
        limit: int = 0,
        dry: bool = False,
    ) -> None:
        self._dry = dry
        self.calls: list[tuple[str, Any]] = []
        self.refuse: dict[str, grpc.StatusCode] = {}
        self.registration_statuses: list[registration.RegistrationStatus] = []
        self.node = node
        self._enter = ("nsenter", "--target", str(pid), "--mount") if pid else ()
        self._mounts = f"/proc/{'1' if pid else 'self'}/mountinfo"
        self._zone = zone
        self._limit = limit
        host_path = Path(f"/proc/{pid}/root{kubelet}") if pid else Path(kubelet)
        self._inside = Path(kubelet)
        self._sockets = {
            "csi.v1.Node": host_path / "plugins" / NAME / "csi.sock",
            "pluginregistration.Registration": host_path / "plugins_registry" / f"{NAME}-reg.sock",
        }
        self._servers: list[grpc.Server] = []

    # ---- life
    def start(self) -> None:
        self._serve("csi.v1.Node", _NODE)
        self._serve("pluginregistration.Registration", _REGISTRATION)

    def stop(self) -> None:
        for server in self._servers:
            server.stop(0).wait()
        self._servers = []
        for socket in self._sockets.values():
            socket.unlink(missing_ok=True)

    def _serve(self, service: str, methods: dict[str, Any]) -> None:
        socket = self._sockets[service]
        socket.parent.mkdir(parents=True, exist_ok=True)
        socket.unlink(missing_ok=True)
        handlers = {
            name: grpc.unary_unary_rpc_method_handler(
                self._handler(name),
                request_deserializer=request.FromString,
                response_serializer=response_type.SerializeToString,
            )
            for name, (request, response_type) in methods.items()
        }
        server = grpc.server(futures.ThreadPoolExecutor(4))
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, handlers),))
        server.add_insecure_port(f"unix://{socket}")
        server.start()
        self._servers.append(server)

    def _handler(self, name: str) -> Callable[[Any, Any], Any]:
        def handle(request: Any, context: grpc.ServicerContext) -> Any:
            self.calls.append((name, request))
            if name in self.refuse:
                context.abort(self.refuse[name], f"{name} is refused")
            try:
                return getattr(self, f"_{name}")(request)
            except RuntimeError as error:
                return context.abort(grpc.StatusCode.INTERNAL, str(error))

        return handle

    def requests(self, name: str) -> list[Any]:
        return [request for called, request in self.calls if called == name]

    # ---- work on the machine
    def _run(self, *command: str) -> str:
        return run(*self._enter, *command)

    def _is_mounted(self, path: str) -> bool:
        return any(line.split()[4] == path for line in self._run("cat", self._mounts).splitlines())

    # ---- registration
    def _GetInfo(self, _: Any) -> registration.PluginInfo:
        endpoint = str(self._inside / "plugins" / NAME / "csi.sock")
        return registration.PluginInfo(
            type="CSIPlugin", name=NAME, endpoint=endpoint, supported_versions=["1.0.0"]
        )

    def _NotifyRegistrationStatus(self, status: Any) -> registration.RegistrationStatusResponse:
        self.registration_statuses.append(status)
        return registration.RegistrationStatusResponse()

    # ---- the node service
    def _NodeGetInfo(self, _: Any) -> csi.NodeGetInfoResponse:
        return csi.NodeGetInfoResponse(
            node_id=f"id-of-{self.node}",
            max_volumes_per_node=self._limit,
            accessible_topology=csi.Topology(segments={ZONE: self._zone}),
        )

    def _NodeGetCapabilities(self, _: Any) -> csi.NodeGetCapabilitiesResponse:
        kinds = (Can.STAGE_UNSTAGE_VOLUME, Can.GET_VOLUME_STATS, Can.EXPAND_VOLUME)
        return csi.NodeGetCapabilitiesResponse(
            capabilities=[csi.NodeServiceCapability(rpc=Can(type=kind)) for kind in kinds]
        )

    def _NodeStageVolume(self, request: Any) -> csi.NodeStageVolumeResponse:
        if self._dry:
            return csi.NodeStageVolumeResponse()
        device, path = request.publish_context["device"], request.staging_target_path
        # Containers have the devices that were there when they started.
        self._run("sh", "-c", f"test -b {device} || mknod {device} b 7 {device.removeprefix('/dev/loop')}")
        if request.volume_capability.HasField("mount") and not self._is_mounted(path):
            if not run("sh", "-c", f"blkid {device} || true"):
                run("mkfs.ext4", "-q", device)
            self._run("mount", device, path)
        return csi.NodeStageVolumeResponse()

    def _NodePublishVolume(self, request: Any) -> csi.NodePublishVolumeResponse:
        path = request.target_path
        if self._is_mounted(path):
            return csi.NodePublishVolumeResponse()
        if request.volume_capability.HasField("block"):
            self._run("touch", path)
            self._run("mount", "--bind", request.publish_context["device"], path)
            return csi.NodePublishVolumeResponse()
        self._run("mkdir", "-p", path)
        if self._dry:
            return csi.NodePublishVolumeResponse()
        if request.staging_target_path:
            self._run("mount", "--bind", request.staging_target_path, path)
        else:
            self._run("mount", "-t", "tmpfs", "-o", "size=1M", NAME, path)
            context_json = json.dumps(dict(request.volume_context), sort_keys=True)
            self._run("sh", "-c", f"cat > {path}/told <<'END'\n{context_json}\nEND\n")
        return csi.NodePublishVolumeResponse()

    def _NodeUnpublishVolume(self, request: Any) -> csi.NodeUnpublishVolumeResponse:
        if self._is_mounted(request.target_path):
            self._run("umount", request.target_path)
        self._run("rm", "-df", request.target_path)
        return csi.NodeUnpublishVolumeResponse()

    def _NodeUnstageVolume(self, request: Any) -> csi.NodeUnstageVolumeResponse:
        if self._is_mounted(request.staging_target_path):
            self._run("umount", request.staging_target_path)
        return csi.NodeUnstageVolumeResponse()

    def _NodeExpandVolume(self, request: Any) -> csi.NodeExpandVolumeResponse:
        # Growing ext4 needs CAP_SYS_RESOURCE, which containers that run these tests may lack.
        return csi.NodeExpandVolumeResponse(capacity_bytes=request.capacity_range.required_bytes)

    def _NodeGetVolumeStats(self, request: Any) -> csi.NodeGetVolumeStatsResponse:
        total, used, free = self._run("df", "-B1", "--output=size,used,avail", request.volume_path).split()[
            -3:
        ]
        usage = csi.VolumeUsage(
            unit=csi.VolumeUsage.BYTES, total=int(total), used=int(used), available=int(free)
        )
        return csi.NodeGetVolumeStatsResponse(usage=[usage])


_REGISTRATION = {
    "GetInfo": (registration.InfoRequest, registration.PluginInfo),
    "NotifyRegistrationStatus": (registration.RegistrationStatus, registration.RegistrationStatusResponse),
}
_NODE = {
    name: (getattr(csi, f"{name}Request"), getattr(csi, f"{name}Response"))
    for name in (
        "NodeGetInfo",
        "NodeGetCapabilities",
        "NodeStageVolume",
        "NodePublishVolume",
        "NodeUnpublishVolume",
        "NodeUnstageVolume",
        "NodeExpandVolume",
        "NodeGetVolumeStats",
    )
}
