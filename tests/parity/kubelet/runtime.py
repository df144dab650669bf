"""A scripted CRI runtime. It runs nothing, records the kubelet's calls, and fails as each scenario says.

Where CRI leaves a choice, it behaves like containerd.
"""

import asyncio
import hashlib
import inspect
import re
import secrets
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, get_type_hints

from google.protobuf.message import Message

from control_plane.lib.grpc.server import Method
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from tests.parity.kubelet.scenarios import IMAGE, REGISTRY, SETUP, TARGET, Scenario

POD_NETWORK = "10.244.0.0/16"
_SHORTEST_GRACE_SECONDS = 2
_PRIVATE_IMAGE = re.compile(r"[^/]*\.(private|plugin|token)\.test/")


@dataclass
class PodRecord:
    """What has happened to one pod in the runtime and in the CSI driver."""

    scenario: Scenario
    #: The calls that changed something or failed. Repeating an idempotent call leaves no trace.
    calls: list[str] = field(default_factory=list)
    addresses: list[str] = field(default_factory=list)
    sandbox_config: cri.PodSandboxConfig | None = None
    container_configs: dict[str, cri.ContainerConfig] = field(default_factory=dict)
    runtime_handler: str = ""
    hosts_file: str = ""
    http_requests: set[str] = field(default_factory=set)
    #: A container that has the fault "hung" stops only once this is set.
    may_stop: asyncio.Event = field(default_factory=asyncio.Event)
    #: The first request of each CSI call, and how often it was made.
    csi_requests: dict[str, Any] = field(default_factory=dict)
    csi_attempts: Counter[str] = field(default_factory=Counter)
    fault_used: bool = False
    target_starts: int = 0

    def use_fault(self, fault: str) -> bool:
        """Returns True once if the scenario has this fault."""
        if self.scenario.fault != fault or self.fault_used:
            return False
        self.fault_used = True
        return True

    def note_once(self, call: str) -> None:
        """Records a call that a kubelet repeats until it succeeds."""
        if call not in self.calls:
            self.calls.append(call)

    def fail_once(self, fault: str, call: str) -> None:
        if self.use_fault(fault):
            self.calls.append(f"{call} failed")
            raise RpcError(Code.UNKNOWN, f"injected {fault}")


@dataclass
class Sandbox:
    pod: PodRecord
    status: cri.PodSandboxStatus
    log_directory: str


@dataclass
class Container:
    sandbox: Sandbox
    status: cri.ContainerStatus
    healthy: bool = True

    @property
    def name(self) -> str:
        return self.status.metadata.name

    def exit(self, code: int, reason: str = "") -> None:
        self.status.state, self.status.exit_code = cri.CONTAINER_EXITED, code
        self.status.reason = reason or ("Error" if code else "Completed")
        self.status.finished_at = time.time_ns()


def grpc_methods(handlers: object, *services: str) -> dict[str, Method]:
    """Serves the CamelCase methods of ``handlers``. One that reads its ``request`` annotates its type."""

    def serve(handler: Callable[[Any], Message | None]) -> Method:
        request_type = get_type_hints(handler).get("request")

        async def method(data: bytes) -> bytes:
            response = handler(request_type and request_type.FromString(data))
            if inspect.isawaitable(response):
                response = await response
            return b"" if response is None else response.SerializeToString()

        return method

    names = [name for name in dir(handlers) if name[0].isupper()]
    return {f"/{service}/{name}": serve(getattr(handlers, name)) for service in services for name in names}


class Runtime:
    """Implements the runtime and image services. Methods with CamelCase names are their calls."""

    def __init__(self, pods: dict[str, PodRecord], image_directory: Path) -> None:
        self._pods = pods
        self._image_directory = image_directory
        self._sandboxes: dict[str, Sandbox] = {}
        self._containers: dict[str, Container] = {}
        self._images = [_image(IMAGE)]
        self._address_count = 0

    def methods(self) -> dict[str, Method]:
        return grpc_methods(self, "runtime.v1.RuntimeService", "runtime.v1.ImageService")

    # ---- faults

    def inject(self, pod: PodRecord) -> None:
        """Changes the pod's state as its fault says, without the kubelet's involvement."""
        fault = pod.scenario.fault
        sandboxes = [sandbox for sandbox in self._sandboxes.values() if sandbox.pod is pod]
        containers = [container for container in self._containers.values() if container.sandbox.pod is pod]
        for container in containers:
            is_target = container.name == TARGET
            if fault == "wiped" or (fault, container.name) in (("lost", TARGET), ("init-removed", SETUP)):
                del self._containers[container.status.id]
            elif fault == "reboot" and container.status.state == cri.CONTAINER_RUNNING:
                container.exit(255, "Unknown")
            elif is_target and fault in ("exit-0", "exit-1"):
                Path(container.status.mounts[-1].host_path).write_text("last words")
                container.status.message = "from the runtime" if fault == "exit-1" else ""
                container.exit(int(fault[-1]))
            elif is_target and fault == "crash":
                container.exit(2)
            elif is_target and fault == "unknown":
                container.status.state = cri.CONTAINER_UNKNOWN
            elif is_target and fault in ("unhealthy", "hung"):
                container.healthy = False
        for sandbox in sandboxes:
            if fault == "wiped":
                del self._sandboxes[sandbox.status.id]
            elif fault in ("reboot", "sandbox-dead"):
                sandbox.status.state = cri.SANDBOX_NOTREADY

    # ---- the runtime itself

    def Version(self, _: Any) -> Message:
        return cri.VersionResponse(
            version="0.1.0", runtime_name="scripted", runtime_version="1.0.0", runtime_api_version="v1"
        )

    def Status(self, _: Any) -> Message:
        conditions = [
            cri.RuntimeCondition(type=kind, status=True) for kind in ("RuntimeReady", "NetworkReady")
        ]
        return cri.StatusResponse(status=cri.RuntimeStatus(conditions=conditions))

    def RuntimeConfig(self, _: Any) -> Message:
        return cri.RuntimeConfigResponse(linux=cri.LinuxRuntimeConfiguration(cgroup_driver=cri.CGROUPFS))

    def _empty_response(self, _: Any) -> None:
        return None

    UpdateRuntimeConfig = ListContainerStats = ListPodSandboxStats = _empty_response

    # ---- sandboxes

    def RunPodSandbox(self, request: cri.RunPodSandboxRequest) -> Message:
        config = request.config
        pod = self._pods[config.metadata.name]
        pod.fail_once("sandbox-error", "RunPodSandbox")
        pod.calls.append("RunPodSandbox")
        pod.sandbox_config, pod.runtime_handler = config, request.runtime_handler
        options = config.linux.security_context.namespace_options
        status = cri.PodSandboxStatus(
            id=secrets.token_hex(32),
            metadata=config.metadata,
            state=cri.SANDBOX_READY,
            created_at=time.time_ns(),
            network=cri.PodSandboxNetworkStatus(),
            linux=cri.LinuxPodSandboxStatus(namespaces=cri.Namespace(options=options)),
            labels=config.labels,
            annotations=config.annotations,
            runtime_handler=request.runtime_handler,
        )
        if options.network != cri.NODE:
            self._address_count += 1
            status.network.ip = f"10.244.{self._address_count // 250}.{self._address_count % 250 + 1}"
            pod.addresses.append(status.network.ip)
        if pod.scenario.fault == "extra-addresses":
            status.network.additional_ips.extend(cri.PodIP(ip=ip) for ip in ("10.245.0.1", "FD00:0::1"))
        self._sandboxes[status.id] = Sandbox(pod, status, config.log_directory)
        return cri.RunPodSandboxResponse(pod_sandbox_id=status.id)

    def StopPodSandbox(self, request: cri.StopPodSandboxRequest) -> None:
        sandbox = self._sandboxes.get(request.pod_sandbox_id)
        if sandbox is None:
            return
        for container in self._containers.values():
            if container.sandbox is sandbox and container.status.state in _MAY_RUN:
                container.exit(137)
        if sandbox.status.state == cri.SANDBOX_READY or sandbox.status.network.ip:
            sandbox.pod.calls.append("StopPodSandbox")
        sandbox.status.state, sandbox.status.network.ip = cri.SANDBOX_NOTREADY, ""

    def RemovePodSandbox(self, request: cri.RemovePodSandboxRequest) -> None:
        self.StopPodSandbox(cri.StopPodSandboxRequest(pod_sandbox_id=request.pod_sandbox_id))
        sandbox = self._sandboxes.pop(request.pod_sandbox_id, None)
        self._containers = {
            key: value for key, value in self._containers.items() if value.sandbox is not sandbox
        }

    def PodSandboxStatus(self, request: cri.PodSandboxStatusRequest) -> Message:
        return cri.PodSandboxStatusResponse(status=_get_by_id(self._sandboxes, request.pod_sandbox_id).status)

    def ListPodSandbox(self, request: cri.ListPodSandboxRequest) -> Message:
        response = cri.ListPodSandboxResponse()
        for sandbox in self._sandboxes.values():
            if _matches_filter(request.filter, status := sandbox.status):
                response.items.add(id=status.id, metadata=status.metadata, **_listed_fields(status))
        return response

    # ---- containers

    def CreateContainer(self, request: cri.CreateContainerRequest) -> Message:
        sandbox, config = _get_by_id(self._sandboxes, request.pod_sandbox_id), request.config
        pod, name = sandbox.pod, config.metadata.name
        if name == TARGET:
            pod.fail_once("create-error", f"CreateContainer {name}")
        pod.calls.append(f"CreateContainer {name}")
        pod.container_configs[name] = config
        for mount in config.mounts:
            if mount.container_path == "/etc/hosts":
                pod.hosts_file = Path(mount.host_path).read_text()
        status = cri.ContainerStatus(
            id=secrets.token_hex(32),
            metadata=config.metadata,
            state=cri.CONTAINER_CREATED,
            created_at=time.time_ns(),
            image=cri.ImageSpec(image=config.image.user_specified_image),
            image_ref=config.image.image,
            labels=config.labels,
            annotations=config.annotations,
            mounts=config.mounts,
            log_path=f"{sandbox.log_directory}/{config.log_path}",
        )
        self._containers[status.id] = Container(sandbox, status)
        return cri.CreateContainerResponse(container_id=status.id)

    def StartContainer(self, request: cri.StartContainerRequest) -> None:
        container = _get_by_id(self._containers, request.container_id)
        pod, call = container.sandbox.pod, f"StartContainer {container.name}"
        if container.name == TARGET:
            pod.target_starts += 1
            pod.fail_once("stuck-created", call)
            if pod.scenario.fault == "start-error" and not pod.fault_used:
                container.exit(128, "StartError")
            pod.fail_once("start-error", call)
        pod.calls.append(call)
        container.status.state, container.status.started_at = cri.CONTAINER_RUNNING, time.time_ns()
        with Path(container.status.log_path).open("a") as log:
            log.write(pod.scenario.log)
        # An init container that is the target runs until its fault, and succeeds at the next attempt.
        is_retried_init = (container.name, pod.scenario.kind) == (TARGET, "init") and pod.target_starts > 1
        if container.name == SETUP or is_retried_init:
            container.exit(0)

    def StopContainer(self, request: cri.StopContainerRequest) -> Awaitable[None] | None:
        container = _get_by_id(self._containers, request.container_id)
        if container.status.state not in _MAY_RUN:
            return None
        pod, call = container.sandbox.pod, f"StopContainer {container.name}"
        if container.name == TARGET:
            pod.fail_once("stop-error", call)
        pod.calls.append(call if request.timeout > _SHORTEST_GRACE_SECONDS else f"{call} quickly")
        if pod.scenario.fault == "hung":
            return self._exit_later(container)
        return container.exit(143)

    async def _exit_later(self, container: Container) -> None:
        await container.sandbox.pod.may_stop.wait()
        container.exit(137)

    def ReopenContainerLog(self, request: cri.ReopenContainerLogRequest) -> None:
        container = _get_by_id(self._containers, request.container_id)
        if container.sandbox.pod.scenario.log:
            container.sandbox.pod.calls.append("ReopenContainerLog")
            Path(container.status.log_path).touch()

    def RemoveContainer(self, request: cri.RemoveContainerRequest) -> None:
        container = self._containers.pop(request.container_id, None)
        if container is not None and container.status.state == cri.CONTAINER_RUNNING:
            container.sandbox.pod.calls.append(f"RemoveContainer {container.name} while it runs")

    def ContainerStatus(self, request: cri.ContainerStatusRequest) -> Message:
        return cri.ContainerStatusResponse(status=_get_by_id(self._containers, request.container_id).status)

    def ListContainers(self, request: cri.ListContainersRequest) -> Message:
        response = cri.ListContainersResponse()
        for container in self._containers.values():
            status, sandbox_id = container.status, container.sandbox.status.id
            if _matches_filter(request.filter, status) and request.filter.pod_sandbox_id in ("", sandbox_id):
                response.containers.add(
                    id=status.id,
                    pod_sandbox_id=sandbox_id,
                    metadata=status.metadata,
                    image=status.image,
                    image_ref=status.image_ref,
                    **_listed_fields(status),
                )
        return response

    def ExecSync(self, request: cri.ExecSyncRequest) -> Message:
        container = _get_by_id(self._containers, request.container_id)
        pod, command = container.sandbox.pod, request.cmd[0]
        if command == "liveness":
            return cri.ExecSyncResponse(exit_code=0 if container.healthy else 1)
        if command == "startup":  # Only a container's second instance starts.
            return cri.ExecSyncResponse(exit_code=0 if container.status.metadata.attempt else 1)
        if command == "check":
            if code := {"times-out": Code.DEADLINE_EXCEEDED, "errors": Code.INTERNAL}.get(request.cmd[1]):
                raise RpcError(code, "scripted")
            return cri.ExecSyncResponse(
                exit_code=3 if request.cmd[1] == "fails" else 0, stdout=b"out", stderr=b"err"
            )
        pod.calls.append(f"{command} {container.name}")
        if command == "postStart" and pod.use_fault("hook-error"):
            return cri.ExecSyncResponse(exit_code=3, stdout=b"out", stderr=b"err")
        return cri.ExecSyncResponse()

    # ---- images

    def ListImages(self, _: Any) -> Message:
        return cri.ListImagesResponse(images=self._images)

    def ImageStatus(self, request: cri.ImageStatusRequest) -> Message:
        matches = (image for image in self._images if request.image.image in (image.id, *image.repo_tags))
        return cri.ImageStatusResponse(image=next(matches, None))

    def PullImage(self, request: cri.PullImageRequest) -> Message:
        pod = self._pods[request.sandbox_config.metadata.name]
        pod.fail_once("pull-error", "PullImage")
        name, auth = request.image.image, request.auth
        call = f"PullImage {auth.username}:{auth.password}" if request.HasField("auth") else "PullImage"
        if name.startswith(f"{REGISTRY}/failing:"):
            raise RpcError(Code.UNKNOWN, f"{name.partition(':')[2]}: scripted")
        if _PRIVATE_IMAGE.match(name) and auth.password in ("", "wrong"):
            pod.note_once(f"{call} denied")
            raise RpcError(Code.UNKNOWN, f"access denied for '{auth.username}'")
        pod.calls.append(call)
        self._images.append(_image(request.image.image))
        return cri.PullImageResponse(image_ref=self._images[-1].id)

    def ImageFsInfo(self, _: Any) -> Message:
        usage = cri.FilesystemUsage(
            timestamp=time.time_ns(),
            fs_id=cri.FilesystemIdentifier(mountpoint=str(self._image_directory)),
            used_bytes=cri.UInt64Value(value=1000),
            inodes_used=cri.UInt64Value(value=1),
        )
        return cri.ImageFsInfoResponse(image_filesystems=[usage], container_filesystems=[usage])


_MAY_RUN = (cri.CONTAINER_RUNNING, cri.CONTAINER_UNKNOWN)


def _image(name: str) -> cri.Image:
    return cri.Image(id=f"sha256:{hashlib.sha256(name.encode()).hexdigest()}", repo_tags=[name], size=1000)


def _get_by_id(objects: dict[str, Any], object_id: str) -> Any:
    if object_id not in objects:
        raise RpcError(Code.NOT_FOUND, f"{object_id} not found")
    return objects[object_id]


def _matches_filter(selector: Any, status: Any) -> bool:
    return (
        selector.id in ("", status.id)
        and (not selector.HasField("state") or selector.state.state == status.state)
        and all(status.labels.get(key) == value for key, value in selector.label_selector.items())
    )


def _listed_fields(status: Any) -> dict[str, Any]:
    return {"state": status.state, "created_at": status.created_at, "labels": status.labels}
