"""Calls the container runtime over its Unix socket (CRI v1, gRPC).

Each RPC has a method, and all but the event streams have a deadline. Transport errors become
``RuntimeCallError``.

Source: k8s.io/cri-api/pkg/apis/runtime/v1, k8s.io/cri-client/pkg/remote_runtime.go (deadlines).
"""

import json
from collections.abc import AsyncIterator, Sequence
from typing import Any, Final

from google.protobuf.message import Message

from control_plane.lib.grpc import messages
from control_plane.lib.grpc.channel import Channel, Metadata
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet import metrics
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.cri.proto import containerd_events_pb2 as containerd
from control_plane.node.kubelet.tracing import Spans

_RUNTIME: Final = "/runtime.v1.RuntimeService/"
_IMAGE: Final = "/runtime.v1.ImageService/"
_STOP_MARGIN: Final = 120.0
#: Upstream sets no deadline, and a large image can take hours. Runtimes abort pulls that make no progress.
_PULL_SECONDS: Final = 24 * 3600.0


class RuntimeCallError(Exception):
    """A CRI call failed. ``code`` is the gRPC status name and ``details`` the runtime's message."""

    def __init__(self, procedure: str, code: str, details: str) -> None:
        super().__init__(RpcError(Code[code], details).go_message)
        self.procedure = procedure
        self.grpc_code = code
        self.details = details

    @property
    def is_not_found(self) -> bool:
        # cri-dockerd passes Docker's message on without a status code.
        is_docker_error = self.grpc_code == "UNKNOWN" and "No such container" in self.details
        return self.grpc_code == "NOT_FOUND" or is_docker_error

    @property
    def is_unimplemented(self) -> bool:
        return self.grpc_code == "UNIMPLEMENTED"


def _grpc_target(endpoint: str) -> str:
    """Returns the gRPC target for a CRI endpoint: a path, ``unix:///path`` or ``host:port``."""
    if endpoint.startswith("/"):
        return f"unix://{endpoint}"
    return endpoint if "://" in endpoint else f"http://{endpoint}"


class RuntimeClient:
    """The runtime and image services of one endpoint.

    Open inside a running event loop; ``close`` when done.
    """

    def __init__(
        self, endpoint: str, *, image_endpoint: str = "", timeout: float = 120.0, spans: Spans | None = None
    ) -> None:
        """Creates the channels.

        Raises: ValueError for a malformed endpoint.
        """
        self._channel = Channel(_grpc_target(endpoint))
        same_endpoint = not image_endpoint or image_endpoint == endpoint
        self._image_channel = self._channel if same_endpoint else Channel(_grpc_target(image_endpoint))
        self._timeout_seconds = timeout
        self._trace_spans = spans or Spans()

    async def close(self) -> None:
        await self._channel.close()
        if self._image_channel is not self._channel:
            await self._image_channel.close()

    async def _call(self, path: str, request: Any, response: Any, timeout: float | None = None) -> Any:
        channel = self._image_channel if path.startswith(_IMAGE) else self._channel
        rpc_name = path.rpartition("/")[2]
        try:
            with (
                metrics.measure_runtime_operation(rpc_name),
                self._trace_spans.grpc_call_span(path) as metadata,
            ):
                message = request.SerializeToString()
                data = await channel.unary(path, message, timeout or self._timeout_seconds, metadata)
                return messages.decode(response, data)
        except RpcError as error:
            raise RuntimeCallError(rpc_name, error.code.name, error.details) from error

    async def _stream_events[Event: Message](
        self, path: str, request: Any, event: type[Event], metadata: Metadata = ()
    ) -> AsyncIterator[Event]:
        stream = self._channel.start_stream(path, request.SerializeToString(), metadata, end=True)
        try:
            while (data := await stream.read()) is not None:
                yield messages.decode(event, data)
        except RpcError as error:
            raise RuntimeCallError(path.rpartition("/")[2], error.code.name, error.details) from error
        finally:
            stream.cancel()

    # ---- runtime
    async def version(self) -> cri.VersionResponse:
        reply: cri.VersionResponse = await self._call(
            _RUNTIME + "Version", cri.VersionRequest(version="0.1.0"), cri.VersionResponse, 10
        )
        return reply

    async def status(self) -> cri.StatusResponse:
        reply: cri.StatusResponse = await self._call(
            _RUNTIME + "Status", cri.StatusRequest(), cri.StatusResponse, 30
        )
        return reply

    async def sandbox_image(self) -> str:
        """Returns the sandbox image. It is empty for runtimes that pin the image instead of reporting it."""
        request = cri.StatusRequest(verbose=True)
        reply: cri.StatusResponse = await self._call(_RUNTIME + "Status", request, cri.StatusResponse, 30)
        try:
            runtime_info = json.loads(reply.info.get("config") or "{}")
        except ValueError:
            return ""
        return str(runtime_info.get("sandboxImage") or "") if isinstance(runtime_info, dict) else ""

    async def runtime_config(self) -> cri.RuntimeConfigResponse:
        reply: cri.RuntimeConfigResponse = await self._call(
            _RUNTIME + "RuntimeConfig", cri.RuntimeConfigRequest(), cri.RuntimeConfigResponse
        )
        return reply

    async def update_pod_cidr(self, pod_cidr: str) -> None:
        request = cri.UpdateRuntimeConfigRequest(
            runtime_config=cri.RuntimeConfig(network_config=cri.NetworkConfig(pod_cidr=pod_cidr))
        )
        await self._call(_RUNTIME + "UpdateRuntimeConfig", request, cri.UpdateRuntimeConfigResponse)

    # ---- sandboxes
    async def run_pod_sandbox(self, config: cri.PodSandboxConfig, handler: str = "") -> str:
        request = cri.RunPodSandboxRequest(config=config, runtime_handler=handler)
        reply = await self._call(
            _RUNTIME + "RunPodSandbox",
            request,
            cri.RunPodSandboxResponse,
            max(self._timeout_seconds * 2, 240),
        )
        return str(reply.pod_sandbox_id)

    async def stop_pod_sandbox(self, sandbox_id: str) -> None:
        request = cri.StopPodSandboxRequest(pod_sandbox_id=sandbox_id)
        await self._call(_RUNTIME + "StopPodSandbox", request, cri.StopPodSandboxResponse)

    async def remove_pod_sandbox(self, sandbox_id: str) -> None:
        request = cri.RemovePodSandboxRequest(pod_sandbox_id=sandbox_id)
        await self._call(_RUNTIME + "RemovePodSandbox", request, cri.RemovePodSandboxResponse)

    async def pod_sandbox_status(self, sandbox_id: str) -> cri.PodSandboxStatusResponse:
        request = cri.PodSandboxStatusRequest(pod_sandbox_id=sandbox_id)
        reply: cri.PodSandboxStatusResponse = await self._call(
            _RUNTIME + "PodSandboxStatus", request, cri.PodSandboxStatusResponse
        )
        return reply

    async def list_pod_sandboxes(self, labels: dict[str, str] | None = None) -> Sequence[cri.PodSandbox]:
        request = cri.ListPodSandboxRequest()
        if labels:
            request.filter.label_selector.update(labels)
        reply = await self._call(_RUNTIME + "ListPodSandbox", request, cri.ListPodSandboxResponse)
        items: Sequence[cri.PodSandbox] = reply.items
        return items

    # ---- containers
    async def create_container(
        self, sandbox_id: str, config: cri.ContainerConfig, sandbox: cri.PodSandboxConfig
    ) -> str:
        request = cri.CreateContainerRequest(pod_sandbox_id=sandbox_id, config=config, sandbox_config=sandbox)
        reply = await self._call(_RUNTIME + "CreateContainer", request, cri.CreateContainerResponse)
        return str(reply.container_id)

    async def start_container(self, container_id: str) -> None:
        request = cri.StartContainerRequest(container_id=container_id)
        await self._call(_RUNTIME + "StartContainer", request, cri.StartContainerResponse)

    async def stop_container(self, container_id: str, grace_seconds: int) -> None:
        request = cri.StopContainerRequest(container_id=container_id, timeout=grace_seconds)
        await self._call(
            _RUNTIME + "StopContainer", request, cri.StopContainerResponse, grace_seconds + _STOP_MARGIN
        )

    async def remove_container(self, container_id: str) -> None:
        request = cri.RemoveContainerRequest(container_id=container_id)
        await self._call(_RUNTIME + "RemoveContainer", request, cri.RemoveContainerResponse)

    async def list_containers(self, labels: dict[str, str] | None = None) -> Sequence[cri.Container]:
        request = cri.ListContainersRequest()
        if labels:
            request.filter.label_selector.update(labels)
        reply = await self._call(_RUNTIME + "ListContainers", request, cri.ListContainersResponse)
        items: Sequence[cri.Container] = reply.containers
        return items

    async def container_status(self, container_id: str) -> cri.ContainerStatus:
        request = cri.ContainerStatusRequest(container_id=container_id)
        reply = await self._call(_RUNTIME + "ContainerStatus", request, cri.ContainerStatusResponse)
        status: cri.ContainerStatus = reply.status
        return status

    async def update_container_resources(self, container_id: str, linux: cri.LinuxContainerResources) -> None:
        request = cri.UpdateContainerResourcesRequest(container_id=container_id, linux=linux)
        await self._call(_RUNTIME + "UpdateContainerResources", request, cri.UpdateContainerResourcesResponse)

    async def update_pod_sandbox_resources(self, sandbox_id: str, linux: cri.LinuxPodSandboxConfig) -> None:
        request = cri.UpdatePodSandboxResourcesRequest(
            pod_sandbox_id=sandbox_id, overhead=linux.overhead, resources=linux.resources
        )
        await self._call(
            _RUNTIME + "UpdatePodSandboxResources", request, cri.UpdatePodSandboxResourcesResponse
        )

    async def reopen_container_log(self, container_id: str) -> None:
        request = cri.ReopenContainerLogRequest(container_id=container_id)
        await self._call(_RUNTIME + "ReopenContainerLog", request, cri.ReopenContainerLogResponse)

    async def checkpoint_container(self, container_id: str, location: str, timeout: int) -> None:
        """Writes a checkpoint archive. ``timeout`` is in seconds, and 0 uses the runtime's default."""
        request = cri.CheckpointContainerRequest(
            container_id=container_id, location=location, timeout=timeout
        )
        path, deadline = (
            _RUNTIME + "CheckpointContainer",
            timeout + self._timeout_seconds if timeout else None,
        )
        await self._call(path, request, cri.CheckpointContainerResponse, deadline)

    # ---- streaming
    async def exec_sync(
        self, container_id: str, command: Sequence[str], timeout: int
    ) -> cri.ExecSyncResponse:
        """Runs a command to completion. ``timeout`` is in seconds, and 0 waits for up to a day."""
        request = cri.ExecSyncRequest(container_id=container_id, cmd=command, timeout=timeout)
        deadline = timeout + self._timeout_seconds if timeout else 24 * 3600.0
        reply: cri.ExecSyncResponse = await self._call(
            _RUNTIME + "ExecSync", request, cri.ExecSyncResponse, deadline
        )
        return reply

    async def exec(self, request: cri.ExecRequest) -> str:
        return str((await self._call(_RUNTIME + "Exec", request, cri.ExecResponse)).url)

    async def attach(self, request: cri.AttachRequest) -> str:
        return str((await self._call(_RUNTIME + "Attach", request, cri.AttachResponse)).url)

    async def port_forward(self, sandbox_id: str, ports: Sequence[int]) -> str:
        request = cri.PortForwardRequest(pod_sandbox_id=sandbox_id, port=ports)
        return str((await self._call(_RUNTIME + "PortForward", request, cri.PortForwardResponse)).url)

    # ---- events and statistics
    async def container_events(self) -> AsyncIterator[cri.ContainerEventResponse]:
        """Streams CRI container events.

        Raises: RuntimeCallError (unimplemented before containerd 1.7).
        """
        path = _RUNTIME + "GetContainerEvents"
        async for event in self._stream_events(path, cri.GetEventsRequest(), cri.ContainerEventResponse):
            yield event

    async def containerd_task_events(self) -> AsyncIterator[str]:
        """Streams the topics of containerd's task events in the CRI namespace.

        Raises: RuntimeCallError (unimplemented) if the runtime is not containerd.
        """
        request = containerd.SubscribeRequest(
            filters=['namespace==k8s.io,topic~="^/tasks/(exit|delete|oom)"']
        )
        path = "/containerd.services.events.v1.Events/Subscribe"
        namespace = (("containerd-namespace", "k8s.io"),)
        async for event in self._stream_events(path, request, containerd.Envelope, namespace):
            yield event.topic

    async def list_container_stats(self) -> Sequence[cri.ContainerStats]:
        reply = await self._call(
            _RUNTIME + "ListContainerStats", cri.ListContainerStatsRequest(), cri.ListContainerStatsResponse
        )
        stats: Sequence[cri.ContainerStats] = reply.stats
        return stats

    # ---- images
    async def list_images(self) -> Sequence[cri.Image]:
        reply = await self._call(_IMAGE + "ListImages", cri.ListImagesRequest(), cri.ListImagesResponse)
        images: Sequence[cri.Image] = reply.images
        return images

    async def image_status(self, image: str) -> cri.Image | None:
        """The image by name or id; None where the runtime does not have it."""
        request = cri.ImageStatusRequest(image=cri.ImageSpec(image=image))
        reply = await self._call(_IMAGE + "ImageStatus", request, cri.ImageStatusResponse)
        return reply.image if reply.HasField("image") and reply.image.id else None

    async def pull_image(
        self, image: str, auth: cri.AuthConfig | None, sandbox: cri.PodSandboxConfig | None
    ) -> str:
        # Snapshotters and VM-based runtimes choose how to pull by the pod's annotations.
        annotations = sandbox.annotations if sandbox is not None else None
        spec = cri.ImageSpec(image=image, user_specified_image=image, annotations=annotations)
        request = cri.PullImageRequest(image=spec, auth=auth, sandbox_config=sandbox)
        reply = await self._call(_IMAGE + "PullImage", request, cri.PullImageResponse, _PULL_SECONDS)
        return str(reply.image_ref)

    async def remove_image(self, image: str) -> None:
        request = cri.RemoveImageRequest(image=cri.ImageSpec(image=image))
        await self._call(_IMAGE + "RemoveImage", request, cri.RemoveImageResponse)

    async def image_fs_info(self) -> cri.ImageFsInfoResponse:
        reply: cri.ImageFsInfoResponse = await self._call(
            _IMAGE + "ImageFsInfo", cri.ImageFsInfoRequest(), cri.ImageFsInfoResponse
        )
        return reply
