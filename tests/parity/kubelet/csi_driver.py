"""Scripted CSI node plugins. A volume's ID is the name of its pod, whose record gets the calls."""

import os
import stat
import subprocess
import tempfile
from typing import Any

from google.protobuf.message import Message

from control_plane.lib.grpc.server import Method
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.csi.proto import registration_pb2 as registration
from tests.parity.kubelet.runtime import PodRecord, grpc_methods
from tests.parity.kubelet.scenarios import NODE

NAME = "scripted.csi.test"
ATTACHED = "attached.csi.test"
UNSTAGED = "unstaged.csi.test"
#: Each driver's CSIDriver spec and node capabilities.
DRIVERS: dict[str, tuple[dict[str, Any], tuple[str, ...]]] = {
    NAME: ({"attachRequired": False}, ("STAGE_UNSTAGE_VOLUME",)),
    ATTACHED: (
        {"podInfoOnMount": True},
        ("STAGE_UNSTAGE_VOLUME", "EXPAND_VOLUME", "SINGLE_NODE_MULTI_WRITER"),
    ),
    UNSTAGED: (
        {
            "attachRequired": False,
            "podInfoOnMount": True,
            "volumeLifecycleModes": ["Persistent", "Ephemeral"],
        },
        ("VOLUME_MOUNT_GROUP",),
    ),
}


class CsiDriver:
    """Implements plugin registration and the node service. Methods with CamelCase names are their calls."""

    def __init__(self, pods: dict[str, PodRecord], socket: str, name: str = NAME) -> None:
        self._pods = pods
        self.socket = socket
        self._name = name
        self._mounted: set[str] = set()
        self._inline_volume_pods: dict[str, str] = {}
        self.registered = False

    def methods(self) -> dict[str, Method]:
        return grpc_methods(self, "csi.v1.Node", "pluginregistration.Registration")

    def GetInfo(self, _: Any) -> Message:
        return registration.PluginInfo(
            type="CSIPlugin", name=self._name, endpoint=self.socket, supported_versions=["1.0.0"]
        )

    def NotifyRegistrationStatus(self, request: registration.RegistrationStatus) -> None:
        self.registered = request.plugin_registered

    def NodeGetInfo(self, _: Any) -> Message:
        return csi.NodeGetInfoResponse(node_id=NODE)

    def NodeGetCapabilities(self, _: Any) -> Message:
        return csi.NodeGetCapabilitiesResponse(
            capabilities=[{"rpc": {"type": kind}} for kind in DRIVERS[self._name][1]]
        )

    def NodeStageVolume(self, request: csi.NodeStageVolumeRequest) -> None:
        self._mount("NodeStageVolume", request, request.staging_target_path)

    def NodePublishVolume(self, request: csi.NodePublishVolumeRequest) -> None:
        if request.volume_context.get("csi.storage.k8s.io/ephemeral") == "true":
            self._inline_volume_pods[request.volume_id] = request.volume_context[
                "csi.storage.k8s.io/pod.name"
            ]
        self._pod_of(request).fail_once("mount-error", "NodePublishVolume")
        self._mount("NodePublishVolume", request, request.target_path)

    def NodeExpandVolume(self, request: csi.NodeExpandVolumeRequest) -> Message:
        pod = self._begin("NodeExpandVolume", request)
        if "NodeExpandVolume" not in pod.calls:
            pod.calls.append("NodeExpandVolume")
        return csi.NodeExpandVolumeResponse(capacity_bytes=request.capacity_range.required_bytes)

    def NodeUnpublishVolume(self, request: csi.NodeUnpublishVolumeRequest) -> None:
        self._pod_of(request).fail_once("unmount-error", "NodeUnpublishVolume")
        if self._unmount("NodeUnpublishVolume", request, request.target_path):
            (os.rmdir if os.path.isdir(request.target_path) else os.unlink)(request.target_path)

    def NodeUnstageVolume(self, request: csi.NodeUnstageVolumeRequest) -> None:
        self._unmount("NodeUnstageVolume", request, request.staging_target_path)

    def _pod_of(self, request: Any) -> PodRecord:
        return self._pods[self._inline_volume_pods.get(request.volume_id, request.volume_id)]

    def _begin(self, call: str, request: Any) -> PodRecord:
        """Records a request, and fails it if the scenario says so. A repeated failure is listed once."""
        pod = self._pod_of(request)
        pod.csi_requests.setdefault(call, request)
        codes = pod.scenario.storage.errors.get(call, ()) if pod.scenario.storage else ()
        attempt = pod.csi_attempts[call]
        pod.csi_attempts[call] += 1
        if "..." in codes:
            attempt = min(attempt, len(codes) - 2)
        if attempt < len(codes):
            if (entry := f"{call} {codes[attempt]}") not in pod.calls:
                pod.calls.append(entry)
            raise RpcError(Code[codes[attempt]], "scripted")
        return pod

    def _mount(self, call: str, request: Any, path: str) -> None:
        pod = self._begin(call, request)
        if path in self._mounted:
            return
        if call == "NodePublishVolume" and request.volume_capability.HasField("block"):
            self._create_device(path)
        else:
            os.makedirs(path, exist_ok=True)
            mounts.mount_tmpfs(path, 1 << 20)
        self._mounted.add(path)
        pod.calls.append(call)

    def _create_device(self, path: str) -> None:
        """Creates a device node for a loop device, which the kernel removes when this process exits."""
        with tempfile.NamedTemporaryFile(dir="/run") as disk:
            disk.truncate(1 << 20)
            device = subprocess.check_output(["losetup", "--find", "--show", disk.name], text=True).strip()
        descriptor = os.open(device, os.O_RDONLY)
        subprocess.run(["losetup", "--detach", device], check=True)
        os.mknod(path, stat.S_IFBLK | 0o600, os.fstat(descriptor).st_rdev)

    def _unmount(self, call: str, request: Any, path: str) -> bool:
        pod = self._begin(call, request)
        if path not in self._mounted:
            return False
        if os.path.isdir(path):
            mounts.unmount(path)
        self._mounted.remove(path)
        pod.calls.append(call)
        return True
