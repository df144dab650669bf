"""Measures the memory that pods and their containers use, to choose a pod for eviction.

The figures come from the pods' cgroups. With ``cgroupsPerQOS: false`` they come from the runtime.

Source: kubernetes pkg/kubelet/stats/cri_stats_provider.go.
"""

import functools
import logging
from collections.abc import Awaitable, Callable, Sequence

from control_plane.api import meta, v1
from control_plane.node.kubelet.cri import client, labels, state
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import cgroups

log = logging.getLogger(__name__)

type ListStats = Callable[[], Awaitable[Sequence[cri.ContainerStats]]]


class MemoryUsage:
    """Returns working sets in bytes. ``running`` lists the running containers of the pod with a UID."""

    def __init__(
        self,
        manager: cgroups.CgroupManager | None,
        running: Callable[[str], Sequence[state.ContainerStatus]],
        list_stats: ListStats | None,
    ) -> None:
        self._cgroup_manager, self._list_running, self._list_stats = manager, running, list_stats
        self._reported_bytes: dict[tuple[str, str], int] = {}

    async def refresh(self) -> None:
        """Asks the runtime if there are no cgroups. A runtime that fails must not prevent an eviction."""
        if self._cgroup_manager is not None or self._list_stats is None:
            return
        try:
            all_stats = await self._list_stats()
        except client.RuntimeCallError as error:
            log.warning("cannot measure the memory usage of pods: %s", error)
            return
        self._reported_bytes = {
            (stats.attributes.labels.get(labels.POD_UID, ""), stats.attributes.id): (
                stats.memory.working_set_bytes.value
            )
            for stats in all_stats
        }

    def of_pod(self, pod: v1.Pod) -> int:
        if (manager := self._cgroup_manager) is None:
            return sum(self.by_container(pod).values())
        read_file = functools.partial(manager.file, cgroups.pod_cgroup_name(pod))
        return cgroups.read_memory_usage(read_file, manager.v2).working_set

    def by_container(self, pod: v1.Pod) -> dict[str, int]:
        uid = meta.uid_of(pod)
        if (manager := self._cgroup_manager) is None:
            return {
                item.name: self._reported_bytes.get((uid, item.id), 0) for item in self._list_running(uid)
            }
        name = cgroups.pod_cgroup_name(pod)
        readers = {
            item.name: manager.container_file_reader(name, item.id) for item in self._list_running(uid)
        }
        return {key: cgroups.read_memory_usage(read, manager.v2).working_set for key, read in readers.items()}
