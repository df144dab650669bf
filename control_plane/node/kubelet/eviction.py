"""Node-pressure eviction: evicts pods when memory, disk space or PIDs run low.

Under pressure, each pass evicts at most one pod, chosen by ``eviction_order``. Soft thresholds wait for their
grace period. Pods that exceed their local storage limits are evicted even without node pressure.

Source: kubernetes pkg/kubelet/eviction/eviction_manager.go.
"""

import asyncio
import functools
import logging
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

import msgspec

from control_plane.api import meta, quantity, v1
from control_plane.lib.clock import Clock
from control_plane.lib.files.disk_usage import DiskUsage
from control_plane.node.kubelet import config as kubelet_config
from control_plane.node.kubelet import (
    eviction_memory_usage,
    eviction_order,
    eviction_thresholds,
    local_storage,
    machine,
    metrics,
    pod_util,
)
from control_plane.node.kubelet.cri import client as cri_client
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.ephemeral_storage_limits import (
    has_container_storage_limit,
    has_storage_limit,
    storage_violation,
)
from control_plane.node.kubelet.eviction_disk_release import PendingReleases, is_disk_threshold
from control_plane.node.kubelet.runtime import cgroups

log = logging.getLogger(__name__)

_INTERVAL: Final = 10.0
_POST_EVICTION_SECONDS: Final = 1.0
_CLEANUP_TIMEOUT_SECONDS: Final = 30.0
_MEASURE: Final = 10.0
#: The grace period in seconds for a hard eviction. Source: immediateEvictionGracePeriodSeconds.
_IMMEDIATE_GRACE_SECONDS: Final = 1


class EvictionCallbacks(msgspec.Struct, frozen=True, kw_only=True):
    """The callbacks through which the eviction manager inspects and changes the node.

    ``evict`` takes the UID, a message, the grace period in seconds, and whether the cause is node pressure (a
    disruption) rather than the pod's own limit.
    """

    active: Callable[[], Sequence[v1.Pod]]
    evict: Callable[[str, str, int, bool], None]
    record: Callable[[v1.Pod, str, str, str, str], None]
    record_node: Callable[[str, str, str], None]
    reclaim_disk: Callable[[], Awaitable[None]]
    disk_usage: Callable[[v1.Pod], Mapping[str, DiskUsage]]
    running: Callable[[str], Sequence[state.ContainerStatus]]
    on_pressure: Callable[[], None]
    measure_disk: Callable[[], Awaitable[None]] | None = None
    """Refreshes what ``disk_usage`` returns."""
    released: Callable[[Sequence[str]], bool] = lambda _uids: True
    """Whether the volumes, containers and logs of these evicted pods have been removed."""
    remove_containers: Callable[[], Awaitable[None]] | None = None
    """Removes the containers and logs of finished pods."""
    record_annotated: Callable[[v1.Pod, str, str, str, str, Mapping[str, str]], None] | None = None
    """Replaces ``record`` for Events with annotations."""
    measure_containers: Callable[[Sequence[v1.Pod]], Awaitable[None]] | None = None
    """Refreshes the logs and writable layers in what ``disk_usage`` returns for these pods."""
    container_stats: eviction_memory_usage.ListStats | None = None


class EvictionManager:
    """Monitors eviction signals, sets pressure conditions and evicts pods.

    ``image_fs`` is a path on the imagefs, and ``container_fs`` one on the containerfs if that is separate.
    """

    def __init__(
        self,
        config: kubelet_config.KubeletConfiguration,
        root_dir: str,
        image_fs: str,
        clock: Clock,
        cgroup_manager: cgroups.CgroupManager | None,
        effects: EvictionCallbacks,
        container_fs: str = "",
    ) -> None:
        self._config = config
        self._filesystem_paths = {
            "nodefs": root_dir,
            "imagefs": image_fs,
            "containerfs": container_fs or image_fs,
        }
        self._clock = clock
        self._cgroup_manager = cgroup_manager
        self._callbacks = effects
        self._memory = eviction_memory_usage.MemoryUsage(
            cgroup_manager, effects.running, effects.container_stats
        )
        self._thresholds = eviction_thresholds.parse(
            config.eviction_hard,
            config.eviction_soft,
            config.eviction_soft_grace_period,
            config.eviction_minimum_reclaim,
        )
        if cgroup_manager is not None and "pods" in config.enforce_node_allocatable:
            self._thresholds += tuple(eviction_thresholds.allocatable_memory_thresholds(self._thresholds))
        self._threshold_first_met_at: dict[eviction_thresholds.Threshold, float] = {}
        self._thresholds_past_grace: list[eviction_thresholds.Threshold] = []
        self._pending_releases = PendingReleases()
        self._last_pressure_at: dict[str, float] = {}
        self.pressure_conditions: dict[str, bool] = {}
        self.node_disk_capacity = machine.disk(root_dir).capacity
        self._filesystem_device_ids = {
            name: os.stat(path).st_dev for name, path in self._filesystem_paths.items()
        }

    def _is_signal_for_filesystem(self, signal: str, file_system: str) -> bool:
        """Whether a disk signal is about the disk that holds ``file_system``."""
        return (
            self._filesystem_device_ids[signal.partition(".")[0]] == self._filesystem_device_ids[file_system]
        )

    @property
    def reserved_resources(self) -> dict[str, str]:
        """The sum of kubeReserved, systemReserved and the hard eviction thresholds."""
        total: dict[str, str] = {}
        for reservation in (
            self._config.kube_reserved,
            self._config.system_reserved,
            self._hard_eviction_reservation(),
        ):
            for name, amount in reservation.items():
                total[name] = quantity.add(total[name], amount) if name in total else amount
        return total

    def _hard_eviction_reservation(self) -> dict[str, str]:
        reservation: dict[str, str] = {}
        capacities = {
            "memory.available": machine.meminfo()["MemTotal"],
            "nodefs.available": self.node_disk_capacity,
        }
        for threshold in self._thresholds:
            if threshold.hard and threshold.signal in capacities:
                name = "memory" if threshold.signal == "memory.available" else "ephemeral-storage"
                reservation[name] = str(threshold.threshold_quantity(capacities[threshold.signal]))
        return reservation

    async def run(self) -> None:
        while True:
            evicted_uids: list[str] = []
            try:
                evicted_uids = await self.check()
            except (OSError, cri_client.RuntimeCallError) as error:
                log.warning("the eviction manager failed to check or reclaim resources: %s", error)
            await (
                self._wait_for_pods_cleanup(evicted_uids) if evicted_uids else self._clock.sleep(_INTERVAL)
            )

    async def _wait_for_pods_cleanup(self, evicted_uids: Sequence[str]) -> None:
        """Waits for evicted pods to free their resources, so that no further pod is evicted needlessly."""
        deadline = self._clock.monotonic() + _CLEANUP_TIMEOUT_SECONDS
        while self._clock.monotonic() < deadline:
            await self._clock.sleep(_POST_EVICTION_SECONDS)
            all_stopped = not any(meta.uid_of(pod) in evicted_uids for pod in self._callbacks.active())
            if all_stopped and self._callbacks.released(evicted_uids):
                break
        if {eviction_thresholds.SIGNALS[item.signal][0] for item in self._thresholds_past_grace} == {
            "DiskPressure"
        }:
            # The runtime deletes writable layers in the background.
            await self._clock.sleep(_INTERVAL)

    def observe_signals(self) -> dict[str, eviction_thresholds.Observation]:
        disk_stats = {name: machine.disk(path) for name, path in self._filesystem_paths.items()}
        memory = machine.memory_stats()
        max_pids, process_count = machine.pid_stats()
        observation = eviction_thresholds.Observation
        pods = self._observe_pods_memory()
        return {
            **({"allocatableMemory.available": pods} if pods is not None else {}),
            "memory.available": observation(memory.available, memory.capacity - memory.huge_pages),
            **{
                f"{name}.available": observation(disk.available, disk.capacity)
                for name, disk in disk_stats.items()
            },
            **{
                f"{name}.inodesFree": observation(disk.inodes_free, disk.inodes)
                for name, disk in disk_stats.items()
            },
            "pid.available": observation(max_pids - process_count, max_pids),
        }

    def _observe_pods_memory(self) -> eviction_thresholds.Observation | None:
        """Observes the memory of the kubepods cgroup, if it has a limit."""
        if self._cgroup_manager is None:
            return None
        stats = cgroups.read_memory_usage(
            functools.partial(self._cgroup_manager.file, ("kubepods",)), self._cgroup_manager.v2
        )
        if stats.limit is None:
            return None
        return eviction_thresholds.Observation(stats.limit - stats.working_set, stats.limit)

    async def check(self) -> list[str]:
        """Runs one pass and returns the UIDs of the evicted pods."""
        observations, now = self.observe_signals(), self._clock.monotonic()
        thresholds_met = eviction_thresholds.thresholds_met(
            self._thresholds, observations, self._thresholds_past_grace
        )
        self._threshold_first_met_at = {
            threshold: self._threshold_first_met_at.get(threshold, now) for threshold in thresholds_met
        }
        self._thresholds_past_grace = [
            item
            for item, first_met_at in self._threshold_first_met_at.items()
            if now - first_met_at >= item.grace
        ]
        self._pending_releases.expire(thresholds_met, observations, now)
        self._update_pressure_conditions(thresholds_met, now)
        # A slow runtime must not delay an eviction that the node needs.
        if not self._thresholds_past_grace:
            await self._measure_limited_pods()
        evicted_uids = self._evict_by_local_storage()
        unresolved = [
            item for item in self._thresholds_past_grace if not self._pending_releases.will_resolve(item)
        ]
        if evicted_uids or not unresolved:
            return evicted_uids
        # Memory comes first. Disks come last, because their evictions may wait.
        first_threshold = min(
            unresolved,
            key=lambda item: (
                eviction_thresholds.SIGNALS[item.signal][1] != "memory",
                is_disk_threshold(item),
            ),
        )
        resource = eviction_thresholds.SIGNALS[first_threshold.signal][1]
        self._callbacks.record_node("Warning", "EvictionThresholdMet", f"Attempting to reclaim {resource}")
        if resource == "memory":
            await _within_measuring_time(self._memory.refresh())
        if resource in ("ephemeral-storage", "inodes"):
            await self._reclaim_disk(first_threshold.signal)
            await self._remeasure_pod_disk_usage()
            observations = self.observe_signals()
            if not eviction_thresholds.thresholds_met([first_threshold], observations, [first_threshold]):
                return []
        return self._evict_one_pod(first_threshold, resource, observations)

    async def _reclaim_disk(self, signal: str) -> None:
        """Removes finished pods' containers and then unused images, if they are on the disk that is low."""
        for file_system, reclaim in (
            ("containerfs", self._callbacks.remove_containers),
            ("imagefs", self._callbacks.reclaim_disk),
        ):
            if reclaim is not None and self._is_signal_for_filesystem(signal, file_system):
                try:
                    await reclaim()
                except cri_client.RuntimeCallError as error:
                    log.warning("cannot reclaim unused disk space: %s", error)

    async def _remeasure_pod_disk_usage(self) -> None:
        """Measures the pods again, because one may have filled the disk since the periodic measurement."""
        if self._callbacks.measure_disk is not None:
            await _within_measuring_time(self._callbacks.measure_disk())

    async def _measure_limited_pods(self) -> None:
        if not self._config.local_storage_capacity_isolation or self._callbacks.measure_containers is None:
            return
        if pods := [pod for pod in self._callbacks.active() if has_container_storage_limit(pod)]:
            await _within_measuring_time(self._callbacks.measure_containers(pods))

    def _update_pressure_conditions(
        self, thresholds_met: Sequence[eviction_thresholds.Threshold], now: float
    ) -> None:
        for threshold in thresholds_met:
            self._last_pressure_at[eviction_thresholds.SIGNALS[threshold.signal][0]] = now
        period = self._config.eviction_pressure_transition_period
        pressure_by_condition = {
            condition_type: now - last_seen < period or last_seen == now
            for condition_type, last_seen in self._last_pressure_at.items()
        }
        if pressure_by_condition != self.pressure_conditions:
            self.pressure_conditions = pressure_by_condition
            self._callbacks.on_pressure()

    def _evict_one_pod(
        self,
        threshold: eviction_thresholds.Threshold,
        resource: str,
        observations: Mapping[str, eviction_thresholds.Observation],
    ) -> list[str]:
        # Terminating pods are candidates too: eviction shortens their grace period.
        candidates = [pod for pod in self._callbacks.active() if not pod_util.is_critical(pod)]
        usage = {meta.uid_of(pod): self._pod_usage(pod, threshold.signal) for pod in candidates}
        ranked_pods = eviction_order.rank_for_eviction(candidates, usage, resource)
        if not ranked_pods:
            log.warning("the node is low on %s and there is no pod to evict", resource)
            return []
        if self._pending_releases.is_negligible(threshold.signal, sum(usage.values())):
            return []
        pod = ranked_pods[0]
        text = eviction_thresholds.eviction_message(resource, threshold, observations[threshold.signal])
        pod_usage, by_container = usage[meta.uid_of(pod)], self._usage_by_container(pod, resource)
        text += eviction_thresholds.pod_consumption_message(pod, resource, pod_usage)
        text += eviction_thresholds.offending_containers_message(pod, resource, by_container)
        annotations = eviction_thresholds.event_annotations(pod, resource, pod_usage, by_container)
        pod_grace = pod_util.spec_of(pod).get("terminationGracePeriodSeconds")
        max_grace = self._config.eviction_max_pod_grace_period
        grace = (
            _IMMEDIATE_GRACE_SECONDS
            if threshold.hard
            else max_grace
            if pod_grace is None
            else min(max_grace, int(pod_grace))
        )
        self._expect_disk_release(pod, observations)
        return [self._evict_pod(pod, text, grace, threshold.signal, annotations)]

    def _expect_disk_release(
        self, pod: v1.Pod, observations: Mapping[str, eviction_thresholds.Observation]
    ) -> None:
        if any(map(is_disk_threshold, self._thresholds_past_grace)):
            signals = {item.signal for item in self._thresholds if is_disk_threshold(item)}
            usage_by_signal = {signal: self._pod_usage(pod, signal) for signal in signals}
            self._pending_releases.record_eviction(
                usage_by_signal, self._thresholds_past_grace, observations, self._clock.monotonic()
            )

    def _pod_usage(self, pod: v1.Pod, signal: str) -> int:
        """Returns the pod's usage of the resource that a signal measures."""
        resource = eviction_thresholds.SIGNALS[signal][1]
        if resource == "memory":
            return self.memory_usage(pod)
        if resource == "pids":
            return int(self._pod_cgroup_reader(pod)("pids", "pids.current") or 0)
        total = 0
        for usage_key, disk_usage in self._callbacks.disk_usage(pod).items():
            if self._is_signal_for_filesystem(
                signal, "containerfs" if usage_key.startswith("container/") else "nodefs"
            ):
                total += disk_usage.inodes if resource == "inodes" else disk_usage.size
        return total

    def _usage_by_container(self, pod: v1.Pod, resource: str) -> dict[str, int]:
        if resource == "ephemeral-storage":
            pod_disk_usage = self._callbacks.disk_usage(pod)
            names = (container["name"] for container in pod_util.all_containers(pod))
            return {name: local_storage.container_bytes(pod_disk_usage, name) for name in names}
        return self._memory.by_container(pod) if resource == "memory" else {}

    def _pod_cgroup_reader(self, pod: v1.Pod) -> Callable[[str, str], str]:
        """Returns a reader for the pod's cgroup files, which takes controller and file name."""
        if self._cgroup_manager is None:
            return lambda _controller, _file: ""
        return functools.partial(self._cgroup_manager.file, cgroups.pod_cgroup_name(pod))

    def memory_usage(self, pod: v1.Pod) -> int:
        """Returns the pod's working set in bytes."""
        return self._memory.of_pod(pod)

    def _evict_pod(
        self, pod: v1.Pod, text: str, grace: int, signal: str, annotations: Mapping[str, str] | None = None
    ) -> str:
        metrics.EVICTIONS.labels(signal).inc()
        if annotations and self._callbacks.record_annotated is not None:
            self._callbacks.record_annotated(pod, "Warning", "Evicted", text, "", annotations)
        else:
            self._callbacks.record(pod, "Warning", "Evicted", text, "")
        self._callbacks.evict(meta.uid_of(pod), text, grace, signal in eviction_thresholds.SIGNALS)
        return meta.uid_of(pod)

    def _evict_by_local_storage(self) -> list[str]:
        """Evicts pods that exceed an emptyDir, container or pod storage limit."""
        if not self._config.local_storage_capacity_isolation:
            return []
        evicted_uids, has_dedicated_imagefs = (
            [],
            self._filesystem_device_ids["imagefs"] != self._filesystem_device_ids["nodefs"],
        )
        for pod in self._callbacks.active():
            if pod_util.is_critical(pod) or not has_storage_limit(pod):
                continue
            violation = storage_violation(
                pod, self._callbacks.disk_usage(pod), dedicated_image_fs=has_dedicated_imagefs
            )
            if violation is not None:
                signal, text = violation
                evicted_uids.append(self._evict_pod(pod, text, _IMMEDIATE_GRACE_SECONDS, signal))
        return evicted_uids


async def _within_measuring_time(measurement: Awaitable[None]) -> None:
    try:
        async with asyncio.timeout(_MEASURE):
            await measurement
    except TimeoutError:
        log.warning("measuring the pods timed out; the previous measurement is used")
