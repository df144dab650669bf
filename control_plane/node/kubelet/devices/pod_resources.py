"""Serves the PodResources API for monitoring agents at ``pod-resources/kubelet.sock``.

Source: kubernetes pkg/kubelet/apis/podresources (server_v1.go, server_v1alpha1.go).
"""

import asyncio
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from prometheus_client import Counter, Gauge

from control_plane.api import meta, v1
from control_plane.lib.grpc.server import Method, Server
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.devices.default_placement import MemoryBlock, Placement
from control_plane.node.kubelet.devices.manager import DeviceManager
from control_plane.node.kubelet.devices.proto import device_plugin_pb2 as plugins
from control_plane.node.kubelet.devices.proto import pod_resources_pb2 as api
from control_plane.node.kubelet.resource_claims.manager import Claim, ClaimManager, Device

_SERVICE: Final = "/{}.PodResourcesLister/{}"
_METHODS: Final = {"List": "list", "Get": "get", "GetAllocatableResources": "get_allocatable"}
"""Maps each RPC to its name in metrics."""
_PREFIX: Final = "kubelet_pod_resources_endpoint"
_LABEL_HELP: Final = "Broken down by server api version."
_LABELS: Final = ("server_api_version",)
_TOTAL_REQUESTS: Final = Counter(
    f"{_PREFIX}_requests",
    f"Cumulative number of requests to the PodResource endpoint. {_LABEL_HELP}",
    _LABELS,
)
# These are gauges because upstream's names lack the ``_total`` suffix that counters get.
_REQUESTS: Final = {
    method: Gauge(
        f"{_PREFIX}_requests_{name}",
        f"Number of requests to the PodResource {method} endpoint. {_LABEL_HELP}",
        _LABELS,
    )
    for method, name in _METHODS.items()
}
_ERRORS: Final = {
    method: Gauge(
        f"{_PREFIX}_errors_{name}",
        f"Number of requests to the PodResource {method} endpoint which returned error. {_LABEL_HELP}",
        _LABELS,
    )
    for method, name in _METHODS.items()
}


def _instrumented_method(version: str, name: str, handler: Method) -> tuple[str, Method]:
    """Returns an RPC's path and its handler, wrapped to count calls."""

    async def handle_and_count(message: bytes) -> bytes:
        _TOTAL_REQUESTS.labels(version).inc()
        _REQUESTS[name].labels(version).inc()
        try:
            return await handler(message)
        except Exception:
            _ERRORS[name].labels(version).inc()
            raise

    return _SERVICE.format(version, name), handle_and_count


class PodResources:
    """Reports the devices, CPUs and memory that are allocated to the active ``pods``."""

    def __init__(
        self,
        root_dir: str,
        devices: DeviceManager,
        claims: ClaimManager,
        placement: Placement,
        pods: Callable[[], Sequence[v1.Pod]],
    ) -> None:
        self._socket_dir = os.path.join(root_dir, "pod-resources")
        self._device_manager = devices
        self._claim_manager = claims
        self._placement = placement
        self._list_active_pods = pods

    async def run(self) -> None:
        os.makedirs(self._socket_dir, mode=0o750, exist_ok=True)
        server = Server(
            dict(
                [
                    # Old agents use only this version, and ignore the newer fields.
                    _instrumented_method("v1alpha1", "List", self._handle_list),
                    _instrumented_method("v1", "List", self._handle_list),
                    _instrumented_method("v1", "Get", self._handle_get),
                    _instrumented_method("v1", "GetAllocatableResources", self._handle_get_allocatable),
                ]
            )
        )
        await server.start(os.path.join(self._socket_dir, "kubelet.sock"))
        try:
            await asyncio.Event().wait()
        finally:
            await server.stop()

    async def _handle_list(self, _: bytes) -> bytes:
        pod_resources = [self._pod_resources_message(pod) for pod in self._list_active_pods()]
        return api.ListPodResourcesResponse(pod_resources=pod_resources).SerializeToString()

    async def _handle_get(self, message: bytes) -> bytes:
        request = api.GetPodResourcesRequest.FromString(message)
        name, namespace = request.pod_name, request.pod_namespace
        for pod in self._list_active_pods():
            if (meta.name_of(pod), meta.namespace_of(pod)) == (name, namespace):
                return api.GetPodResourcesResponse(
                    pod_resources=self._pod_resources_message(pod)
                ).SerializeToString()
        raise RpcError(Code.UNKNOWN, f"pod {name} in namespace {namespace} not found")

    async def _handle_get_allocatable(self, _: bytes) -> bytes:
        device_entries = [
            entry
            for name, devices in self._device_manager.all_devices().items()
            for entry in _device_messages(
                name, (devices[device] for device in sorted(self._device_manager.healthy_devices(name)))
            )
        ]
        return api.AllocatableResourcesResponse(
            devices=device_entries,
            cpu_ids=sorted(self._placement.allocatable_cpus),
            memory=_memory_messages(self._placement.allocatable_memory),
        ).SerializeToString()

    def _pod_resources_message(self, pod: v1.Pod) -> api.PodResources:
        uid, all_devices = meta.uid_of(pod), self._device_manager.all_devices()
        allocations = self._device_manager.given(uid)
        containers = [
            api.ContainerResources(
                name=container["name"],
                devices=[
                    entry
                    for name, allocation in allocations.get(container["name"], {}).items()
                    for entry in _device_messages(
                        name,
                        (
                            all_devices[name].get(device, plugins.Device(ID=device))
                            for device in allocation.devices
                        ),
                    )
                ],
                cpu_ids=sorted(self._placement.cpus_of(uid, container["name"])),
                memory=_memory_messages(self._placement.memory_of(uid, container["name"])),
                dynamic_resources=self._dynamic_resources(pod, container["name"]),
            )
            for container in pod_util.long_running_containers(pod)
        ]
        return api.PodResources(
            name=meta.name_of(pod), namespace=meta.namespace_of(pod), containers=containers
        )

    def _dynamic_resources(self, pod: v1.Pod, container: str) -> list[api.DynamicResource]:
        """Lists each ResourceClaim once, even if the container names several of its requests."""
        by_name: dict[str, tuple[Claim, dict[Device, None]]] = {}
        for claim, devices in self._claim_manager.of_container(pod, container):
            by_name.setdefault(claim.name, (claim, {}))[1].update(dict.fromkeys(devices))
        return [_dynamic_resource_message(claim, devices) for claim, devices in by_name.values()]


def _memory_messages(blocks: Iterable[MemoryBlock]) -> list[api.ContainerMemory]:
    return [
        api.ContainerMemory(
            memory_type=block.type,
            size=block.size,
            topology=api.TopologyInfo(nodes=[api.NUMANode(ID=node) for node in block.nodes]),
        )
        for block in blocks
    ]


def _dynamic_resource_message(claim: Claim, devices: Iterable[Device]) -> api.DynamicResource:
    return api.DynamicResource(
        claim_name=claim.name,
        claim_namespace=claim.namespace,
        claim_resources=[
            api.ClaimResource(
                cdi_devices=[api.CDIDevice(name=name) for name in device.cdi],
                driver_name=device.driver,
                pool_name=device.pool,
                device_name=device.name,
                share_id=device.share_id or None,
            )
            for device in devices
        ],
    )


def _device_messages(name: str, devices: Iterable[plugins.Device]) -> Iterator[api.ContainerDevices]:
    """Yields one entry per device and NUMA node."""
    for device in devices:
        nodes: list[int | None] = [node.ID for node in device.topology.nodes]
        for node in nodes or [None]:
            entry = api.ContainerDevices(resource_name=name, device_ids=[device.ID])
            if node is not None:
                entry.topology.nodes.add(ID=node)
            yield entry
