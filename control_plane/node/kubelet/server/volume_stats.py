"""Collects volume usage for /stats/summary and /metrics.

It polls once a minute, separately from other statistics, because a CSI driver may be slow.

Source: kubernetes pkg/kubelet/server/stats/volume_stat_calculator.go,
pkg/kubelet/metrics/collectors/volume_stats.go.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from prometheus_client import Gauge

from control_plane.api import meta, v1
from control_plane.lib.clock import Clock
from control_plane.node.kubelet.volumes import manager
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.payload import VolumeError

log = logging.getLogger(__name__)

_MEASURE_INTERVAL_SECONDS: Final = 60.0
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
    if claim:
        result["pvcRef"] = {"name": claim, "namespace": namespace}
    for item in usage:
        result.update(zip(_FIELDS.get(item.unit, ()), (item.total, item.used, item.available), strict=False))
    return result


class VolumeStats:
    """Caches the usage of each pod's volumes."""

    def __init__(
        self, volumes: manager.VolumeManager, pods: Callable[[], Sequence[v1.Pod]], clock: Clock
    ) -> None:
        self._volume_manager = volumes
        self._list_pods = pods
        self._clock = clock
        self._stats_by_pod_uid: dict[str, list[dict[str, Any]]] = {}

    def pod_volume_stats(self, uid: str) -> Sequence[Mapping[str, Any]]:
        return self._stats_by_pod_uid.get(uid, ())

    async def run(self) -> None:
        while True:
            await self.collect_volume_stats()
            await self._clock.sleep(_MEASURE_INTERVAL_SECONDS)

    async def collect_volume_stats(self) -> None:
        now = meta.format_time(self._clock.now())
        by_pod: dict[str, list[dict[str, Any]]] = {}
        for pod in self._list_pods():
            uid, namespace = meta.uid_of(pod), meta.namespace_of(pod)
            for name, mounted_volume in self._volume_manager.mounted(uid).items():
                try:
                    usage = await self._volume_manager.usage(mounted_volume)
                except VolumeError as error:
                    log.info("cannot get the statistics of volume %s: %s", mounted_volume.path, error)
                    continue
                if usage:
                    by_pod.setdefault(uid, []).append(
                        volume_summary(name, mounted_volume.claim, namespace, usage, now)
                    )
        self._stats_by_pod_uid = by_pod
        for gauge in _GAUGES.values():
            gauge.clear()
        for stats in (stats for entries in by_pod.values() for stats in entries if "pvcRef" in stats):
            for field, gauge in _GAUGES.items():
                if field in stats:
                    gauge.labels(stats["pvcRef"]["namespace"], stats["pvcRef"]["name"]).set(stats[field])
