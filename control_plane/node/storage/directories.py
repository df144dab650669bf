"""The node's disk: one folder for each volume, named like it.

Every method can be called again after a crash in the midst of it. A folder with something in it is removed by
``remove`` alone, which the caller does for volumes that may go; ``sweep`` takes away empty ones.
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
"""Before the name of what is still being copied."""
_REMOVAL_SECONDS: Final = 3600.0


class InUse(Exception):
    """A pod still has the volume mounted, or it is being copied."""


class Folders:
    """``enforced``: the file system keeps volumes within their sizes."""

    def __init__(self, path: str) -> None:
        """Raises: OSError when there is no such folder."""
        self.path = path
        self.enforced = project_quota.is_enforced(path)
        self._readers: collections.Counter[str] = collections.Counter()

    def names(self) -> list[str]:
        """Raises: OSError."""
        return [entry.name for entry in os.scandir(self.path) if _is_volume(entry.name)]

    def where(self, name: str) -> str:
        """Return a volume's folder. Raises: FileNotFoundError, also for what can be no name of a volume."""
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
        """Any user may write in it: the folder above lets nobody in but by a volume. Raises: OSError."""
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
        """Raises: OSError."""
        self.limit(name, self.where(name), size)

    def limit(self, name: str, path: str, size: int) -> None:
        """Let a folder that is a volume, or becomes one, have ``size`` bytes. Raises: OSError."""
        if self.enforced:
            project = project_quota.project_of(path) or project_quota.free_project(name, self._projects())
            project_quota.limit(path, project, size)

    def _projects(self) -> set[int]:
        entries = (entry for entry in os.scandir(self.path) if _is_volume(entry.name.removeprefix(BEGUN)))
        return {project_quota.project_of(entry.path) for entry in entries}

    @contextlib.contextmanager
    def reading(self, name: str) -> Iterator[None]:
        """Meanwhile the volume or snapshot is not removed."""
        self._readers[name] += 1
        try:
            yield
        finally:
            self._readers[name] -= 1

    def check_unread(self, name: str) -> None:
        """Raises: InUse."""
        if self._readers[name]:
            raise InUse(f"{name} is still being copied")

    async def remove(self, name: str) -> None:
        """Remove a volume with its data; one that is gone is fine. Raises: InUse, OSError, CommandError."""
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
            project_quota.forget(self.path, project)

    def sweep(self, name: str) -> bool:
        """Remove the folder of a volume that never came to be; tell whether it is gone. Raises: OSError."""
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
            project_quota.forget(self.path, project)
        return True

    def available(self, sizes: Mapping[str, int]) -> int:
        """Return the bytes for further volumes beside what there is, by name with what it may have.

        Without quotas nobody knows what volumes use, so all that is promised counts, and what is free now. It
        counts with them too: copies share blocks, until somebody writes. Raises: OSError.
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
    """In a separate process, which unlike a thread can be stopped halfway. Raises: CommandError."""
    if not os.path.lexists(path):
        return
    try:
        await subprocesses.run(
            sys.executable, "-I", "-S", safe_remove.__file__, path, timeout=_REMOVAL_SECONDS
        )
    except subprocesses.CommandError as error:
        raise subprocesses.CommandError(("removing",), error.code, error.stderr) from error


def flush(path: str) -> None:
    """What the cluster knows is there after a power cut too. Raises: OSError."""
    atomic_write.sync(path)


def _is_volume(name: str) -> bool:
    return name.startswith(PREFIX) and "/" not in name


def mounted_at(name: str) -> str:
    """Return where a volume, or a folder in it, is mounted; empty when nowhere."""
    return next((point for root, point in mounts.roots() if f"/{name}/" in f"{root}/"), "")
