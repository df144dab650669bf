"""One backup run: take the backup, prune old ones and report the result."""

import asyncio
import contextlib
import datetime
import fcntl
import logging
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from control_plane import __version__
from control_plane.api import errors, meta
from control_plane.api.meta import Object
from control_plane.api.resources import CONFIG_MAPS, EVENTS, LEASES
from control_plane.client.rest import Client, Unavailable
from control_plane.lib import backup_target
from control_plane.lib.datastore_files import (
    archive,
    entries,
    history,
    listing,
    proofs,
    record,
    retention,
    snapshot,
    space,
)
from control_plane.lib.files import atomic_write
from control_plane.lib.s3 import bucket
from control_plane.services.backup import inspection

log = logging.getLogger(__name__)

LEASE: Final = "cluster-backup"
LEASE_WINDOW: Final = retention.SAME_RUN
"""How long a run holds the Lease, which selects the machine that writes to object storage."""
FAILURES: Final = (snapshot.SnapshotError, space.NoSpace, *backup_target.FAILURES)
_RETRY_SECONDS: Final = 10.0


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a backup run.

    See ``backup_target.create`` for ``target`` and ``store``. ``keep`` is the number of backups to retain.
    ``keys`` is an optional file with the encrypted keys for Secrets. ``state_directory`` has the files
    that ``listing`` names. A snapshot is tried again for ``datastore_timeout`` seconds. systemd's
    ``proof_unit`` is started after a backup.
    """

    cluster: str
    machine: str
    target: str
    store: Path
    keep: int
    keys: Path
    source: snapshot.Source
    state_directory: Path | None = None
    datastore_timeout: float = 0.0
    proof_unit: str = ""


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

    Raises: FAILURES.
    """
    target = backup_target.create(settings.target, settings.store)
    manifest = archive.Manifest(
        cluster=settings.cluster,
        time=f"{now:%Y-%m-%dT%H:%M:%SZ}",
        release=__version__,
        machine=settings.machine,
        setup=inspection.read_setup(settings.state_directory) if settings.state_directory else "",
    )
    with _staging_directory(target.staging_directory, settings.cluster, locks=target.is_local) as directory:
        if target.is_local and (name := _taken_by_another_machine(target, manifest, now)):
            return inspection.location(target, name, settings.machine)
        data, backup_file = directory / "data", directory / retention.backup_file_name(settings.cluster, now)
        _save_snapshot(settings, data)
        try:
            own_history = history.read(data)
            with entries.open_datastore(data) as stored:
                samples, count = archive.select_samples(stored), sum(1 for _ in stored)
            manifest = msgspec.structs.replace(manifest, samples=samples, objects=count)
            names = target.names() if target.is_local else []
            all_but_newest = retention.files_to_delete(settings.cluster, names, 1, own_history, now)
            if passed := proofs.summarize(inspection.read_proofs(target, settings.cluster)).passed:
                all_but_newest = [name for name in all_but_newest if name != passed.backup]
            size = data.stat().st_size + archive.HEAD_BYTES
            space.make_space(
                target.staging_directory, size, retention.backups_of(settings.cluster, all_but_newest)
            )
            keys = settings.keys.read_bytes() if settings.keys.is_file() else b""
            archive.write(backup_file, manifest, data, keys)
            data.unlink()
            with backup_file.open("rb") as file:
                archive.inspect(file, backup_file.stat().st_size, checks_data=True)
        except entries.Damaged as error:
            raise snapshot.SnapshotError(f"the copy is damaged: {error}") from error
        target.move_in(backup_file)
        marker = directory / retention.marker_name(backup_file.name, own_history)
        marker.touch(0o600)
        target.move_in(marker)
        prune(target, settings, own_history, now)
    return inspection.location(target, backup_file.name, settings.machine)


def prune(
    target: backup_target.Target, settings: Settings, own_history: history.History, now: datetime.datetime
) -> None:
    """Deletes the expired backups, except the last that was proved, and none after a failed proof.

    Raises: backup_target.FAILURES.
    """
    summary = proofs.summarize(inspection.read_proofs(target, settings.cluster))
    if summary.failed:
        log.warning("no backup expires, because the proof of %s has failed", summary.failed.backup)
        return
    for name in retention.files_to_delete(settings.cluster, target.names(), settings.keep, own_history, now):
        if summary.passed and summary.passed.backup in name:  # This covers its marker too.
            continue
        # Old versions are the administrator's protection against stolen credentials, so they stay.
        if target.delete(name):
            log.warning(
                "%s still uses storage, because the bucket is versioned; a lifecycle rule that expires "
                "noncurrent versions frees it",
                target.location(name),
            )
        log.info("removed %s", name)


@contextlib.contextmanager
def _staging_directory(parent: Path, cluster: str, *, locks: bool) -> Iterator[Path]:
    """Yields an empty directory, and deletes those of killed runs. Machines on a shared mount take turns."""
    parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    with contextlib.ExitStack() as stack:
        if locks:
            fcntl.flock(stack.enter_context((parent / f".{cluster}.lock").open("w")), fcntl.LOCK_EX)
        for leftover in parent.glob(f"{retention.partial_prefix(cluster)}*"):
            shutil.rmtree(leftover, ignore_errors=True)
        with tempfile.TemporaryDirectory(prefix=retention.partial_prefix(cluster), dir=parent) as directory:
            yield Path(directory)


def _taken_by_another_machine(
    target: backup_target.Target, own: archive.Manifest, now: datetime.datetime
) -> str:
    """Returns this run's backup if it is on a shared mount already. A second would use up ``keep``."""
    name = inspection.newest_backup(target, own.cluster, now + retention.SAME_RUN)
    if name and now - retention.time_of(name) < retention.SAME_RUN:
        with contextlib.suppress(entries.Damaged):
            other = inspection.inspect(target, name)
            return name if other.machine != own.machine and other.setup == own.setup else ""
    return ""


def _save_snapshot(settings: Settings, data: Path) -> None:
    """Waits for the datastore, because a missed run starts at boot."""
    deadline = time.monotonic() + settings.datastore_timeout
    while True:
        try:
            max_bytes = space.available_bytes(data.parent)
            return snapshot.save(settings.source, data, max_bytes=max_bytes, verify=_read_every_object)
        except snapshot.TooLarge:
            raise space.NoSpace(data.parent.parent) from None
        except snapshot.SnapshotError as error:
            if time.monotonic() >= deadline:
                raise
            log.warning("no snapshot yet: %s", error)
            data.unlink(missing_ok=True)
            time.sleep(_RETRY_SECONDS)


def _read_every_object(file: Path) -> None:
    """A damaged copy must never replace a good backup. Raises: snapshot.SnapshotError."""
    try:
        with entries.open_datastore(file) as stored_entries:
            for _ in stored_entries:
                pass
    except entries.Damaged as error:
        raise snapshot.SnapshotError(f"the copy is damaged: {error}") from error


def take_and_record(settings: Settings, now: datetime.datetime) -> str:
    """Like ``take_backup``, but also keeps the failure of the last run in the state directory."""
    if not (directory := settings.state_directory):
        return take_backup(settings, now)
    (directory / listing.REQUEST_FILE).unlink(missing_ok=True)
    (directory / listing.FAILURE_FILE).unlink(missing_ok=True)
    try:
        return take_backup(settings, now)
    except FAILURES as error:
        with contextlib.suppress(OSError):  # The log and the Event have the reason too.
            directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            failure = msgspec.json.encode(listing.Failure(now, str(error)))
            atomic_write.write(directory / listing.FAILURE_FILE, failure, mode=0o600)
        raise


async def run(client: Client, settings: Settings, now: datetime.datetime) -> bool:
    """Performs a run and returns False if the backup failed.

    A backup is taken even if the API server is unavailable, because it may be needed most then.
    """
    is_requested = settings.state_directory and (settings.state_directory / listing.REQUEST_FILE).exists()
    try:
        is_shared = settings.target.startswith(bucket.SCHEME) and not is_requested
        if is_shared and not await try_acquire_lease(client, settings.machine, now):
            log.info("another machine is taking this backup")
            if settings.state_directory:
                (settings.state_directory / listing.FAILURE_FILE).unlink(missing_ok=True)
            return True
    except (Unavailable, errors.StatusError) as error:
        log.warning("cannot ask the API server which machine should take the backup: %s", error)
    try:
        location = await asyncio.to_thread(take_and_record, settings, now)
    except FAILURES as error:
        log.error("the backup failed: %s", error)
        await _report_status(client, settings, {"failed": record.format_time(now), "reason": str(error)})
        await _record_warning_event(client, settings, now, str(error))
        return False
    log.info("saved %s", location)
    last_backup = record.Record(time=record.format_time(now), operator=settings.machine, file=location)
    await _report_status(client, settings, msgspec.to_builtins(last_backup))
    if settings.proof_unit:
        await asyncio.to_thread(_start_proof, settings.proof_unit)
    return True


def _start_proof(unit: str) -> None:
    """Does not wait for it, because a command may be waiting for this backup."""
    try:
        subprocess.run(["systemctl", "start", "--no-block", unit], check=True, timeout=60)
    except (OSError, subprocess.SubprocessError) as error:
        log.warning("cannot start the proof: %s", error)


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
