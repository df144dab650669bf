"""Volume clones and snapshots on the node's disk.

A copy has a temporary name until it is complete. A snapshot is a directory ``snapshot-<uid>`` with the files
in ``data`` and the metadata in ``about.json``.
"""

from __future__ import annotations

import contextlib
import logging
import os
import sys
from collections.abc import AsyncIterator
from typing import Final

import msgspec

from control_plane.component_base import subprocesses
from control_plane.lib.files import atomic_write
from control_plane.node.storage import directories

log = logging.getLogger(__name__)

SNAPSHOT: Final = "snapshot-"
_SECONDS: Final = 24 * 3600.0


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    """Snapshot metadata: ``created`` in nanoseconds, the restore ``size`` and the disk bytes ``used``."""

    volume: str
    created: int
    size: int
    used: int


class Copies:
    """Creates and removes clones and snapshots. ``snapshots`` has the existing ones by name."""

    def __init__(self, disk: directories.VolumeDirectories) -> None:
        """Loads the metadata of the existing snapshots.

        Raises: OSError.
        """
        self._disk = disk
        self.snapshots: dict[str, Snapshot] = {}
        self._whole: set[str] = set()
        for entry in os.scandir(disk.path):
            if entry.name.startswith(SNAPSHOT) and entry.is_dir(follow_symlinks=False):
                about = os.path.join(entry.path, "about.json")
                try:
                    with open(about, "rb") as stream:
                        self.snapshots[entry.name] = msgspec.json.decode(stream.read(), type=Snapshot)
                except (OSError, msgspec.DecodeError) as error:
                    log.warning("%s cannot be read, so its snapshot is not changed: %s", about, error)

    async def begun_volumes(self) -> list[str]:
        """Returns an earlier run's unfinished clones and removes its unfinished snapshots.

        Raises: OSError, CommandError.
        """
        found = []
        for entry in os.listdir(self._disk.path):
            name = entry.removeprefix(directories.BEGUN)
            if name != entry and name.startswith(SNAPSHOT):
                await directories.remove_tree(os.path.join(self._disk.path, entry))
            elif name != entry and name.startswith(directories.PREFIX):
                found.append(name)
        return found

    async def begin_volume(self, name: str, size: int, origin: str, room: int) -> None:
        """Copies a volume or snapshot under a temporary name.

        Call ``finish_volume`` once the PersistentVolume exists. Until then the copy can be discarded.

        Raises: OSError, CommandError.
        """
        if name not in self._whole and not self._disk.has(name):
            async with self._begun(name, origin) as path:
                self._disk.limit(name, path, size)
                await _copy(self._data_of(origin), path, room)
            self._whole.add(name)

    def finish_volume(self, name: str) -> None:
        """Gives a clone its final name, if it does not have it yet.

        Raises: OSError.
        """
        self._whole.discard(name)
        if os.path.isdir(self._staging_path(name)):
            self._finish(name)

    async def drop_volume(self, name: str) -> None:
        """Discards an unfinished clone.

        Raises: CommandError.
        """
        self._whole.discard(name)
        await directories.remove_tree(self._staging_path(name))

    async def take(self, name: str, volume: str, size: int, now: int, room: int) -> Snapshot:
        """Snapshots a volume, or returns the existing snapshot of that name.

        Raises: OSError, CommandError.
        """
        if found := self.snapshots.get(name):
            return found
        async with self._begun(name, volume) as path:
            data = os.path.join(path, "data")
            os.mkdir(data, 0o700)
            used = await _copy(self._disk.where(volume), data, room)
            about = Snapshot(volume=volume, created=now, size=size, used=used)
            atomic_write.write(os.path.join(path, "about.json"), msgspec.json.encode(about))
        self._finish(name)
        self.snapshots[name] = about
        return about

    async def remove(self, name: str) -> None:
        """Removes a snapshot if it exists.

        Raises: InUse, OSError, CommandError.
        """
        begun = self._staging_path(name)
        if name in self.snapshots:
            self._disk.check_unread(name)
            os.rename(os.path.join(self._disk.path, name), begun)
            del self.snapshots[name]
        await directories.remove_tree(begun)

    def _staging_path(self, name: str) -> str:
        return os.path.join(self._disk.path, f"{directories.BEGUN}{name}")

    def _finish(self, name: str) -> None:
        os.rename(self._staging_path(name), os.path.join(self._disk.path, name))
        directories.flush(self._disk.path)

    def _data_of(self, name: str) -> str:
        """Returns the data directory of a snapshot or volume.

        Raises: FileNotFoundError.
        """
        if name in self.snapshots:
            return os.path.join(self._disk.path, name, "data")
        return self._disk.where(name)

    @contextlib.asynccontextmanager
    async def _begun(self, name: str, origin: str) -> AsyncIterator[str]:
        """Yields a temporary directory to copy into, and protects ``origin`` from removal meanwhile."""
        path = self._staging_path(name)
        with self._disk.reading(origin):
            await directories.remove_tree(path)
            os.mkdir(path, 0o700)
            try:
                yield path
            except (OSError, subprocesses.CommandError):
                await directories.remove_tree(path)
                raise


async def _copy(origin: str, path: str, room: int) -> int:
    """Runs the copier with a limit of ``room`` bytes and returns the bytes used.

    Raises: CommandError.
    """
    copier = (sys.executable, "-m", "control_plane.node.storage.copier")
    try:
        return int(await subprocesses.run(*copier, origin, path, str(room), timeout=_SECONDS))
    except subprocesses.CommandError as error:
        raise subprocesses.CommandError(("copying",), error.code, error.stderr) from error
