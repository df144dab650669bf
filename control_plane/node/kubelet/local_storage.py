"""Measures pods' ephemeral storage usage periodically, because walking directories is expensive.

Source: kubernetes pkg/kubelet/stats/cri_stats_provider.go, volume_stat_calculator.go.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from control_plane.api import meta, v1
from control_plane.lib.clock import Clock
from control_plane.lib.files.disk_usage import DiskUsage, directory_usage
from control_plane.node.kubelet import metrics, pod_util
from control_plane.node.kubelet.cri import client, labels
from control_plane.node.kubelet.runtime import cri_translation

log = logging.getLogger(__name__)

_MEASURE_INTERVAL_SECONDS: Final = 60.0
#: The prefix of the key for the logs of a container that is not running.
_EXITED_LOGS: Final = "exited-logs/"


def _directory_usages(paths: Mapping[str, str]) -> dict[str, DiskUsage]:
    return {usage_key: directory_usage(path) for usage_key, path in paths.items()}


def container_bytes(usage: Mapping[str, DiskUsage], name: str, *, with_layer: bool = True) -> int:
    """Returns the bytes of a container's logs and its writable layer."""
    parts = (f"logs/{name}", f"container/{name}") if with_layer else (f"logs/{name}",)
    return sum(usage[usage_key].size for usage_key in parts if usage_key in usage)


def pod_total(usage: Mapping[str, DiskUsage]) -> DiskUsage:
    """Returns what counts towards a pod's limit. The logs of containers that have exited do not."""
    parts = [item for usage_key, item in usage.items() if not usage_key.startswith(_EXITED_LOGS)]
    return DiskUsage(sum(item.size for item in parts), sum(item.inodes for item in parts))


class LocalStorage:
    """Caches the disk usage of each pod's volumes, containers and logs. ``interval`` is in seconds."""

    def __init__(
        self,
        runtime: client.RuntimeClient,
        clock: Clock,
        *,
        log_root: str,
        pods: Callable[[], Sequence[v1.Pod]],
        pod_dir: Callable[[str], str],
        is_running: Callable[[str, str], bool] = lambda _uid, _container_id: True,
        interval: float = _MEASURE_INTERVAL_SECONDS,
    ) -> None:
        self._interval = interval
        self._is_container_running = is_running
        self._runtime = runtime
        self._clock = clock
        self._log_root = log_root
        self._list_pods = pods
        self._get_pod_dir = pod_dir
        self._usage_by_pod: dict[str, dict[str, DiskUsage]] = {}
        self._measured_at = -interval

    async def run(self) -> None:
        while True:
            await self.measure_pod_usage()
            await self._clock.sleep(self._interval)

    def pod_usage(self, pod: v1.Pod) -> Mapping[str, DiskUsage]:
        """Returns the last usage, by ``<volume|container|logs|exited-logs>/<name>`` and ``etc-hosts``."""
        return self._usage_by_pod.get(meta.uid_of(pod), {})

    async def measure_if_stale(self) -> None:
        if self._clock.monotonic() - self._measured_at > self._interval:
            await self.measure_pod_usage()

    async def measure_pod_usage(self) -> None:
        layers = await self._measure_layers()
        measured_usage: dict[str, dict[str, DiskUsage]] = {}
        pods = self._list_pods()
        for pod in pods:
            uid = meta.uid_of(pod)
            paths = self._paths_to_measure(pod) | self._log_paths(pod, layers.get(uid, {}))
            measured_usage[uid] = await asyncio.to_thread(_directory_usages, paths) | layers.get(uid, {})
        self._usage_by_pod = measured_usage
        self._measured_at = self._clock.monotonic()
        metrics.LOG_BYTES.clear()
        for pod in pods:
            identity = meta.uid_of(pod), meta.namespace_of(pod), meta.name_of(pod)
            for usage_key, usage in self.pod_usage(pod).items():
                if usage_key.startswith("logs/"):
                    metrics.LOG_BYTES.labels(*identity, usage_key.removeprefix("logs/")).set(usage.size)

    async def measure_containers(self, pods: Sequence[v1.Pod]) -> None:
        """Measures only the logs and writable layers of these pods, which is cheap."""
        layers = await self._measure_layers()
        paths = {meta.uid_of(pod): self._log_paths(pod, layers.get(meta.uid_of(pod), {})) for pod in pods}
        logs = await asyncio.to_thread(lambda: {uid: _directory_usages(paths[uid]) for uid in paths})
        for uid, log_usage in logs.items():
            others = {
                usage_key: usage
                for usage_key, usage in self._usage_by_pod.get(uid, {}).items()
                if not usage_key.startswith(("container/", "logs/", _EXITED_LOGS))
            }
            self._usage_by_pod[uid] = others | log_usage | layers.get(uid, {})

    async def _measure_layers(self) -> dict[str, dict[str, DiskUsage]]:
        """Returns the writable layers of the running containers by pod UID."""
        layers: dict[str, dict[str, DiskUsage]] = {}
        try:
            all_stats = await self._runtime.list_container_stats()
        except client.RuntimeCallError:
            return {}
        for stats in all_stats:
            uid, layer = stats.attributes.labels.get(labels.POD_UID, ""), stats.writable_layer
            if not self._is_container_running(uid, stats.attributes.id):
                continue  # An earlier instance has the same name.
            layer_usage = DiskUsage(layer.used_bytes.value, layer.inodes_used.value)
            layers.setdefault(uid, {})[f"container/{stats.attributes.metadata.name}"] = layer_usage
        return layers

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
        return paths

    def _log_paths(self, pod: v1.Pod, layers: Mapping[str, DiskUsage]) -> dict[str, str]:
        log_dir = cri_translation.pod_log_directory(pod, self._log_root)
        names = (container["name"] for container in pod_util.all_containers(pod))
        return {
            ("logs/" if f"container/{name}" in layers else _EXITED_LOGS) + name: os.path.join(log_dir, name)
            for name in names
        }
