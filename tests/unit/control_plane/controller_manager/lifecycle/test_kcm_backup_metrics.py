"""The cluster's record of its backups as metrics."""

import datetime

import msgspec
from prometheus_client import REGISTRY

from control_plane.controller_manager.lifecycle.backup_metrics import BackupMetrics
from control_plane.lib.datastore_files import proofs, record
from tests.support import volume_copies

MADE = datetime.datetime(2026, 1, 2, 3, 4, tzinfo=datetime.UTC)


def backup_metric(name: str) -> float | None:
    return REGISTRY.get_sample_value(f"kubeforge_backup_last_{name}_timestamp_seconds")


def test_last_backup_success_and_failure_are_exported_as_metrics() -> None:
    succeeded = record.Record(time=record.format_time(MADE), operator="cp1", file="cp1:/backups/one.tar")
    failed = msgspec.structs.replace(succeeded, failed=record.format_time(MADE + datetime.timedelta(hours=1)))
    BackupMetrics.update_gauges({"data": msgspec.to_builtins(failed)})
    assert (backup_metric("success"), backup_metric("failure")) == (MADE.timestamp(), MADE.timestamp() + 3600)
    BackupMetrics.update_gauges({"data": msgspec.to_builtins(succeeded)})
    assert (backup_metric("success"), backup_metric("failure")) == (MADE.timestamp(), 0)


def test_each_volumes_last_copy_is_a_metric_until_the_volume_is_deleted() -> None:
    def value(name: str) -> float | None:
        labels = {"namespace": "shop", "persistentvolumeclaim": "data", "persistentvolume": copy.volume}
        return REGISTRY.get_sample_value(f"kubeforge_volume_backup_last_{name}_timestamp_seconds", labels)

    copy = volume_copies.copy(hours=1)
    pv = volume_copies.pv(last_copy=copy, failure="the disk is full")
    BackupMetrics.update_volume_gauges(volume_copies.pv(), pv)
    assert (value("success"), value("failure")) == (copy.time.timestamp(), volume_copies.NOW.timestamp())
    BackupMetrics.update_volume_gauges(pv, None)
    assert value("success") is None


def test_proofs_are_metrics_until_their_machine_is_gone() -> None:
    def value(name: str) -> float | None:
        return REGISTRY.get_sample_value(
            f"kubeforge_backup_last_{name}_timestamp_seconds", {"machine": "cp1"}
        )

    summary = proofs.Summary(passed=proofs.Proof(backup="one.tar", time=MADE, outcome="passed"))
    BackupMetrics.update_gauges({"data": {"proof.cp1": msgspec.json.encode(summary).decode()}})
    assert (value("proof"), value("proof_failure")) == (MADE.timestamp(), 0)
    BackupMetrics.update_gauges({"data": {}})
    assert value("proof") is None
