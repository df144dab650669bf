"""One backup run: acquire the Lease, take the backup, prune old ones and report the result."""

from __future__ import annotations

import asyncio
import datetime
import logging
import tempfile
from pathlib import Path
from typing import Final

import msgspec

from control_plane import __version__
from control_plane.api import errors, meta
from control_plane.api.meta import Object
from control_plane.api.resources import CONFIG_MAPS, EVENTS, LEASES
from control_plane.client.rest import Client, Unavailable
from control_plane.lib.datastore_files import archive, entries, history, record, retention
from control_plane.lib.s3 import bucket
from control_plane.services.backup import source, targets

log = logging.getLogger(__name__)

LEASE: Final = "cluster-backup"
LEASE_WINDOW: Final = datetime.timedelta(seconds=40)
"""How long a run holds the Lease. Runs start at most once a minute, and clock skew is small."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a backup run.

    See ``targets.create_target`` for ``target`` and ``store``. ``keep`` is the number of backups to retain.
    ``keys`` is an optional file with the encrypted keys for Secrets.
    """

    cluster: str
    machine: str
    target: str
    store: Path
    keep: int
    keys: Path
    datastore: str
    etcd: source.Etcd


async def try_acquire_lease(client: Client, machine: str, now: datetime.datetime) -> bool:
    """Tries to acquire the Lease for the run that starts at ``now``. Returns whether it succeeded."""
    spec = {"holderIdentity": machine, "acquireTime": meta.format_micro_time(now)}
    lease: Object = {
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": LEASE, "namespace": record.NAMESPACE},
        "spec": spec,
    }
    try:
        try:
            existing_lease = await client.get(LEASES, LEASE, record.NAMESPACE)
        except errors.StatusError as error:
            if not errors.is_not_found(error):
                raise
            await client.create(LEASES, lease, record.NAMESPACE)
            return True
        acquired_at = (existing_lease.get("spec") or {}).get("acquireTime")
        if acquired_at and abs(now - meta.parse_time(acquired_at)) < LEASE_WINDOW:
            return False
        await client.update(LEASES, {**existing_lease, "spec": spec})
        return True
    except errors.StatusError as error:
        if errors.is_conflict(error) or errors.is_already_exists(error):
            return False
        raise


def take_backup(settings: Settings, now: datetime.datetime) -> str:
    """Takes a backup and returns its location. Only this datastore's old backups are pruned.

    Raises: source.SnapshotError, targets.TargetError, bucket.StoreError, OSError.
    """
    target = targets.create_target(settings.target, settings.store, settings.machine)
    manifest = archive.Manifest(
        cluster=settings.cluster, time=f"{now:%Y-%m-%dT%H:%M:%SZ}", release=__version__
    )
    target.staging_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
    with tempfile.TemporaryDirectory(prefix=".backup-", dir=target.staging_dir) as directory:
        data, backup_file = (
            Path(directory, "data"),
            Path(directory, retention.backup_file_name(settings.cluster, now)),
        )
        source.save(settings.datastore, settings.etcd, data)
        try:
            own_history = history.read(data)
        except entries.Damaged as error:
            raise source.SnapshotError(f"the copy is damaged: {error}") from error
        archive.write(
            backup_file, manifest, data, settings.keys.read_bytes() if settings.keys.exists() else b""
        )
        data.unlink()
        location = target.store_backup(backup_file)
        marker = Path(directory, retention.marker_name(backup_file.name, own_history))
        marker.touch(0o600)
        target.store_backup(marker)
    names = target.list_backup_names()
    for name in retention.files_to_delete(settings.cluster, names, settings.keep, own_history, now):
        target.remove(name)
        log.info("removed %s", name)
    return location


async def run(client: Client, settings: Settings, now: datetime.datetime) -> bool:
    """Performs a run and returns False if the backup failed.

    A backup is taken even if the API server is unavailable, because it may be needed most then.
    """
    try:
        if not await try_acquire_lease(client, settings.machine, now):
            log.info("another machine is taking this backup")
            return True
    except (Unavailable, errors.StatusError) as error:
        log.warning("cannot ask the API server which machine should take the backup: %s", error)
    try:
        location = await asyncio.to_thread(take_backup, settings, now)
    except (source.SnapshotError, targets.TargetError, bucket.StoreError, OSError) as error:
        log.error("the backup failed: %s", error)
        await _report_status(client, settings, {"failed": record.format_time(now), "reason": str(error)})
        await _record_warning_event(client, settings, now, str(error))
        return False
    log.info("saved %s", location)
    last_backup = record.Record(time=record.format_time(now), operator=settings.machine, file=location)
    await _report_status(client, settings, msgspec.to_builtins(last_backup))
    return True


async def _report_status(client: Client, settings: Settings, data: dict[str, str]) -> None:
    body: Object = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": record.NAME, "namespace": record.NAMESPACE},
        "data": data,
    }
    try:
        try:
            await client.create(CONFIG_MAPS, body, record.NAMESPACE)
        except errors.StatusError as error:
            if not errors.is_already_exists(error):
                raise
            await client.patch(CONFIG_MAPS, record.NAME, {"data": data}, record.NAMESPACE)
    except (Unavailable, errors.StatusError) as error:
        log.warning("cannot record the backup's result in the cluster: %s", error)


async def _record_warning_event(
    client: Client, settings: Settings, now: datetime.datetime, reason: str
) -> None:
    """Records a warning Event on this machine's Node."""
    timestamp = meta.format_time(now)
    event: Object = {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": f"{settings.machine}.{int(now.timestamp()):x}", "namespace": "default"},
        "involvedObject": {"apiVersion": "v1", "kind": "Node", "name": settings.machine},
        "type": "Warning",
        "reason": "BackupFailed",
        "message": f"The scheduled backup failed: {reason}"[:1024],
        "source": {"component": LEASE, "host": settings.machine},
        "firstTimestamp": timestamp,
        "lastTimestamp": timestamp,
        "count": 1,
    }
    try:
        await client.create(EVENTS, event, "default")
    except (Unavailable, errors.StatusError) as error:
        log.warning("cannot write the Event: %s", error)
