"""Stores each volume as a directory on the node's disk.

Every method can be repeated after a crash. Only ``remove`` deletes a volume with data; ``sweep`` deletes only
empty ones.
"""

from __future__ import annotations

import collections
import contextlib
import errno
import logging
import os
import sys
from collections.abc import Iterator, Mapping
from typing import Final

from control_plane.component_base import subprocesses
from control_plane.lib.files import atomic_write, safe_remove
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.storage import project_quota

log = logging.getLogger(__name__)

PREFIX: Final = "pvc-"
BEGUN: Final = "new-"
"""The name prefix of unfinished copies."""
_REMOVAL_SECONDS: Final = 3600.0


class InUse(Exception):
    """A pod still has the volume mounted, or it is being copied."""


class VolumeDirectories:
    """The volume directories. ``enforced`` says whether quotas limit their size."""

    def __init__(self, path: str) -> None:
        """Detects quota support. Raises: OSError if the directory does not exist."""
        self.path = path
        self.enforced = project_quota.is_enforced(path)
        self._readers: collections.Counter[str] = collections.Counter()

    def names(self) -> list[str]:
        """Lists the volumes on disk.

        Raises: OSError.
        """
        return [entry.name for entry in os.scandir(self.path) if _is_volume(entry.name)]

    def where(self, name: str) -> str:
        """Returns a volume's directory. Raises: FileNotFoundError, also for an invalid name."""
        path = os.path.join(self.path, name)
        if not _is_volume(name) or not os.path.isdir(path) or os.path.islink(path):
            raise FileNotFoundError(errno.ENOENT, "no such volume on this node", path)
        return path

    def has(self, name: str) -> bool:
        try:
            return bool(self.where(name))
        except FileNotFoundError:
            return False

    def make(self, name: str, size: int) -> None:
        """Creates a world-writable volume. Its parent directory blocks access except through a mount.

        Raises: OSError.
        """
        if not _is_volume(name):
            raise OSError(errno.EINVAL, f"a volume's name must begin with {PREFIX}", name)
        path = os.path.join(self.path, name)
        try:
            os.mkdir(path, 0o700)
        except FileExistsError:
            self.where(name)
        self.resize(name, size)
        os.chmod(path, 0o777)
        flush(self.path)

    def resize(self, name: str, size: int) -> None:
        """Sets a volume's quota to ``size`` bytes.

        Raises: OSError.
        """
        self.limit(name, self.where(name), size)

    def limit(self, name: str, path: str, size: int) -> None:
        """Limits the directory of a volume or unfinished clone to ``size`` bytes, if quotas are enforced.

        Raises: OSError.
        """
        if self.enforced:
            project = project_quota.project_of(path) or project_quota.free_project(name, self._projects())
            project_quota.limit(path, project, size)

    def _projects(self) -> set[int]:
        entries = (entry for entry in os.scandir(self.path) if _is_volume(entry.name.removeprefix(BEGUN)))
        return {project_quota.project_of(entry.path) for entry in entries}

    @contextlib.contextmanager
    def reading(self, name: str) -> Iterator[None]:
        """Protects a volume or snapshot from removal while it is read."""
        self._readers[name] += 1
        try:
            yield
        finally:
            self._readers[name] -= 1

    def check_unread(self, name: str) -> None:
        """Checks that a volume or snapshot is not being copied.

        Raises: InUse.
        """
        if self._readers[name]:
            raise InUse(f"{name} is still being copied")

    async def remove(self, name: str) -> None:
        """Removes a volume and its data, if it exists.

        Raises: InUse, OSError, CommandError.
        """
        try:
            path = self.where(name)
        except FileNotFoundError:
            return
        if point := mounted_at(name):
            raise InUse(f"{name} is still mounted at {point}")
        self.check_unread(name)
        project = project_quota.project_of(path) if self.enforced else 0
        await remove_tree(path)
        if project:
            project_quota.remove_limit(self.path, project)

    def sweep(self, name: str) -> bool:
        """Removes an orphaned volume directory if it is empty, and returns whether it is gone.

        Raises: OSError.
        """
        try:
            path = self.where(name)
        except FileNotFoundError:
            return True
        if mounted_at(name):
            return False
        project = project_quota.project_of(path) if self.enforced else 0
        try:
            os.rmdir(path)
        except OSError as error:
            if error.errno != errno.ENOTEMPTY:
                raise
            return False
        if project:
            project_quota.remove_limit(self.path, project)
        return True

    def available(self, sizes: Mapping[str, int]) -> int:
        """Returns the bytes available for new volumes, given the ``sizes`` of the existing ones.

        The result is limited by both free and unreserved space. Full sizes are reserved because usage is
        unknown without quotas, and because clones share blocks only until they are written.

        Raises: OSError.
        """
        found = os.statvfs(self.path)
        free = found.f_bavail * found.f_frsize
        whole = (found.f_blocks - found.f_bfree + found.f_bavail) * found.f_frsize
        left = whole - sum(sizes.values())
        if not self.enforced:
            return max(0, min(free, left))
        promised = 0
        for name, size in sizes.items():
            try:
                project = project_quota.project_of(self.where(name))
            except FileNotFoundError:
                continue
            promised += max(0, size - (project_quota.used(self.path, project) if project else 0))
        return max(0, min(free - promised, left))


async def remove_tree(path: str) -> None:
    """Removes a tree in a subprocess, which unlike a thread can be stopped.

    Raises: CommandError.
    """
    if not os.path.lexists(path):
        return
    try:
        await subprocesses.run(
            sys.executable, "-I", "-S", safe_remove.__file__, path, timeout=_REMOVAL_SECONDS
        )
    except subprocesses.CommandError as error:
        raise subprocesses.CommandError(("removing",), error.code, error.stderr) from error


def flush(path: str) -> None:
    """Syncs a path to disk, so that what the API reports survives a power failure.

    Raises: OSError.
    """
    atomic_write.sync(path)


def _is_volume(name: str) -> bool:
    return name.startswith(PREFIX) and "/" not in name


def mounted_at(name: str) -> str:
    """Returns where a volume or one of its subdirectories is mounted, or an empty string."""
    return next((point for root, point in mounts.roots() if f"/{name}/" in f"{root}/"), "")
