"""The directories and locks of backups and restores, next to the volumes.

incoming-VOLUME/data     restored files that are not the volume yet
replaced-VOLUME-TIME     a volume's earlier files, which only the administrator deletes
paused-VOLUME            a clone, while it is backed up
"""

import contextlib
import ctypes
import fcntl
import os
import re
import sys
from collections.abc import Callable, Iterator
from typing import Final

from control_plane.component_base import disk_reserve
from control_plane.lib.volume_copies import records
from control_plane.lib.volume_copies.messages import VolumeError
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.storage import directories

DATA: Final = "data"
"""The name of the volume's own directory in every snapshot."""
REPLACED_PREFIX: Final = "replaced-"
_PAUSED_PREFIX: Final = "paused-"
_VOLUME: Final = re.compile(records.VOLUME_PATTERN)
_REPLACED: Final = re.compile(rf"{records.VOLUME_PATTERN}-[\w-]{{1,64}}")
_CLONE_NEWNS: Final = 0x20000
_MS_SLAVE: Final = 1 << 19
_MS_NOSYMFOLLOW: Final = 256
_ST_NOSYMFOLLOW: Final = 0x2000
_libc = ctypes.CDLL(None, use_errno=True)


class Disk:
    """``path`` has the volumes, and ``run_directory`` what need not outlast a reboot."""

    def __init__(self, path: str, run_directory: str) -> None:
        self.path, self.run_directory = path, run_directory
        os.makedirs(os.path.join(run_directory, DATA), mode=0o700, exist_ok=True)

    def volume(self, name: str) -> str:
        return os.path.join(self.path, name)

    def existing_volume(self, name: str) -> str:
        if not os.path.isdir(path := self.volume(name)):
            raise VolumeError(f"{path} does not exist on this node")
        return path

    def staging(self, name: str) -> str:
        return os.path.join(self.path, directories.INCOMING_PREFIX + name)

    def staged(self, name: str) -> str:
        return os.path.join(self.staging(name), DATA)

    def replaced(self, name: str, suffix: str) -> str:
        return os.path.join(self.path, f"{REPLACED_PREFIX}{name}-{suffix}")

    def clone(self, name: str) -> str:
        return os.path.join(self.path, _PAUSED_PREFIX + name)

    def names(self, prefix: str = "") -> list[str]:
        if not os.path.isdir(self.path):
            raise VolumeError(f"{self.path} does not exist; mount its disk, or create it with: kubeforge up")
        pattern = _REPLACED if prefix == REPLACED_PREFIX else _VOLUME
        names = (name for name in os.listdir(self.path) if name.startswith(prefix))
        return sorted(name for name in names if pattern.fullmatch(name, len(prefix)))

    def leftover_clones(self) -> list[str]:
        return [name.removeprefix(_PAUSED_PREFIX) for name in self.names(_PAUSED_PREFIX)]

    def is_held(self, name: str) -> bool:
        return os.path.exists(directories.hold_path(self.path, name))

    def unfinished(self) -> tuple[str, ...]:
        """Returns the volumes that are held or staged."""
        prefixes = (directories.INCOMING_PREFIX, directories.HOLD_PREFIX)
        return tuple(
            sorted({name.removeprefix(prefix) for prefix in prefixes for name in self.names(prefix)})
        )

    def free_bytes(self) -> int:
        """Returns what can be written without making the kubelet evict pods."""
        return disk_reserve.free_bytes(self.path)

    @contextlib.contextmanager
    def lock(self, name: str) -> Iterator[None]:
        """Waits until no other process works on a volume. Child processes inherit the lock."""
        with open(os.path.join(self.run_directory, f"{name}.lock"), "wb") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            os.set_inheritable(file.fileno(), True)
            yield

    def confinement(self, directory: str, *, read_only: bool) -> Callable[[], None]:
        """Returns a function that makes ``directory`` appear as ``./data`` to a new child process.

        A pod can replace a directory with a symlink while restic walks it, and a snapshot can come from a
        hostile node. The kernel follows no symlink and opens no device on this mount, so that neither can
        reach the node's own files.
        """

        def confine() -> None:
            try:
                if _libc.unshare(_CLONE_NEWNS):
                    raise OSError(ctypes.get_errno(), f"unshare: {os.strerror(ctypes.get_errno())}")
                mounts.mount("", "/", "", mounts.MS_REC | _MS_SLAVE)
                os.chdir(self.run_directory)
                mounts.mount(directory, DATA, "", mounts.MS_BIND)
                flags = os.ST_NODEV | os.ST_NOSUID | os.ST_NOEXEC | _MS_NOSYMFOLLOW
                flags |= mounts.MS_RDONLY if read_only else 0
                mounts.mount("", DATA, "", mounts.MS_REMOUNT | mounts.MS_BIND | flags)
                if not os.statvfs(DATA).f_flag & _ST_NOSYMFOLLOW:
                    raise OSError("volume backups need Linux 5.10 or newer")
            except OSError as error:
                os.write(2, f"{error}\n".encode(sys.getfilesystemencoding(), "replace"))
                os._exit(125)

        return confine


def mount_points(name: str) -> frozenset[str]:
    return directories.mount_points(name)


def mounted_volumes() -> tuple[str, ...]:
    """This includes volumes whose directory was deleted under a running pod."""
    parts = {part for root, _ in directories.whole_mounts() for part in root.split("/")}
    return tuple(sorted(part for part in parts if re.fullmatch(records.VOLUME_PATTERN, part)))


def require_unused(name: str) -> None:
    if points := mount_points(name):
        raise VolumeError(f"{name} is still mounted at {min(points)}")


def sync_file_system(path: str) -> None:
    """Raises: OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if _libc.syncfs(descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), path)
    finally:
        os.close(descriptor)
