"""Restores a copy next to a volume, and switches to it. Every function can be repeated after a crash.

Only ``retire`` and a ``stage`` that replaces them delete a volume's files.
Functions raise VolumeError and OSError.
"""

import contextlib
import math
import os
import shutil
import stat
from pathlib import Path
from typing import Final

from control_plane.lib.files import atomic_write, safe_remove
from control_plane.lib.volume_copies import messages, records, restic
from control_plane.lib.volume_copies.messages import VolumeError
from control_plane.node.storage import directories
from control_plane.node.storage.backup import contents
from control_plane.node.storage.backup import disk as disks
from control_plane.node.storage.backup import store as stores

_NODE_ATTRIBUTES: Final = ("security.selinux", "security.SMACK64*", "security.ima", "security.evm")
"""The node's kernel sets these, and does not let restic remove those that the copy lacks."""
_SMALLEST_HOLE_BYTES: Final = 1 << 20
_SLACK_BYTES: Final = 16 << 20
"""For restic's cache, and for what other pods write meanwhile."""
_DISCARDED: Final = "discarded"


def stage(config: stores.Configuration, disk: disks.Disk, request: messages.Stage) -> int:
    """Returns the inode of the restored directory, or 0 if nothing was restored."""
    program = _find_copy(config, request, urgent=request.urgent or disk.is_held(request.volume))
    staging = disk.staging(request.volume)
    if request.mode == "check":
        program.run("dump", request.copy.id, f"/{disks.DATA}", "--no-lock", prepare=_discard_output)
        return 0
    if request.mode == "replace":
        _discard(disk, request.volume)
    os.makedirs(staging, mode=0o700, exist_ok=True)
    _remove_sparse_files(staging)
    directories.VolumeDirectories(disk.path).apply_quota(os.path.basename(staging), staging, request.size)
    # The replaced files may have reached into the reserve, and their copy must come back all the same.
    floor = _free_bytes_after(request.copy, staging) if request.mode == "replace" else math.inf

    def check_free_space(_: int) -> None:
        if not disk.free_bytes() and shutil.disk_usage(disk.path).free < floor:
            raise VolumeError(f"the disk of {disk.path} is nearly full; free some space, or use another node")

    # Without a lock, this needs no write access, and the lock of a dead machine cannot delay it.
    program.run(
        *("restore", request.copy.id, "--no-lock", f"--target={disks.DATA}", "--sparse", "--delete"),
        *(f"--exclude-xattr={name}" for name in _NODE_ATTRIBUTES),
        prepare=disk.confinement(staging, read_only=False),
        tick=check_free_space,
    )
    staged = disk.staged(request.volume)
    if os.path.islink(staged) or not os.path.isdir(staged):
        raise VolumeError(f"the copy {request.copy.id[:8]} does not contain a volume")
    disks.sync_file_system(staging)
    return os.lstat(staged).st_ino


def _free_bytes_after(copy: records.Copy, staging: str) -> int:
    """Returns what stays free on the disk if the copy takes little more than its files did."""
    size = copy.bytes if copy.disk_bytes is None else copy.disk_bytes
    remaining = size + size // 100 + _SLACK_BYTES - contents.used_bytes(staging)
    return shutil.disk_usage(os.path.dirname(staging)).free - remaining


def _discard_output() -> None:
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)


def _discard(disk: disks.Disk, volume: str) -> None:
    """The directory is renamed first, so that no pod can ever start with some of its files."""
    if not disk.is_held(volume):
        raise VolumeError(f"{volume} is not held, so its pods may have written to it")
    discarded = disk.replaced(volume, _DISCARDED)
    safe_remove.remove_tree(discarded)
    if os.path.lexists(path := disk.volume(volume)):
        disks.require_unused(volume)
        os.rename(path, discarded)
        atomic_write.sync(disk.path)
        safe_remove.remove_tree(discarded)
    disks.sync_file_system(disk.path)  # Some file systems free the space only now.


def _remove_sparse_files(staging: str) -> None:
    """restic leaves holes only in the files that it creates, and fills in one that it updates."""
    for entry in safe_remove.walk(staging):
        status = os.lstat(entry.name, dir_fd=entry.parent)
        if stat.S_ISREG(status.st_mode) and status.st_size - status.st_blocks * 512 >= _SMALLEST_HOLE_BYTES:
            os.unlink(entry.name, dir_fd=entry.parent)


def _find_copy(config: stores.Configuration, request: messages.Stage, *, urgent: bool) -> restic.Restic:
    """With a directory as the target, each control-plane machine may have other copies."""
    copy, problems = request.copy, []
    for server in config.servers:
        store = stores.Store(config, server, request.grant, urgent=urgent)
        try:
            repository = store.open(copy.volume)
        except VolumeError as error:
            problems.append(str(error))
            continue
        if any(stored.id == copy.id for stored in repository.copies):
            return store.restic(copy.volume, repository)
    raise VolumeError("; ".join(problems) or f"the copy {copy.id[:8]} no longer exists")


def hold(disk: disks.Disk, volume: str) -> None:
    atomic_write.write(directories.hold_path(disk.path, volume), b"")


def abort(disk: disks.Disk, volume: str) -> None:
    _release(disk, volume)
    safe_remove.remove_tree(disk.staging(volume))
    directories.VolumeDirectories(disk.path).release_unused_quotas()


def activate(disk: disks.Disk, request: messages.Activate) -> tuple[str, ...]:
    """Returns the name under which the volume's earlier files are kept, if it had any."""
    volume, path, staged = request.volume, disk.volume(request.volume), disk.staged(request.volume)
    replaced = disk.replaced(volume, request.suffix)
    if _inode(staged) == request.inode:
        if os.path.lexists(path):
            disks.require_unused(volume)
            os.rename(path, replaced)
        os.rename(staged, path)
        atomic_write.sync(disk.path)
    elif _inode(path) != request.inode:
        raise VolumeError(f"the restored files in {staged} are gone")
    directories.VolumeDirectories(disk.path).transfer_quota(directories.INCOMING_PREFIX + volume, volume)
    abort(disk, volume)
    return (os.path.basename(replaced),) if os.path.exists(replaced) else ()


def retire(disk: disks.Disk, request: messages.Retire) -> tuple[str, ...]:
    """Returns the name under which the files are kept, if they are."""
    replaced = disk.replaced(request.volume, request.suffix)
    if os.path.lexists(path := disk.volume(request.volume)):
        disks.require_unused(request.volume)
        os.rename(path, replaced)
        atomic_write.sync(disk.path)
    # Without the hold, a pod may have written to the files since they were compared.
    if request.delete and disk.is_held(request.volume):
        safe_remove.remove_tree(replaced)
    abort(disk, request.volume)
    return (os.path.basename(replaced),) if os.path.exists(replaced) else ()


def digest(disk: disks.Disk, request: messages.Digest) -> str:
    if request.staged:
        return contents.digest(disk.staged(request.volume))
    disks.require_unused(request.volume)
    return contents.digest(disk.existing_volume(request.volume))


def _release(disk: disks.Disk, volume: str) -> None:
    Path(directories.hold_path(disk.path, volume)).unlink(missing_ok=True)
    atomic_write.sync(disk.path)


def _inode(path: str) -> int | None:
    with contextlib.suppress(FileNotFoundError):
        return os.lstat(path).st_ino
    return None
