"""Allocates NUMA-aligned devices, CPUs and memory at pod admission.

It also checkpoints the assignments and updates the cpusets of containers in the shared pool.

Source: kubernetes pkg/kubelet/cm/topologymanager/scope*.go, pkg/kubelet/cm/cpumanager/cpu_manager.go,
pkg/kubelet/cm/internal_container_lifecycle_linux.go.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from fractions import Fraction
from typing import Final

from control_plane.api import meta, quantity, v1
from control_plane.component_base.flags import UsageError
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import cpuset, machine, pod_util, resource_conversion
from control_plane.node.kubelet.cri import client
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.devices import default_placement as plain
from control_plane.node.kubelet.devices import manager as devices
from control_plane.node.kubelet.devices.plugin import PluginFailed
from control_plane.node.kubelet.managers import (
    checkpoint,
    cpu_manager,
    device_hints,
    memory_manager,
    metrics,
    policy_options,
    topology,
    topology_hints,
)
from control_plane.node.kubelet.managers.errors import AllocationError, StateMismatch
from control_plane.node.kubelet.options import Options
from control_plane.node.kubelet.runtime import pleg

log = logging.getLogger(__name__)

_MISALIGNED: Final = AllocationError(
    "Resources cannot be allocated with Topology locality", "TopologyAffinityError"
)


class ManagedPlacement(plain.Placement):
    """Coordinates the resource managers. ``reserved`` is unavailable to pods, and ``root`` is in sysfs."""

    def __init__(
        self,
        options: Options,
        device_manager: devices.DeviceManager,
        runtime: client.RuntimeClient,
        status: pleg.RuntimeCache,
        clock: Clock,
        active_pod_uids: Callable[[], Collection[str] | None],
        reserved: Mapping[str, str],
        root: str = topology.ROOT,
    ) -> None:
        """Reads the topology and restores the checkpoints.

        Raises: UsageError.
        """
        super().__init__(device_manager)
        self._options = options
        self._config = options.config
        self._runtime, self._runtime_cache, self._clock, self._list_active_pod_uids = (
            runtime,
            status,
            clock,
            active_pod_uids,
        )
        self._topology = topology.read(machine.meminfo().get("MemTotal", 0), root)
        self._lock = asyncio.Lock()
        self._cpusets_changed_event = asyncio.Event()
        self._applied_cpusets: dict[tuple[str, str], cpuset.CpuSet] = {}
        try:
            self._hint_merger = policy_options.build_hint_merger(self._config, self._topology)
            self._cpu_manager = self._build_cpu_manager(reserved)
        except (StateMismatch, ValueError) as error:
            raise UsageError(
                f"start cpu manager error: {error}{self._state_mismatch_advice(error, 'cpu')}"
            ) from error
        try:
            self._memory_manager = self._build_memory_manager(reserved)
        except (StateMismatch, ValueError) as error:
            raise UsageError(
                f"start memory manager error: {error}{self._state_mismatch_advice(error, 'memory')}"
            ) from error
        self._save_checkpoints()

    def _build_cpu_manager(self, reserved_resources: Mapping[str, str]) -> cpu_manager.CpuManager | None:
        config = self._config
        if config.cpu_manager_policy != "static":
            checkpoint.check_checkpoint_policy(self._checkpoint_path(checkpoint.CPU_FILE), "CPU", "none")
            return None
        manager = cpu_manager.CpuManager(
            self._topology,
            quantity.parse(reserved_resources.get("cpu", "0")),
            cpuset.parse(config.reserved_system_cpus),
            policy_options.enabled_cpu_policy_options(config.cpu_manager_policy_options),
        )
        manager.restore_assignments(
            *checkpoint.read_cpu_checkpoint(self._checkpoint_path(checkpoint.CPU_FILE))
        )
        return manager

    def _build_memory_manager(
        self, reserved_resources: Mapping[str, str]
    ) -> memory_manager.MemoryManager | None:
        if self._config.memory_manager_policy != "Static":
            checkpoint.check_checkpoint_policy(
                self._checkpoint_path(checkpoint.MEMORY_FILE), "memory", "None"
            )
            return None
        reserved_by_node = policy_options.parse_reserved_memory(
            self._config, self._topology, reserved_resources
        )
        manager = memory_manager.MemoryManager(self._topology, reserved_by_node)
        manager.restore_assignments(
            *checkpoint.read_memory_checkpoint(self._checkpoint_path(checkpoint.MEMORY_FILE))
        )
        return manager

    def _checkpoint_path(self, name: str) -> str:
        return os.path.join(self._options.root_dir, name)

    def _state_mismatch_advice(self, error: Exception, manager_name: str) -> str:
        if not isinstance(error, StateMismatch) or "drain" in str(error):
            return ""
        path = self._checkpoint_path(f"{manager_name}_manager_state")
        return f"; drain this node and delete {path} before restarting the kubelet"

    def _save_checkpoints(self) -> None:
        """Writes the checkpoints, without which a restart would allocate resources twice.

        Raises: UsageError.
        """
        try:
            if self._cpu_manager is not None:
                checkpoint.write_cpu_checkpoint(self._checkpoint_path(checkpoint.CPU_FILE), self._cpu_manager)
                metrics.record_cpu_pools(
                    len(self._cpu_manager.shared_pool - self._cpu_manager.reserved_cpus),
                    self._cpu_manager.cpu_assignments,
                )
            if self._memory_manager is not None:
                checkpoint.write_memory_checkpoint(
                    self._checkpoint_path(checkpoint.MEMORY_FILE), self._memory_manager
                )
        except OSError as error:
            raise UsageError(f"cannot checkpoint the CPU and memory assignments: {error}") from error

    # ---- pods

    async def admit(self, pod: v1.Pod) -> tuple[str, str] | None:
        uid = meta.uid_of(pod)
        async with self._lock:
            self._remove_stale_allocations(uid)
            metrics.ADMISSIONS.inc()
            try:
                async with self._device_manager.allocation_transaction(pod) as reusable_devices:
                    await self._allocate_pod(pod, reusable_devices)
                    self._save_checkpoints()
            except (AllocationError, PluginFailed, OSError, UsageError) as error:
                metrics.ADMISSION_ERRORS.inc()
                self._begin_allocation(uid)
                rejection = error if isinstance(error, AllocationError) else AllocationError(str(error))
                return rejection.reason, str(rejection)
            finally:
                self._cpusets_changed_event.set()
        return None

    @property
    def _enabled_managers(self) -> list[cpu_manager.CpuManager | memory_manager.MemoryManager]:
        return [manager for manager in (self._cpu_manager, self._memory_manager) if manager is not None]

    def _begin_allocation(self, uid: str) -> None:
        for manager in self._enabled_managers:
            manager.begin_pod_allocation(uid)

    def _remove_stale_allocations(self, uid: str = "") -> None:
        """Frees the allocations of terminated pods."""
        active_uids = self._list_active_pod_uids()
        if active_uids is not None:
            for manager in self._enabled_managers:
                manager.retain_pods({*active_uids, uid})
            self._applied_cpusets = {
                key: cpus_
                for key, cpus_ in self._applied_cpusets.items()
                if key[0] in active_uids or key[0] == uid
            }
        if uid:
            self._begin_allocation(uid)

    async def _allocate_pod(self, pod: v1.Pod, reusable_devices: devices.Reusable) -> None:
        """Allocates resources to each container of a pod.

        Raises: AllocationError, PluginFailed.
        """
        pod_scope = self._config.topology_manager_scope == "pod"
        numa_hint = self._merge_hints(self._pod_hints(pod)) if pod_scope else topology_hints.NO_AFFINITY
        earlier_containers: list[str] = []
        for container in devices.containers_in_allocation_order(pod):
            if not pod_scope:
                numa_hint = self._merge_hints(self._container_hints(pod, container, reusable_devices))
            long_running = container in pod_util.containers(pod) or pod_util.is_sidecar(container)
            await self._device_manager.allocate_devices(pod, container, reusable_devices, numa_hint.nodes)
            uid, name = meta.uid_of(pod), container["name"]
            if self._cpu_manager is not None:
                with metrics.count_pinning_request(
                    metrics.CPU_PINNING, count := cpu_manager.exclusive_cpu_count(pod, container)
                ):
                    self._cpu_manager.allocate_cpus(uid, name, count, numa_hint.nodes, lasting=long_running)
            if self._memory_manager is not None:
                with metrics.count_pinning_request(
                    metrics.MEMORY_PINNING, sizes := memory_manager.requested_memory(pod, container)
                ):
                    self._memory_manager.allocate_memory(
                        uid, name, sizes, numa_hint, earlier_containers, lasting=long_running
                    )
            if not long_running:
                earlier_containers.append(name)

    def _merge_hints(self, provider_hints: Iterator[topology_hints.Hints]) -> topology_hints.Hint:
        """Merges hints, and rejects an alignment that the policy does not admit.

        Raises: AllocationError.
        """
        if self._hint_merger is None:
            return topology_hints.NO_AFFINITY
        numa_hint, is_admitted = self._hint_merger.merge_hints(provider_hints)
        if not is_admitted:
            raise _MISALIGNED
        return numa_hint

    def _container_hints(
        self, pod: v1.Pod, container: v1.Container, reusable_devices: devices.Reusable
    ) -> Iterator[topology_hints.Hints]:
        yield device_hints.device_topology_hints(
            self._device_manager,
            self._device_manager.wanted(container),
            reusable_devices,
            self._topology.nodes,
        )
        if self._cpu_manager is not None:
            yield self._cpu_manager.topology_hints(cpu_manager.exclusive_cpu_count(pod, container))
        if self._memory_manager is not None:
            yield self._memory_manager.topology_hints(memory_manager.requested_memory(pod, container))

    def _pod_hints(self, pod: v1.Pod) -> Iterator[topology_hints.Hints]:
        yield device_hints.device_topology_hints(
            self._device_manager,
            device_hints.pod_device_requests(self._device_manager, pod),
            {},
            self._topology.nodes,
        )
        if self._cpu_manager is not None:
            yield self._cpu_manager.topology_hints(cpu_manager.pod_exclusive_cpu_count(pod))
        if self._memory_manager is not None:
            yield self._memory_manager.topology_hints(memory_manager.pod_requested_memory(pod))

    # ---- containers

    def apply_pinning(self, pod: v1.Pod, name: str, linux: cri.LinuxContainerResources) -> None:
        uid = meta.uid_of(pod)
        if self._cpu_manager is not None:
            exclusive_cpus = self._cpu_manager.cpu_assignments.get(uid, {}).get(name)
            assigned_cpus = self._applied_cpusets[uid, name] = exclusive_cpus or self._cpu_manager.shared_pool
            linux.cpuset_cpus = cpuset.format_cpu_list(assigned_cpus)
            if exclusive_cpus and linux.cpu_quota:
                linux.cpu_quota = -1
        if self._memory_manager is not None:
            nodes = {node for block in self.memory_of(uid, name) for node in block.nodes}
            linux.cpuset_mems = cpuset.format_cpu_list(nodes)
            self._release_init_memory(pod, name)

    def _release_init_memory(self, pod: v1.Pod, name: str) -> None:
        """Frees the memory of the init containers that have finished before container ``name``."""
        assert self._memory_manager is not None
        for container in pod_util.init_containers(pod):
            if container["name"] == name:
                return
            if not pod_util.is_sidecar(container):
                self._memory_manager.release_container_memory(meta.uid_of(pod), container["name"])

    def has_exclusive_cpus(self, pod: v1.Pod) -> bool:
        return self._cpu_manager is not None and bool(self._cpu_manager.cpu_assignments.get(meta.uid_of(pod)))

    def resize_rejection_reason(self, pod: v1.Pod, allocated: v1.Pod | None = None) -> str:
        if pod_util.qos_class(pod) != "Guaranteed":
            return ""
        for manager, resource, policy in (
            (self._cpu_manager, "cpu", 'CPU Manager policy "static"'),
            (self._memory_manager, "memory", 'Memory Manager policy "Static"'),
        ):
            has_changed = allocated is None or _container_resource_requests(
                pod, resource
            ) != _container_resource_requests(allocated, resource)
            if manager is not None and has_changed:
                return f"Resize is infeasible for Guaranteed Pods alongside {policy}"
        return ""

    @property
    def needs_reconcile_loop(self) -> bool:
        return self._cpu_manager is not None

    async def run(self) -> None:
        while True:
            self._cpusets_changed_event.clear()
            async with self._lock:
                old_pods = self._pods_with_allocations()
                self._remove_stale_allocations()
                if old_pods != self._pods_with_allocations():
                    self._save_checkpoints()
            await self._reconcile_cpusets()
            try:
                async with asyncio.timeout(float(self._config.cpu_manager_reconcile_period)):
                    await self._cpusets_changed_event.wait()
            except TimeoutError:
                continue

    def _pods_with_allocations(self) -> tuple[set[str], set[str]]:
        return (
            set(self._cpu_manager.cpu_assignments if self._cpu_manager is not None else ()),
            set(self._memory_manager.memory_assignments if self._memory_manager is not None else ()),
        )

    async def _reconcile_cpusets(self) -> None:
        """Updates the cpuset of each running container whose assignment has changed."""
        assert self._cpu_manager is not None
        for uid in self._list_active_pod_uids() or ():
            for container in self._runtime_cache.get(uid).running_containers:
                key = uid, container.name
                assigned_cpus = (
                    self._cpu_manager.cpu_assignments.get(uid, {}).get(container.name)
                    or self._cpu_manager.shared_pool
                )
                if not assigned_cpus or self._applied_cpusets.get(key) == assigned_cpus:
                    continue
                linux_resources = cri.LinuxContainerResources(
                    cpuset_cpus=cpuset.format_cpu_list(assigned_cpus)
                )
                try:
                    await self._runtime.update_container_resources(container.id, linux_resources)
                except client.RuntimeCallError as error:
                    log.info("cannot move container %s to its CPUs yet: %s", container.name, error)
                else:
                    self._applied_cpusets[key] = assigned_cpus

    # ---- queries

    def cpus_of(self, uid: str, name: str) -> Collection[int]:
        return (
            self._cpu_manager.cpu_assignments.get(uid, {}).get(name, ())
            if self._cpu_manager is not None
            else ()
        )

    def memory_of(self, uid: str, name: str) -> Sequence[plain.MemoryBlock]:
        return (
            self._memory_manager.memory_assignments.get(uid, {}).get(name, ())
            if self._memory_manager is not None
            else ()
        )

    @property
    def allocatable_cpus(self) -> Collection[int]:
        return self._cpu_manager.allocatable_cpus if self._cpu_manager is not None else ()

    @property
    def allocatable_memory(self) -> Sequence[plain.MemoryBlock]:
        if self._memory_manager is None:
            return ()
        return [
            plain.MemoryBlock([numa_id], name, table.allocatable)
            for numa_id, node in self._memory_manager.numa_node_states.items()
            for name, table in node.memory_map.items()
            if table.allocatable
        ]


def _container_resource_requests(pod: v1.Pod, resource: str) -> list[Fraction | None]:
    containers = (*pod_util.init_containers(pod), *pod_util.containers(pod))
    return [resource_conversion.container_requests(container).get(resource) for container in containers]
