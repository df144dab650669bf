"""The cluster's record of its backups as metrics."""

from __future__ import annotations

import datetime

import msgspec
from prometheus_client import REGISTRY

from control_plane.controller_manager.lifecycle.backup_metrics import BackupMetrics
from control_plane.lib.datastore_files import record

MADE = datetime.datetime(2026, 1, 2, 3, 4, tzinfo=datetime.UTC)


def measured(name: str) -> float | None:
    return REGISTRY.get_sample_value(f"kubeforge_backup_last_{name}_timestamp_seconds")


def test_the_last_backup_and_a_failure_since_are_metrics() -> None:
    done = record.Record(time=record.show(MADE), operator="cp1", file="cp1:/backups/one.tar")
    failed = msgspec.structs.replace(done, failed=record.show(MADE + datetime.timedelta(hours=1)))
    BackupMetrics.show({"data": msgspec.to_builtins(failed)})
    assert (measured("success"), measured("failure")) == (MADE.timestamp(), MADE.timestamp() + 3600)
    BackupMetrics.show({"data": msgspec.to_builtins(done)})
    assert (measured("success"), measured("failure")) == (MADE.timestamp(), 0)
