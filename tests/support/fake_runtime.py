"""A container runtime in memory, for the unit tests of the kubelet's parts.

Tests that need pods to run use the scripted runtime in ``tests/parity/kubelet/runtime.py``.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from control_plane.node.kubelet.cri.client import RuntimeCallError
from control_plane.node.kubelet.cri.proto import api_pb2 as cri


@dataclass(kw_only=True)
class FakeRuntime:
    """Stands in for `RuntimeClient`. It reports what the test stores in it, has no pods and starts none.

    ``errors`` maps the name of a method to the exception that it raises. A call is counted in ``calls``, and
    a resource update is recorded, even if it then fails.
    """

    runtime_version: str = "1.7.0"
    pause_image: str = ""
    images: list[cri.Image] = field(default_factory=list)
    image_filesystems: list[cri.FilesystemUsage] = field(default_factory=list)
    container_stats: list[cri.ContainerStats] = field(default_factory=list)
    errors: dict[str, Exception] = field(default_factory=dict)
    undeletable_images: Sequence[str] = ()

    calls: Counter[str] = field(default_factory=Counter, init=False)
    removed_images: list[str] = field(default_factory=list, init=False)
    container_updates: list[tuple[str, cri.LinuxContainerResources]] = field(default_factory=list, init=False)
    sandbox_updates: list[tuple[str, cri.LinuxContainerResources]] = field(default_factory=list, init=False)

    def _call(self, method: str) -> None:
        self.calls[method] += 1
        if method in self.errors:
            raise self.errors[method]

    async def version(self) -> cri.VersionResponse:
        self._call("version")
        return cri.VersionResponse(runtime_name="containerd", runtime_version=self.runtime_version)

    async def status(self) -> cri.StatusResponse:
        self._call("status")
        conditions = [{"type": name, "status": True} for name in ("RuntimeReady", "NetworkReady")]
        return cri.StatusResponse(status={"conditions": conditions})

    async def sandbox_image(self) -> str:
        self._call("sandbox_image")
        return self.pause_image

    async def run_pod_sandbox(self, config: cri.PodSandboxConfig, handler: str = "") -> str:
        self._call("run_pod_sandbox")
        raise RuntimeCallError("RunPodSandbox", "UNAVAILABLE", "this runtime starts no pods")

    async def list_pod_sandboxes(self, labels: dict[str, str] | None = None) -> Sequence[cri.PodSandbox]:
        self._call("list_pod_sandboxes")
        return []

    async def list_containers(self, labels: dict[str, str] | None = None) -> Sequence[cri.Container]:
        self._call("list_containers")
        return []

    async def update_container_resources(self, container_id: str, linux: cri.LinuxContainerResources) -> None:
        self.container_updates.append((container_id, linux))
        self._call("update_container_resources")

    async def update_pod_sandbox_resources(self, sandbox_id: str, linux: cri.LinuxPodSandboxConfig) -> None:
        self.sandbox_updates.append((sandbox_id, linux.resources))
        self._call("update_pod_sandbox_resources")

    async def list_container_stats(self) -> Sequence[cri.ContainerStats]:
        self._call("list_container_stats")
        return self.container_stats

    async def list_images(self) -> Sequence[cri.Image]:
        self._call("list_images")
        return self.images

    async def remove_image(self, image: str) -> None:
        self._call("remove_image")
        if image in self.undeletable_images:
            raise RuntimeCallError("RemoveImage", "INTERNAL", "device busy")
        self.removed_images.append(image)

    async def image_fs_info(self) -> cri.ImageFsInfoResponse:
        self._call("image_fs_info")
        return cri.ImageFsInfoResponse(image_filesystems=self.image_filesystems)
