"""Collects volume usage for /stats/summary and /metrics.

Each volume is polled in its own task, because a CSI driver or an NFS server may be slow.

Source: kubernetes pkg/kubelet/server/stats/volume_stat_calculator.go,
pkg/kubelet/metrics/collectors/volume_stats.go.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from prometheus_client import Gauge

from control_plane.api import meta, v1
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.node.kubelet.volumes import manager
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.payload import VolumeError

log = logging.getLogger(__name__)

_MEASURE_INTERVAL_SECONDS: Final = 60.0
#: The metrics of a volume that takes longer than this appear after the next round.
_WAIT_SECONDS: Final = 5.0
_FIELDS: Final = {
    csi.VolumeUsage.BYTES: ("capacityBytes", "usedBytes", "availableBytes"),
    csi.VolumeUsage.INODES: ("inodes", "inodesUsed", "inodesFree"),
}
_GAUGES: Final = {
    field: Gauge(f"kubelet_volume_stats_{name}", text, ["namespace", "persistentvolumeclaim"])
    for field, name, text in (
        ("capacityBytes", "capacity_bytes", "Capacity in bytes of the volume"),
        ("availableBytes", "available_bytes", "Number of available bytes in the volume"),
        ("usedBytes", "used_bytes", "Number of used bytes in the volume"),
        ("inodes", "inodes", "Maximum number of inodes in the volume"),
        ("inodesFree", "inodes_free", "Number of free inodes in the volume"),
        ("inodesUsed", "inodes_used", "Number of used inodes in the volume"),
    )
}


def volume_summary(
    name: str, claim: str, namespace: str, usage: Sequence[csi.VolumeUsage], now: str
) -> dict[str, Any]:
    """One volume of a pod in the summary."""
    result: dict[str, Any] = {"time": now, "name": name}
    # Clients expect every field, also of a driver that reports no inodes.
    result |= dict.fromkeys(_GAUGES, 0)
    if claim:
        result["pvcRef"] = {"name": claim, "namespace": namespace}
    for item in usage:
        result.update(zip(_FIELDS.get(item.unit, ()), (item.total, item.used, item.available), strict=False))
    return result


class VolumeStats:
    """Caches the usage of each pod's volumes. ``interval`` is in seconds."""

    def __init__(
        self,
        volumes: manager.VolumeManager,
        pods: Callable[[], Sequence[v1.Pod]],
        clock: Clock,
        interval: float = _MEASURE_INTERVAL_SECONDS,
    ) -> None:
        self._volume_manager = volumes
        self._list_pods = pods
        self._clock = clock
        self._interval = interval
        self._stats_by_pod_uid: dict[str, dict[str, dict[str, Any]]] = {}
        #: The measurements in progress, by pod UID and volume name.
        self._measurements: dict[tuple[str, str], asyncio.Task[None]] = {}

    def pod_volume_stats(self, uid: str) -> Sequence[Mapping[str, Any]]:
        return list(self._stats_by_pod_uid.get(uid, {}).values())

    async def run(self) -> None:
        try:
            while True:
                await self.collect_volume_stats()
                await self._clock.sleep(self._interval)
        finally:
            await tasks.stop(*self._measurements.values())

    async def collect_volume_stats(self) -> None:
        namespaces = {meta.uid_of(pod): meta.namespace_of(pod) for pod in self._list_pods()}
        self._stats_by_pod_uid = {uid: self._stats_by_pod_uid.get(uid, {}) for uid in namespaces}
        started = {
            (uid, name): tasks.start_job(f"volume-stats-{name}", self._measure(uid, namespace, name, mounted))
            for uid, namespace in namespaces.items()
            for name, mounted in self._volume_manager.mounted(uid).items()
            if (uid, name) not in self._measurements
        }
        self._measurements |= started
        if started:
            await asyncio.wait(started.values(), timeout=_WAIT_SECONDS)
        for gauge in _GAUGES.values():
            gauge.clear()
        for stats in (stats for by_name in self._stats_by_pod_uid.values() for stats in by_name.values()):
            for field, gauge in _GAUGES.items() if "pvcRef" in stats else ():
                gauge.labels(stats["pvcRef"]["namespace"], stats["pvcRef"]["name"]).set(stats[field])

    async def _measure(self, uid: str, namespace: str, name: str, mounted: manager.MountedVolume) -> None:
        by_name, now = self._stats_by_pod_uid.get(uid, {}), meta.format_time(self._clock.now())
        try:
            if usage := await self._volume_manager.usage(mounted):
                by_name[name] = volume_summary(name, mounted.claim, namespace, usage, now)
        except VolumeError as error:
            log.info("cannot get the statistics of volume %s: %s", mounted.path, error)
            by_name.pop(name, None)
        finally:
            del self._measurements[uid, name]
