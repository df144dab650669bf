"""Exports backup metrics on behalf of backup runs, which are too short-lived to be scraped."""

import contextlib

from prometheus_client import Gauge

from control_plane.api import meta, v1
from control_plane.api.resources import CONFIG_MAPS, PERSISTENT_VOLUMES
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.lib.datastore_files import proofs, record
from control_plane.lib.volume_copies import records

SUCCESS = Gauge("kubeforge_backup_last_success_timestamp_seconds", "Time of the cluster's last backup.")
FAILURE = Gauge(
    "kubeforge_backup_last_failure_timestamp_seconds",
    "Time at which the last scheduled backup failed, or 0 if one has succeeded since.",
)
PROOF_SUCCESS = Gauge(
    "kubeforge_backup_last_proof_timestamp_seconds",
    "Time at which a scheduled backup last passed its proof. The machine is empty for object storage.",
    ("machine",),
)
PROOF_FAILURE = Gauge(
    "kubeforge_backup_last_proof_failure_timestamp_seconds",
    "Time at which a scheduled backup failed its proof, or 0 if one has passed since.",
    ("machine",),
)
_VOLUME_LABELS = ("namespace", "persistentvolumeclaim", "persistentvolume")
VOLUME_SUCCESS = Gauge(
    "kubeforge_volume_backup_last_success_timestamp_seconds",
    "Time of a local volume's last good copy, or 0 if its first backup has failed.",
    _VOLUME_LABELS,
)
VOLUME_FAILURE = Gauge(
    "kubeforge_volume_backup_last_failure_timestamp_seconds",
    "Time at which a local volume's last backup failed, or 0 if one has succeeded since.",
    _VOLUME_LABELS,
)
VOLUME_PROOF_SUCCESS = Gauge(
    "kubeforge_volume_backup_last_proof_timestamp_seconds",
    "Time at which a local volume's copies passed their last proof, or 0 if it has failed.",
    _VOLUME_LABELS,
)
VOLUME_PROOF_FAILURE = Gauge(
    "kubeforge_volume_backup_last_proof_failure_timestamp_seconds",
    "Time at which a local volume's copies failed their last proof, or 0 if it has passed.",
    _VOLUME_LABELS,
)


class BackupMetrics:
    """Copies the timestamps from the backup status ConfigMap and the PersistentVolumes into gauges."""

    def __init__(self, context: ControllerContext) -> None:
        self._config_map_informer: Informer[v1.ConfigMap] = context.informers.informer(
            CONFIG_MAPS, namespace=record.NAMESPACE, field_selector=f"metadata.name={record.NAME}"
        )
        self._config_map_informer.add_handler(
            on_add=self.update_gauges, on_update=lambda _, new: self.update_gauges(new)
        )
        context.informers.informer(PERSISTENT_VOLUMES).add_handler(
            on_add=lambda pv: self.update_volume_gauges(None, pv),
            on_update=self.update_volume_gauges,
            on_delete=lambda pv: self.update_volume_gauges(pv, None),
        )

    @staticmethod
    def update_volume_gauges(old: meta.Object | None, new: meta.Object | None) -> None:
        if old and records.node_of(old):
            for gauge in (VOLUME_SUCCESS, VOLUME_FAILURE, VOLUME_PROOF_SUCCESS, VOLUME_PROOF_FAILURE):
                with contextlib.suppress(KeyError):
                    gauge.remove(*_volume_labels(old))
        if new and records.node_of(new):
            copy, failure = records.last_copy_of(new), records.failure_of(new)
            if copy or failure:
                VOLUME_SUCCESS.labels(*_volume_labels(new)).set(copy.time.timestamp() if copy else 0)
                VOLUME_FAILURE.labels(*_volume_labels(new)).set(failure.time.timestamp() if failure else 0)
            if proof := records.proof_of(new):
                seconds = proof.time.timestamp()
                VOLUME_PROOF_SUCCESS.labels(*_volume_labels(new)).set(0 if proof.failure else seconds)
                VOLUME_PROOF_FAILURE.labels(*_volume_labels(new)).set(seconds if proof.failure else 0)

    @staticmethod
    def update_gauges(config_map: v1.ConfigMap) -> None:
        status = record.read(config_map.get("data"))
        if status is not None:
            SUCCESS.set(record.to_unix_seconds(status.time))
            FAILURE.set(record.to_unix_seconds(status.failed))
        PROOF_SUCCESS.clear()
        PROOF_FAILURE.clear()
        for machine, summary in proofs.read_summaries(config_map.get("data") or {}).items():
            PROOF_SUCCESS.labels(machine).set(summary.passed.time.timestamp() if summary.passed else 0)
            PROOF_FAILURE.labels(machine).set(summary.failed.time.timestamp() if summary.failed else 0)

    async def run(self) -> None:
        """Waits for the initial sync. The informer's handlers do all further work."""
        await self._config_map_informer.wait_for_sync()


def _volume_labels(pv: meta.Object) -> tuple[str, str, str]:
    claim = records.claim_of(pv)
    return claim.namespace, claim.name, meta.name_of(pv)
