"""Allocates devices to containers at pod admission. Allocations last for the pod's lifetime.

Source: kubernetes pkg/kubelet/cm/devicemanager/manager.go.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from control_plane.api import meta, v1
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import metrics, pod_util, resource_conversion
from control_plane.node.kubelet.devices import registration, run_options
from control_plane.node.kubelet.devices.checkpoint import AllocationCheckpoint, DeviceAllocation
from control_plane.node.kubelet.devices.plugin import HEALTHY, Plugin, PluginFailed
from control_plane.node.kubelet.devices.proto import device_plugin_pb2 as api
from control_plane.node.kubelet.devices.run_options import DeviceRunOptions as DeviceRunOptions
from control_plane.node.kubelet.volumes.csi.registration import RegistrationFailed

log = logging.getLogger(__name__)

#: How long a plugin may be disconnected before its devices are removed from the node's capacity.
_GRACE_SECONDS: Final = 300.0
_MAX_NUMA_NODES: Final = 1024
_FILE: Final = "allocations.json"
_DAMAGED_CHECKPOINT_MESSAGE: Final = (
    "a damaged checkpoint: it is unknown which {} devices pod {}/{} has; delete that pod"
)
_NONE_HEALTHY: Final = "no healthy devices present; cannot allocate unhealthy devices {}"

_NOT_HEALTHY_YET: Final = (
    "previously allocated devices are no longer healthy; cannot allocate unhealthy devices {}"
)


class _Resource(msgspec.Struct):
    """A resource's devices. Without ``plugins``, the last one disconnected at the time ``gone``."""

    #: The connected instances, oldest first. During a rolling update there are several.
    plugins: list[Plugin] = []
    gone: float = 0.0
    devices: dict[str, api.Device] = {}
    pre_start_required: bool = False

    @property
    def plugin(self) -> Plugin | None:
        return self.plugins[-1] if self.plugins else None

    @property
    def healthy_devices(self) -> set[str]:
        return {name for name, device in self.devices.items() if self.plugin and device.health == HEALTHY}


type Reusable = dict[str, set[str]]
"""Devices of init containers that later containers can reuse, by resource."""


class DeviceManager:
    """Tracks device plugins and allocates their devices.

    ``active`` lists the pods that hold resources, and ``present`` their UIDs, or None until the sources have
    synced. When devices change, ``changed`` is called and ``touched`` receives the affected pods.
    """

    def __init__(
        self,
        root_dir: str,
        clock: Clock,
        *,
        present: Callable[[], Collection[str] | None],
        changed: Callable[[], None],
        touched: Callable[[set[str]], None],
        active: Callable[[], Sequence[v1.Pod]] = tuple,
        boot_id: str = "",
    ) -> None:
        self._boot_id = boot_id
        self._device_plugins_dir = os.path.join(root_dir, "device-plugins")
        os.makedirs(self._device_plugins_dir, mode=0o755, exist_ok=True)
        self._clock = clock
        self._list_active_pod_uids, self._on_capacity_change, self._on_pods_affected = (
            present,
            changed,
            touched,
        )
        self._list_active_pods = active
        pods = Path(root_dir, "pods")
        self._checkpoint = AllocationCheckpoint(
            os.path.join(self._device_plugins_dir, _FILE), lambda: (entry.name for entry in pods.glob("*"))
        )
        now = clock.monotonic()
        self._resources_by_name = {name: _Resource(gone=now) for name in self._checkpoint.resource_names}
        self._lock = asyncio.Lock()
        self._new_plugin_queue: asyncio.Queue[tuple[str, Plugin]] = asyncio.Queue()

    # ---- plugins

    async def register(self, name: str, endpoint: str, versions: Sequence[str]) -> None:
        """Registers a plugin that was discovered in the plugin registration directory.

        Raises: RegistrationFailed.
        """
        for version in versions:
            request = api.RegisterRequest(version=version, resource_name=name)
            if not registration.registration_rejection_reason(request):
                try:
                    self._new_plugin_queue.put_nowait((name, await registration.connect(endpoint)))
                except PluginFailed as error:
                    raise RegistrationFailed(str(error)) from error
                return
        raise RegistrationFailed(
            f"none of the versions {list(versions)} is supported, or {name} is not a valid resource name"
        )

    async def forget(self, name: str, endpoint: str = "") -> None:
        """Disconnects a plugin whose registration socket was removed. An empty ``endpoint`` matches any."""
        for plugin in tuple(self._resources_by_name.get(name, _Resource()).plugins):
            if endpoint in ("", plugin.socket_path):
                await plugin.close()

    async def run(self) -> None:
        """Serves registrations. Plugins register again when they see the kubelet's socket recreated."""
        registration_loop = registration.serve_registrations(
            self._device_plugins_dir, self._new_plugin_queue.put_nowait
        )
        async with tasks.IsolatingTaskGroup() as group, registration_loop:
            tasks.start_loop("lost-device-plugins", self._poll_capacity_changes, self._clock, group)
            while True:
                name, plugin = await self._new_plugin_queue.get()
                group.create_task(self._watch_plugin_devices(name, plugin), name=f"device-plugin-{name}")

    async def _poll_capacity_changes(self) -> None:
        """Triggers periodic node status updates, which drop the devices of disconnected plugins."""
        while True:
            await self._clock.sleep(_GRACE_SECONDS)
            self._on_capacity_change()

    async def _watch_plugin_devices(self, name: str, plugin: Plugin) -> None:
        resource = self._resources_by_name.setdefault(name, _Resource())
        replaced = [other for other in resource.plugins if other.socket_path == plugin.socket_path]
        resource.plugins = [*(other for other in resource.plugins if other not in replaced), plugin]
        for old_plugin in replaced:
            await old_plugin.close()
        log.info("the device plugin for %s has connected", name)
        try:
            resource.pre_start_required = plugin.options.pre_start_required
            async for devices in plugin.watch_devices():
                if plugin not in resource.plugins:
                    break
                resource.devices = {device.ID: device for device in devices}
                if name not in self._checkpoint.resource_names:
                    self._save_checkpoint()
                self._notify_resource_change(name)
        except PluginFailed as error:
            log.info("the device plugin for %s has disconnected: %s", name, error)
        finally:
            await plugin.close()
            if plugin in resource.plugins:
                resource.plugins.remove(plugin)
                resource.gone = self._clock.monotonic()
                if resource.plugin is not None:
                    resource.pre_start_required = resource.plugin.options.pre_start_required
                self._notify_resource_change(name)

    def _notify_resource_change(self, resource: str) -> None:
        self._on_capacity_change()
        self._on_pods_affected(self._checkpoint.pods_holding(resource))

    def capacity_and_allocatable(self) -> dict[str, tuple[int, int]]:
        """Returns each resource's capacity and allocatable count."""
        counts = {}
        for name, resource in self._resources_by_name.items():
            is_expired = self._is_expired(resource)
            counts[name] = (0, 0) if is_expired else (len(resource.devices), len(resource.healthy_devices))
        return counts

    def _is_expired(self, resource: _Resource) -> bool:
        return resource.plugin is None and self._clock.monotonic() - resource.gone >= _GRACE_SECONDS

    def forget_expired_resources(self, node: v1.Node | None) -> None:
        """Drops the expired resources that no pod holds, once the Node no longer offers them.

        An administrator can then remove such a resource from the Node, or provide it in another way.
        """
        expired = [name for name, resource in self._resources_by_name.items() if self._is_expired(resource)]
        if not expired or node is None or self._lock.locked():
            return
        if (pod_uids := self._list_active_pod_uids()) is None:
            return
        self._checkpoint.retain_pods(pod_uids)
        capacity = (node.get("status") or {}).get("capacity") or {}
        for name in expired:
            if capacity.get(name, "0") == "0" and not self._checkpoint.pods_holding(name):
                del self._resources_by_name[name]
                self._save_checkpoint()

    # ---- pods

    async def admit(self, pod: v1.Pod) -> tuple[str, str] | None:
        """Allocates devices to all containers. Returns a reason and message on failure."""
        if not any(self.wanted(container) for container in containers_in_allocation_order(pod)):
            return None
        try:
            async with self.allocation_transaction(pod) as reusable_devices:
                for container in containers_in_allocation_order(pod):
                    await self.allocate_devices(pod, container, reusable_devices)
        except (PluginFailed, OSError) as error:
            return "UnexpectedAdmissionError", f"Allocate failed due to {error}, which is unexpected"
        return None

    @contextlib.asynccontextmanager
    async def allocation_transaction(self, pod: v1.Pod) -> AsyncIterator[Reusable]:
        """Wraps a new pod's allocations in an all-or-nothing transaction.

        Raises: PluginFailed, OSError.
        """
        uid = meta.uid_of(pod)
        async with self._lock:
            pod_uids = self._list_active_pod_uids()
            if pod_uids is not None:
                self._checkpoint.retain_pods({*pod_uids, uid})
            self._checkpoint.remove_pod(uid)
            try:
                yield {}
                self._checkpoint.save(self._resources_by_name)
            except BaseException:
                self._checkpoint.remove_pod(uid)
                raise

    def wanted(self, container: v1.Container) -> dict[str, int]:
        limits = resource_conversion.container_requests(container)
        return {
            name: int(limits[name]) for name in limits if name in self._resources_by_name and limits[name]
        }

    async def allocate_devices(
        self, pod: v1.Pod, container: v1.Container, reusable: Reusable, near: int | None = None
    ) -> None:
        """Allocates a container's devices, reusing those of init containers other than sidecars.

        ``near`` is a mask of the preferred NUMA nodes.

        Raises: PluginFailed.
        """
        for name, count in self.wanted(container).items():
            self._check_no_unknown_allocations(name)
            reusable_ids = reusable.setdefault(name, set())
            selected_devices = await self._select_devices(name, count, reusable_ids, near)
            plugin = self._resources_by_name[name].plugin
            if plugin is None:
                raise PluginFailed(_NONE_HEALTHY.format(name))
            with metrics.DEVICE_ALLOCATION.labels(name).time():
                response = await plugin.allocate_devices(selected_devices)
            allocation = DeviceAllocation(
                tuple(sorted(selected_devices)), response.SerializeToString(), self._boot_id
            )
            self._checkpoint.record_allocation(meta.uid_of(pod), container["name"], name, allocation)
            is_long_running = container in pod_util.containers(pod) or pod_util.is_sidecar(container)
            reusable[name] = (
                reusable_ids - selected_devices if is_long_running else reusable_ids | selected_devices
            )

    def _check_no_unknown_allocations(self, name: str) -> None:
        """Blocks allocation while a pod may hold devices that the checkpoint does not list.

        Raises: PluginFailed.
        """
        for pod in self._list_active_pods() if self._checkpoint.untracked_pod_uids else ():
            if meta.uid_of(pod) in self._checkpoint.untracked_pod_uids and resource_conversion.pod_requests(
                pod
            ).get(name):
                raise PluginFailed(
                    _DAMAGED_CHECKPOINT_MESSAGE.format(name, meta.namespace_of(pod), meta.name_of(pod))
                )

    def available_devices(self, name: str) -> set[str]:
        """Returns a resource's healthy, unallocated devices."""
        return self._resources_by_name[name].healthy_devices - self._checkpoint.allocated_devices(name)

    async def _select_devices(
        self, name: str, count: int, reusable_devices: set[str], numa_mask: int | None
    ) -> set[str]:
        """Selects ``count`` devices, reusable ones first.

        Raises: PluginFailed.
        """
        resource = self._resources_by_name[name]
        healthy_devices = resource.healthy_devices
        if not healthy_devices:
            raise PluginFailed(_NONE_HEALTHY.format(name))
        selected_devices = set(sorted(reusable_devices & healthy_devices)[:count])
        if len(selected_devices) == count:
            return selected_devices
        available_devices = self.available_devices(name)
        if len(available_devices) < count - len(selected_devices):
            raise PluginFailed(
                f"requested number of devices unavailable for {name}. "
                f"Requested: {count - len(selected_devices)}, Available: {len(available_devices)}"
            )
        if numa_mask is not None:
            aligned_devices = {
                device_id
                for device_id in available_devices
                if numa_node_mask(resource.devices[device_id]) & numa_mask
            }
            if len(aligned_devices) <= count - len(selected_devices):
                selected_devices |= aligned_devices
            else:
                available_devices = aligned_devices
        preferred_devices: list[str] = []
        has_preference = (
            resource.plugin is not None and resource.plugin.options.get_preferred_allocation_available
        )
        if resource.plugin is not None and has_preference and len(selected_devices) < count:
            preferred_devices = await resource.plugin.get_preferred_allocation(
                available_devices | selected_devices, selected_devices, count
            )
        # Devices without NUMA information come last.
        fallback = sorted(
            available_devices, key=lambda device: (not numa_node_mask(resource.devices[device]), device)
        )
        for device in (*preferred_devices, *fallback):
            if len(selected_devices) == count:
                break
            if device in available_devices:
                selected_devices.add(device)
        return selected_devices

    async def access(self, pod: v1.Pod, container: str) -> DeviceRunOptions:
        """Returns the device settings for a container that is about to start.

        Raises: PluginFailed.
        """
        if meta.uid_of(pod) in self._checkpoint.untracked_pod_uids:
            # The list of resources was lost too, so any extended resource may be a device.
            for name in resource_conversion.container_requests(pod_util.find_container(pod, container) or {}):
                if "/" in name:
                    raise PluginFailed(
                        _DAMAGED_CHECKPOINT_MESSAGE.format(name, meta.namespace_of(pod), meta.name_of(pod))
                    )
        await self._allocate_if_missing(pod, container)
        responses = []
        for name, allocation in list(
            self._checkpoint.pod_allocations(meta.uid_of(pod)).get(container, {}).items()
        ):
            resource = self._resources_by_name[name]
            if allocation.boot_id not in ("", self._boot_id):
                # After a reboot, the plugin may first have to load drivers and create device files.
                if not resource.healthy_devices.issuperset(allocation.devices):
                    raise PluginFailed(_NOT_HEALTHY_YET.format(name))
                verified_allocation = msgspec.structs.replace(allocation, boot_id=self._boot_id)
                self._checkpoint.record_allocation(meta.uid_of(pod), container, name, verified_allocation)
                self._save_checkpoint()
            if resource.pre_start_required:
                if resource.plugin is None:
                    raise PluginFailed(f"device plugin PreStartContainer rpc failed: {name} is disconnected")
                await resource.plugin.pre_start_container(allocation.devices)
            responses.append(api.ContainerAllocateResponse.FromString(allocation.answer))
        return run_options.merge_allocate_responses(responses)

    async def _allocate_if_missing(self, pod: v1.Pod, name: str) -> None:
        """Allocates devices to a pod that was admitted before their plugin first registered.

        Raises: PluginFailed.
        """
        uid = meta.uid_of(pod)
        needs_devices = any(
            self.wanted(container)
            for container in containers_in_allocation_order(pod)
            if container["name"] == name
        )
        if (
            needs_devices
            and not self._checkpoint.pod_allocations(uid)
            and (rejection := await self.admit(pod))
        ):
            raise PluginFailed(rejection[1])

    def _save_checkpoint(self) -> None:
        try:
            self._checkpoint.save(self._resources_by_name)
        except OSError as error:
            log.warning("cannot write the device checkpoint: %s", error)

    # ---- queries

    def pod_device_health(self, uid: str) -> dict[str, list[v1.ResourceStatus]]:
        """Returns the device health for each container's status.

        Source: KEP-4680.
        """
        return {
            container: [
                {
                    "name": name,
                    "resources": [
                        {"resourceID": device, "health": self._device_health(name, device)}
                        for device in allocation.devices
                    ],
                }
                for name, allocation in sorted(by_resource.items())
            ]
            for container, by_resource in self._checkpoint.pod_allocations(uid).items()
        }

    def _device_health(self, name: str, device: str) -> str:
        resource = self._resources_by_name[name]
        reported_device = resource.devices.get(device) if resource.plugin is not None else None
        if reported_device is None:
            return "Unknown"
        return HEALTHY if reported_device.health == HEALTHY else "Unhealthy"

    def given(self, uid: str) -> Mapping[str, Mapping[str, DeviceAllocation]]:
        return self._checkpoint.pod_allocations(uid)

    def healthy_devices(self, name: str) -> set[str]:
        """Returns the IDs of a resource's healthy devices. A disconnected plugin has none."""
        return self._resources_by_name[name].healthy_devices

    def all_devices(self) -> Mapping[str, Mapping[str, api.Device]]:
        return {name: resource.devices for name, resource in self._resources_by_name.items()}


def containers_in_allocation_order(pod: v1.Pod) -> Iterator[v1.Container]:
    """Yields the containers in allocation order, without the extended resources that DRA provides."""
    pod = pod_util.without_dra_resources(pod)
    yield from pod_util.init_containers(pod)
    yield from pod_util.containers(pod)


def numa_node_mask(device: api.Device) -> int:
    """Returns a device's NUMA nodes as a bit mask, or 0 for none. Plugins pass on sysfs's -1 for that."""
    return sum(
        1 << node for node in {node.ID for node in device.topology.nodes} if 0 <= node < _MAX_NUMA_NODES
    )
