"""Measures pods' ephemeral storage usage periodically, because walking directories is expensive.

Source: kubernetes pkg/kubelet/stats/cri_stats_provider.go, volume_stat_calculator.go.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import stat
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from control_plane.api import meta, v1
from control_plane.lib.clock import Clock
from control_plane.lib.files import safe_remove
from control_plane.node.kubelet import metrics, pod_util
from control_plane.node.kubelet.cri import client, labels
from control_plane.node.kubelet.runtime import cri_translation

log = logging.getLogger(__name__)

_MEASURE_INTERVAL_SECONDS: Final = 60.0


class DiskUsage(msgspec.Struct, frozen=True):
    """Disk usage in bytes and inodes."""

    size: int = 0
    inodes: int = 0


def directory_usage(path: str) -> DiskUsage:
    """Disk usage of ``path``, without following symlinks or entering other mounts. Hard links count once."""
    size = inodes = 0
    seen_inodes: set[int] = set()
    try:
        root_stat = os.lstat(path)
        if stat.S_ISREG(root_stat.st_mode):
            return DiskUsage(root_stat.st_blocks * 512, 1)
        for entry in safe_remove.walk(path):
            if entry.kind is safe_remove.Kind.MOUNT_POINT:
                continue
            with contextlib.suppress(FileNotFoundError):
                status = os.lstat(entry.name, dir_fd=entry.parent)
                if status.st_ino not in seen_inodes:
                    size, inodes = size + status.st_blocks * 512, inodes + 1
                if status.st_nlink > 1 and entry.kind is safe_remove.Kind.OTHER:
                    seen_inodes.add(status.st_ino)
    except FileNotFoundError:
        pass
    except OSError as error:
        log.info("the disk usage of %s is incomplete: %s", path, error)
    return DiskUsage(size, inodes)


def _directory_usages(paths: Mapping[str, str]) -> dict[str, DiskUsage]:
    return {usage_key: directory_usage(path) for usage_key, path in paths.items()}


def container_bytes(usage: Mapping[str, DiskUsage], name: str, *, with_layer: bool = True) -> int:
    """Returns the bytes of a container's logs and its writable layer."""
    parts = (f"logs/{name}", f"container/{name}") if with_layer else (f"logs/{name}",)
    return sum(usage[usage_key].size for usage_key in parts if usage_key in usage)


class LocalStorage:
    """Caches the disk usage of each pod's volumes, containers and logs."""

    def __init__(
        self,
        runtime: client.RuntimeClient,
        clock: Clock,
        *,
        log_root: str,
        pods: Callable[[], Sequence[v1.Pod]],
        pod_dir: Callable[[str], str],
        is_running: Callable[[str, str], bool] = lambda _uid, _container_id: True,
    ) -> None:
        self._is_container_running = is_running
        self._runtime = runtime
        self._clock = clock
        self._log_root = log_root
        self._list_pods = pods
        self._get_pod_dir = pod_dir
        self._usage_by_pod: dict[str, dict[str, DiskUsage]] = {}
        self._measured_at = -_MEASURE_INTERVAL_SECONDS

    async def run(self) -> None:
        while True:
            await self.measure_pod_usage()
            await self._clock.sleep(_MEASURE_INTERVAL_SECONDS)

    def pod_usage(self, pod: v1.Pod) -> Mapping[str, DiskUsage]:
        """Returns the last measurement, keyed by ``<volume|container|logs>/<name>`` and ``etc-hosts``."""
        return self._usage_by_pod.get(meta.uid_of(pod), {})

    async def measure_if_stale(self) -> None:
        if self._clock.monotonic() - self._measured_at > _MEASURE_INTERVAL_SECONDS:
            await self.measure_pod_usage()

    async def measure_pod_usage(self) -> None:
        layers: dict[str, dict[str, DiskUsage]] = {}
        try:
            for stats in await self._runtime.list_container_stats():
                uid, layer = stats.attributes.labels.get(labels.POD_UID, ""), stats.writable_layer
                if not self._is_container_running(uid, stats.attributes.id):
                    continue  # An earlier instance has the same name.
                layer_usage = DiskUsage(layer.used_bytes.value, layer.inodes_used.value)
                layers.setdefault(uid, {})[f"container/{stats.attributes.metadata.name}"] = layer_usage
        except client.RuntimeCallError:
            layers = {}
        measured_usage: dict[str, dict[str, DiskUsage]] = {}
        pods = self._list_pods()
        for pod in pods:
            paths, uid = self._paths_to_measure(pod), meta.uid_of(pod)
            by_part = await asyncio.to_thread(_directory_usages, paths)
            measured_usage[uid] = {**by_part, **layers.get(uid, {})}
        self._usage_by_pod = measured_usage
        self._measured_at = self._clock.monotonic()
        metrics.LOG_BYTES.clear()
        for pod in pods:
            identity = meta.uid_of(pod), meta.namespace_of(pod), meta.name_of(pod)
            for container in pod_util.all_containers(pod):
                log_usage = self.pod_usage(pod)[f"logs/{container['name']}"]
                metrics.LOG_BYTES.labels(*identity, container["name"]).set(log_usage.size)

    def _paths_to_measure(self, pod: v1.Pod) -> dict[str, str]:
        directory = self._get_pod_dir(meta.uid_of(pod))
        # Containers can write to their /etc/hosts.
        paths = {"etc-hosts": os.path.join(directory, "etc-hosts")}
        for volume in pod_util.spec_of(pod).get("volumes") or ():
            name = volume["name"]
            if "configMap" in volume:
                paths[f"volume/{name}"] = os.path.join(directory, "volumes/kubernetes.io~configmap", name)
            elif "emptyDir" in volume and not (volume["emptyDir"] or {}).get("medium"):
                paths[f"volume/{name}"] = os.path.join(directory, "volumes/kubernetes.io~empty-dir", name)
        log_dir = cri_translation.pod_log_directory(pod, self._log_root)
        for container in pod_util.all_containers(pod):
            paths[f"logs/{container['name']}"] = os.path.join(log_dir, container["name"])
        return paths
