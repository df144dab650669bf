"""Backs up volumes. A copy is of one moment or fails, unless its PVC asks for a live one."""

import logging
from pathlib import Path

from control_plane.lib.files import safe_remove
from control_plane.lib.volume_copies import messages, records, requests
from control_plane.lib.volume_copies.messages import VolumeError
from control_plane.node.storage import pausing
from control_plane.node.storage.backup import contents, in_use, reading
from control_plane.node.storage.backup import disk as disks
from control_plane.node.storage.backup import store as stores

log = logging.getLogger(__name__)


def run_scheduled(config: stores.Configuration, disk: disks.Disk) -> bool:
    """Copies and then prunes each volume that has not opted out. Returns whether nothing failed.

    Raises: VolumeError if no server is available, OSError.
    """
    store, all_jobs = stores.first_available(config)
    jobs, failed = [job for job in all_jobs if job.policy.mode != "off"], set[str]()
    _remove_leftovers(config, disk, {job.volume for job in all_jobs})
    copied = set()
    # The pods of a held volume are down, and the move or restore must not have to wait for its lock.
    for job in (job for job in jobs if not disk.is_held(job.volume)):
        with disk.lock(job.volume):
            try:
                reply = _copy_and_report(config, disk, store, job, messages.Backup(volume=job.volume))
            except VolumeError:
                failed.add(job.volume)
            else:
                if reply.warnings:
                    failed.add(job.volume)
                copied.add(job.volume)
    # This comes last, so that it delays no copy. After a failure, it may make room for the next one.
    for job in (job for job in jobs if not disk.is_held(job.volume)):
        with disk.lock(job.volume):
            try:
                store.prune(job.volume)
            except VolumeError as error:
                failed.add(job.volume)
                if job.volume in copied:
                    _report(store, job.volume, f"checking and pruning failed: {error}")
    # A volume that was deleted meanwhile needs no copy.
    return not failed or failed.isdisjoint(job.volume for job in stores.first_available(config)[1])


def run_requested(config: stores.Configuration, disk: disks.Disk, request: messages.Backup) -> messages.Reply:
    """Raises: VolumeError, OSError."""
    store, jobs = stores.first_available(config, urgent=disk.is_held(request.volume))
    if (job := next((job for job in jobs if job.volume == request.volume), None)) is None:
        raise VolumeError(f"{request.volume} is not a volume that this node has provisioned")
    if request.for_move:
        job = messages.Job(job.volume, records.Policy())
    return _copy_and_report(config, disk, store, job, request)


def _remove_leftovers(config: stores.Configuration, disk: disks.Disk, volumes: set[str]) -> None:
    """Removes the clones of killed runs, and the caches of volumes that the node no longer has."""
    leftovers = [(name, Path(disk.clone(name))) for name in disk.leftover_clones()]
    if not disk.unfinished():  # A move or restore uses the cache of another node's volume, and has its lock.
        caches = Path(config.cache).glob("pvc-*")
        leftovers += ((path.name, path) for path in caches if path.name not in volumes)
    for volume, path in leftovers:
        with disk.lock(volume):
            try:
                safe_remove.remove_tree(path)
            except OSError as error:
                log.warning("cannot remove %s: %s", path, error)


def _report(store: stores.Store, volume: str, reason: str) -> None:
    log.error("%s: %s", volume, reason)
    try:
        store.report_failure(volume, requests.error_text(Exception(reason)))
    except VolumeError as error:
        log.warning("cannot record the failure of %s in the cluster: %s", volume, error)


def _copy_and_report(
    config: stores.Configuration,
    disk: disks.Disk,
    store: stores.Store,
    job: messages.Job,
    request: messages.Backup,
) -> messages.Reply:
    """Raises only VolumeError, so that nothing in one tenant's volume or PVC can stop the others' copies."""
    try:
        try:
            copy, problem = _copy(config, disk, store, job, request)
        finally:
            safe_remove.remove_tree(disk.clone(job.volume))
    except Exception as error:
        if not isinstance(error, VolumeError | OSError):
            log.exception("copying %s failed unexpectedly", job.volume)
        _report(store, job.volume, reason := str(error) or type(error).__name__)
        raise VolumeError(reason) from error
    log.info("copied %s of PVC %s as %s (%s)", copy.volume, copy.claim, copy.id[:8], copy.consistency)
    if problem:
        _report(store, job.volume, problem)
    warnings = (requests.error_text(Exception(problem)),) if problem else ()
    return messages.Reply(copies=(copy,), warnings=warnings)


def _copy(
    config: stores.Configuration,
    disk: disks.Disk,
    store: stores.Store,
    job: messages.Job,
    request: messages.Backup,
) -> tuple[records.Copy, str]:
    """Returns the copy, and what is wrong with the PVC's annotations, if anything."""
    volume, policy = job.volume, job.policy
    path, repository = disk.existing_volume(volume), store.open(volume)
    reader = reading.Reader(disk, store.restic(volume, repository), path)
    rereads = request.reread or repository.is_damaged
    last = repository.copies[-1] if repository.copies and not rereads else None
    any_parent = (last.base or last.id) if last else ""
    # A write through mmap need not change a file's times, so those in other snapshots prove nothing.
    parent = any_parent if last and (last.base or last.consistency == "idle") else ""
    was_in_use = False

    def is_in_use() -> bool:
        nonlocal was_in_use
        was_in_use = was_in_use or bool(disks.mount_points(volume))
        return was_in_use

    # A move cannot afford to read everything twice, and compares the files itself.
    may_be_live = policy.mode == "live" or request.for_move
    consistency: records.Consistency = "live"
    base = None
    if request.for_move or (may_be_live and is_in_use()):
        summary = reader.read_volume(any_parent, is_in_use)
        consistency = "live" if is_in_use() or parent != any_parent else "idle"
    elif not is_in_use():
        summary = reader.read_volume(parent, is_in_use)
        consistency = "live" if is_in_use() else "idle"
    if consistency == "live" and not may_be_live:
        pause = pausing.Pause(path, policy.pause_seconds, config.kubeconfig, config.cgroup_root)
        summary, base = in_use.back_up(disk, reader, pause, parent)
        consistency = "paused"
    report = messages.Report(
        id=summary.snapshot_id,
        base=base or None,
        consistency=consistency,
        bytes=summary.total_bytes_processed,
        added_bytes=reader.added_bytes,
        disk_bytes=contents.used_bytes_if_known(path),
    )
    return store.commit(volume, report), policy.problem
