"""Volume clones and snapshots on the node's disk.

A copy has a temporary name until it is complete. A snapshot is a directory ``snapshot-<uid>`` with the files
in ``data`` and the metadata in ``about.json``.
"""

import contextlib
import logging
import os
import sys
from collections.abc import AsyncIterator
from typing import Final

import msgspec

from control_plane.component_base import disk_reserve, subprocesses
from control_plane.lib.files import atomic_write
from control_plane.node.storage import directories, pausing
lazy from control_plane.node.storage import cloning

log = logging.getLogger(__name__)

SNAPSHOT: Final = "snapshot-"
_COPY_TIMEOUT_SECONDS: Final = 24 * 3600.0
_REST_SECONDS: Final = 600.0


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    """Snapshot metadata: ``created`` in nanoseconds, the restore ``size`` and the disk bytes ``used``."""

    volume: str
    created: int
    size: int
    used: int


class Copies:
    """Creates and removes clones and snapshots. ``snapshots`` has the existing ones by name."""

    def __init__(self, disk: directories.VolumeDirectories, kubeconfig: str = "") -> None:
        """Loads the metadata of the existing snapshots. ``kubeconfig`` is needed to pause pods.

        Raises: OSError.
        """
        self._volume_directories, self._kubeconfig = disk, kubeconfig
        self.snapshots: dict[str, Snapshot] = {}
        self._completed_clones: set[str] = set()
        for entry in os.scandir(disk.path):
            if entry.name.startswith(SNAPSHOT) and entry.is_dir(follow_symlinks=False):
                metadata_path = os.path.join(entry.path, "about.json")
                try:
                    with open(metadata_path, "rb") as stream:
                        self.snapshots[entry.name] = msgspec.json.decode(stream.read(), type=Snapshot)
                except (OSError, msgspec.DecodeError) as error:
                    log.warning("%s cannot be read, so its snapshot is not changed: %s", metadata_path, error)

    async def recover_unfinished_clones(self) -> list[str]:
        """Returns an earlier run's unfinished clones and removes its unfinished snapshots.

        Raises: OSError, CommandError.
        """
        unfinished_names = []
        for entry in os.listdir(self._volume_directories.path):
            name = entry.removeprefix(directories.UNFINISHED_PREFIX)
            if name != entry and name.startswith(SNAPSHOT):
                await directories.remove_tree(os.path.join(self._volume_directories.path, entry))
            elif name != entry and name.startswith(directories.PREFIX):
                unfinished_names.append(name)
        return unfinished_names

    async def start_clone(self, name: str, size: int, origin: str, free_bytes: int) -> None:
        """Copies a volume or snapshot under a temporary name.

        Call ``finish_clone`` once the PersistentVolume exists. Until then the copy can be discarded.

        Raises: OSError, CommandError.
        """
        if name not in self._completed_clones and not self._volume_directories.has_volume(name):
            async with self._staging_directory(name, origin) as path:
                self._volume_directories.apply_quota(name, path, size)
                free_bytes = min(free_bytes, disk_reserve.free_bytes(self._volume_directories.path))
                await _run_copier(self._data_directory_of(origin), path, free_bytes, self._kubeconfig)
            self._completed_clones.add(name)

    def finish_clone(self, name: str) -> None:
        """Gives a clone its final name, if it does not have it yet.

        Raises: OSError.
        """
        self._completed_clones.discard(name)
        if os.path.isdir(self._staging_path(name)):
            self._commit_staging_directory(name)

    async def discard_clone(self, name: str) -> None:
        """Discards an unfinished clone.

        Raises: OSError, CommandError.
        """
        self._completed_clones.discard(name)
        await directories.remove_tree(self._staging_path(name))
        self._volume_directories.release_unused_quotas()

    async def create_snapshot(self, name: str, volume: str, size: int, now: int, room: int) -> Snapshot:
        """Snapshots a volume, or returns the existing snapshot of that name.

        Raises: OSError, CommandError.
        """
        if existing_snapshot := self.snapshots.get(name):
            return existing_snapshot
        async with self._staging_directory(name, volume) as path:
            data = os.path.join(path, "data")
            os.mkdir(data, 0o700)
            source = self._volume_directories.volume_path(volume)
            room = min(room, disk_reserve.free_bytes(self._volume_directories.path))
            used_bytes, paused_at = await _run_copier(source, data, room, self._kubeconfig)
            snapshot = Snapshot(volume=volume, created=paused_at or now, size=size, used=used_bytes)
            atomic_write.write(os.path.join(path, "about.json"), msgspec.json.encode(snapshot))
        self._commit_staging_directory(name)
        self.snapshots[name] = snapshot
        return snapshot

    async def remove(self, name: str) -> None:
        """Removes a snapshot if it exists.

        Raises: InUse, OSError, CommandError.
        """
        if not name.startswith(SNAPSHOT) or "/" in name:
            return  # The name comes from an API object, and could otherwise select an unfinished clone.
        staging_path = self._staging_path(name)
        if name in self.snapshots:
            self._volume_directories.check_not_being_copied(name)
            os.rename(os.path.join(self._volume_directories.path, name), staging_path)
            del self.snapshots[name]
        await directories.remove_tree(staging_path)

    def _staging_path(self, name: str) -> str:
        return os.path.join(self._volume_directories.path, f"{directories.UNFINISHED_PREFIX}{name}")

    def _commit_staging_directory(self, name: str) -> None:
        os.rename(self._staging_path(name), os.path.join(self._volume_directories.path, name))
        directories.sync_to_disk(self._volume_directories.path)

    def _data_directory_of(self, name: str) -> str:
        """Returns the data directory of a snapshot or volume.

        Raises: FileNotFoundError.
        """
        if name in self.snapshots:
            return os.path.join(self._volume_directories.path, name, "data")
        return self._volume_directories.volume_path(name)

    @contextlib.asynccontextmanager
    async def _staging_directory(self, name: str, origin: str) -> AsyncIterator[str]:
        """Yields a temporary directory to copy into, and protects ``origin`` from removal meanwhile."""
        path = self._staging_path(name)
        with self._volume_directories.protect_while_reading(origin):
            await directories.remove_tree(path)
            os.mkdir(path, 0o700)
            try:
                yield path
            except OSError, subprocesses.CommandError:
                await directories.remove_tree(path)
                self._volume_directories.release_unused_quotas()
                raise


def seconds_until_retry(error: Exception, usual: float) -> float:
    """A copy that has used up its pause is tried rarely, because each attempt freezes the pods that long."""
    is_too_slow = isinstance(error, subprocesses.CommandError) and error.code == cloning.PAUSE_TOO_SHORT
    return _REST_SECONDS if is_too_slow else usual


async def _run_copier(origin: str, path: str, max_bytes: int, kubeconfig: str = "") -> tuple[int, int]:
    """Returns the bytes used, at most ``max_bytes``, and the time of the pause or 0.

    Raises: CommandError.
    """
    command = (sys.executable, "-m", cloning.__name__, origin, path, str(max_bytes), kubeconfig)
    try:
        used_bytes, paused_at = (await subprocesses.run(*command, timeout=_COPY_TIMEOUT_SECONDS)).split()
    except subprocesses.CommandError as error:
        pausing.thaw_leftovers(os.path.dirname(origin))
        raise subprocesses.CommandError(("copying",), error.code, error.stderr) from error
    return int(used_bytes), int(paused_at)
