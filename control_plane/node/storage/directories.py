"""Stores each volume as a directory on the node's disk.

Every method can be repeated after a crash. Only ``remove`` deletes a volume with data; ``sweep`` deletes only
empty ones.
"""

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
from control_plane.node.storage import project_ids, project_quota

log = logging.getLogger(__name__)

PREFIX: Final = "pvc-"
UNFINISHED_PREFIX: Final = "new-"
"""The name prefix of unfinished copies."""
INCOMING_PREFIX: Final = "incoming-"
"""The name prefix of restored files that have yet to replace a volume."""
HOLD_PREFIX: Final = ".hold-"
_REMOVAL_SECONDS: Final = 3600.0


class VolumeInUse(Exception):
    """A pod still has the volume mounted, or it is being copied."""


class VolumeDirectories:
    """The volume directories. ``quotas_enforced`` says whether quotas limit their size."""

    def __init__(self, path: str, *, overcommit: bool = False) -> None:
        """Detects quota support. With ``overcommit``, sizes that no quota enforces reserve nothing.

        Raises: OSError if the directory does not exist.
        """
        self.path = path
        self._overcommit = overcommit
        self.quotas_enforced = project_quota.is_quota_enforced(path)
        self._reader_counts: collections.Counter[str] = collections.Counter()
        self._project_ids = (
            project_ids.ProjectIds(path, self._quota_directories) if self.quotas_enforced else None
        )

    def volume_names(self) -> list[str]:
        """Lists the volumes on disk.

        Raises: OSError.
        """
        return [entry.name for entry in os.scandir(self.path) if _is_volume_name(entry.name)]

    def volume_path(self, name: str) -> str:
        """Returns a volume's directory. Raises: FileNotFoundError, also for an invalid name."""
        path = os.path.join(self.path, name)
        if not _is_volume_name(name) or not os.path.isdir(path) or os.path.islink(path):
            raise FileNotFoundError(errno.ENOENT, "no such volume on this node", path)
        return path

    def has_volume(self, name: str) -> bool:
        try:
            return bool(self.volume_path(name))
        except FileNotFoundError:
            return False

    def create_volume(self, name: str, size: int) -> None:
        """Creates a world-writable volume. Its parent directory blocks access except through a mount.

        Raises: OSError.
        """
        if not _is_volume_name(name):
            raise OSError(errno.EINVAL, f"a volume's name must begin with {PREFIX}", name)
        path = os.path.join(self.path, name)
        try:
            os.mkdir(path, 0o700)
        except FileExistsError:
            self.volume_path(name)
        self.resize(name, size)
        os.chmod(path, 0o777)
        sync_to_disk(self.path)

    def resize(self, name: str, size: int) -> None:
        """Sets a volume's quota to ``size`` bytes.

        Raises: OSError.
        """
        self.apply_quota(name, self.volume_path(name), size)

    def apply_quota(self, name: str, path: str, size: int) -> None:
        """Limits the directory of a volume or unfinished clone to ``size`` bytes, if quotas are enforced.

        Raises: OSError.
        """
        if self._project_ids:
            project_quota.set_limit(path, self._project_ids.assign(name), size)

    def transfer_quota(self, source: str, name: str) -> None:
        """Gives a volume the quota of the directory that has replaced it.

        Raises: OSError.
        """
        if self._project_ids:
            self._project_ids.transfer(source, name)

    def release_unused_quotas(self) -> None:
        """Removes the quotas of the volumes and unfinished clones that are gone.

        Raises: OSError.
        """
        if self._project_ids:
            self._project_ids.release_unused()

    def _quota_directories(self) -> dict[str, str]:
        """Returns the paths of the volumes and unfinished clones, by volume name."""
        return {
            name: entry.path
            for entry in os.scandir(self.path)
            if _is_volume_name(
                (name := entry.name.removeprefix(UNFINISHED_PREFIX)).removeprefix(INCOMING_PREFIX)
            )
            and entry.is_dir(follow_symlinks=False)
        }

    @contextlib.contextmanager
    def protect_while_reading(self, name: str) -> Iterator[None]:
        """Protects a volume or snapshot from removal while it is read."""
        self._reader_counts[name] += 1
        try:
            yield
        finally:
            self._reader_counts[name] -= 1
            if not self._reader_counts[name]:
                del self._reader_counts[name]

    def check_not_being_copied(self, name: str) -> None:
        """Checks that a volume or snapshot is not being copied.

        Raises: InUse.
        """
        if self._reader_counts[name]:
            raise VolumeInUse(f"{name} is still being copied")

    async def remove(self, name: str) -> None:
        """Removes a volume and its data, if it exists.

        Raises: InUse, OSError, CommandError.
        """
        try:
            path = self.volume_path(name)
        except FileNotFoundError:
            return
        if mount_point := find_mount_point(name):
            raise VolumeInUse(f"{name} is still mounted at {mount_point}")
        self.check_not_being_copied(name)
        await remove_tree(path)
        self.release_unused_quotas()

    def remove_if_empty(self, name: str) -> bool:
        """Removes an orphaned volume directory if it is empty, and returns whether it is gone.

        Raises: OSError.
        """
        try:
            path = self.volume_path(name)
        except FileNotFoundError:
            return True
        if find_mount_point(name):
            return False
        try:
            os.rmdir(path)
        except OSError as error:
            if error.errno != errno.ENOTEMPTY:
                raise
            return False
        self.release_unused_quotas()
        return True

    def available_bytes(self, sizes: Mapping[str, int]) -> int:
        """Returns the bytes available for new volumes, given the ``sizes`` of the existing ones.

        The result is limited by both free and unreserved space. Unless the disk is overcommitted, full sizes
        are reserved, because usage is unknown without quotas, and clones share blocks only until they are
        written.

        Raises: OSError.
        """
        stats = os.statvfs(self.path)
        free_bytes = stats.f_bavail * stats.f_frsize
        total = (stats.f_blocks - stats.f_bfree + stats.f_bavail) * stats.f_frsize
        unreserved_bytes = total - sum(sizes.values())
        if not self._project_ids:
            return free_bytes if self._overcommit else max(0, min(free_bytes, unreserved_bytes))
        promised_bytes = 0
        for name, size in sizes.items():
            if not self.has_volume(name):
                continue
            project = self._project_ids.get(name)
            promised_bytes += max(0, size - (project_quota.used_bytes(self.path, project) if project else 0))
        return max(0, min(free_bytes - promised_bytes, unreserved_bytes))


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


def sync_to_disk(path: str) -> None:
    """Syncs a path to disk, so that what the API reports survives a power failure.

    Raises: OSError.
    """
    atomic_write.sync(path)


def hold_path(path: str, name: str) -> str:
    """Returns the file that keeps new pods from mounting a volume while it is moved or restored."""
    return os.path.join(path, HOLD_PREFIX + name)


def _is_volume_name(name: str) -> bool:
    return name.startswith(PREFIX) and "/" not in name


def whole_mounts() -> Iterator[tuple[str, str]]:
    """Yields each mount's root and mount point, without subPaths, which a tenant can name after any volume.

    A pod that has a subPath of a volume also has a mount of all of it.
    """
    return ((root, point) for root, point in mounts.iter_mount_roots() if "/volume-subpaths/" not in point)


def mount_points(name: str) -> frozenset[str]:
    """Returns where a volume is in use."""
    return frozenset(point for root, point in whole_mounts() if f"/{name}/" in f"{root}/")


def find_mount_point(name: str) -> str:
    """Returns a mount that may be of a volume or of one of its subdirectories, or an empty string."""
    return min((point for root, point in mounts.iter_mount_roots() if f"/{name}/" in f"{root}/"), default="")
