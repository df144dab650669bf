"""mount(2) and umount(2), which Python's library lacks.

Source: mount(2), util-linux's meaning of propagation.
"""

import ctypes
import errno
import os
import re
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import PurePath
from typing import Final

MS_RDONLY: Final = 1
MS_REMOUNT: Final = 32
MS_BIND: Final = 4096
MS_REC: Final = 16384
MS_SHARED: Final = 1 << 20
MNT_DETACH: Final = 2
UMOUNT_NOFOLLOW: Final = 8

_ESCAPE: Final = re.compile(r"\\([0-7]{3})")
_libc = ctypes.CDLL(None, use_errno=True)


def mount(source: str, target: str, kind: str, flags: int = 0, data: str = "") -> None:
    """Calls mount(2).

    Raises: OSError with the kernel's reason.
    """
    result = _libc.mount(
        os.fsencode(source), os.fsencode(target), kind.encode(), ctypes.c_ulong(flags), data.encode() or None
    )
    if result != 0:
        errno_value = ctypes.get_errno()
        raise OSError(errno_value, f"mount {kind or 'bind'}: {os.strerror(errno_value)}", target)


def mount_tmpfs(target: str, size: int) -> None:
    """Mounts a tmpfs, with ``noswap`` if the kernel supports it (Linux 6.4).

    Raises: OSError with the kernel's reason.
    Source: KEP-2400.
    """
    try:
        mount("tmpfs", target, "tmpfs", 0, f"size={size},noswap")
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        mount("tmpfs", target, "tmpfs", 0, f"size={size}")


def supports_noswap(directory: str) -> bool:
    """Whether a tmpfs can be kept out of swap. It mounts one below ``directory``, because of backports."""
    try:
        with tempfile.TemporaryDirectory(prefix="noswap-", dir=directory) as target:
            mount("tmpfs", target, "tmpfs", 0, "noswap")
            unmount(target)
    except OSError:
        return False
    return True


def unmount(target: str, *, lazy: bool = False) -> None:
    """Calls umount2(2) without following symlinks.

    Raises: OSError with the kernel's reason.
    """
    flags = UMOUNT_NOFOLLOW | (MNT_DETACH if lazy else 0)
    if _libc.umount2(os.fsencode(target), flags) != 0:
        errno_value = ctypes.get_errno()
        raise OSError(errno_value, f"umount: {os.strerror(errno_value)}", target)


def make_shared(path: str) -> None:
    """Makes ``path`` a shared mount, so that mounts below it propagate between containers and the host.

    Raises: OSError.
    Source: k8s.io/kubernetes/pkg/volume/util/hostutil/hostutil_linux.go (MakeRShared).
    """
    if _is_shared_mount(os.path.realpath(path)):
        return
    mount(path, path, "", MS_BIND | MS_REC)
    mount("", path, "", MS_SHARED | MS_REC)


def _is_shared_mount(path: str) -> bool:
    """Whether the mount that holds ``path`` has peers."""
    best_mount_point, is_shared = "", False
    for fields in _table():
        mount_point = _mount_point_of(fields)
        if (path == mount_point or path.startswith(mount_point.rstrip("/") + "/")) and len(
            mount_point
        ) >= len(best_mount_point):
            best_mount_point, is_shared = (
                mount_point,
                any(field.startswith("shared:") for field in fields[6:]),
            )
    return is_shared


def _table() -> Iterator[list[str]]:
    with open("/proc/self/mountinfo", encoding="utf-8", errors="surrogateescape", newline="\n") as table:
        for line in table:
            yield line.split(" ")


def _mount_point_of(fields: Sequence[str]) -> str:
    return _unescape(fields[4])


def _unescape(field: str) -> str:
    return _ESCAPE.sub(lambda match: chr(int(match[1], 8)), field) if "\\" in field else field


def _resolve_for_mount_table(path: str) -> str:
    """Resolves symlinks, such as a linked /var/lib/kubelet, to match the mount table.

    The last component is not examined, because it may be a mount whose server does not respond.
    """
    parent, name = os.path.split(path.rstrip("/"))
    return os.path.join(os.path.realpath(parent), name) if name else "/"


def iter_mount_roots() -> Iterator[tuple[str, str]]:
    """Yields each mount's root within its filesystem, and its mount point."""
    return ((_unescape(fields[3]), _mount_point_of(fields)) for fields in _table())


def mount_points_below(path: str) -> list[str]:
    """Mount points at or below ``path``, the deepest first. Each begins with ``path`` as it was given."""
    real_path = _resolve_for_mount_table(path)
    prefix = real_path.rstrip("/") + "/"
    mount_points = [
        path if mount_point == real_path else os.path.join(path, mount_point.removeprefix(prefix))
        for mount_point in map(_mount_point_of, _table())
        if mount_point == real_path or mount_point.startswith(prefix)
    ]
    return sorted(mount_points, key=len, reverse=True)


def options_at(path: str) -> frozenset[str]:
    """Returns the mount and superblock options of the mount at ``path``."""
    options: frozenset[str] = frozenset()
    real_path = _resolve_for_mount_table(path)
    for fields in _table():
        if _mount_point_of(fields) == real_path:
            end = fields.index("-", 6)
            options = frozenset(f"{fields[5]},{fields[end + 3].strip()}".split(","))
    return options


def was_mounted_read_only(path: str) -> bool:
    """Whether the mount itself is read-only, and not just its filesystem after an error."""
    real_path = _resolve_for_mount_table(path)
    flags = [fields[5] for fields in _table() if _mount_point_of(fields) == real_path]
    return bool(flags) and "ro" in flags[-1].split(",")


def other_mounts_of(path: str) -> list[str]:
    """Returns where else the same directory of the same filesystem is mounted as at ``path``.

    Source: k8s.io/mount-utils (GetMountRefs), kubernetes pkg/volume/util/util.go (HasMountRefs).
    """
    real_path, table = _resolve_for_mount_table(path), list(_table())
    sources = [fields[2:4] for fields in table if _mount_point_of(fields) == real_path]
    # A root directory that is itself a bind mount shows each mount under two paths.
    same_mount = real_path[max(real_path.find("/plugins/kubernetes.io/"), 0) :]
    mount_points = (_mount_point_of(fields) for fields in table if [fields[2:4]] == sources[-1:])
    return [mount_point for mount_point in mount_points if not mount_point.endswith(same_mount)]


def bind_mounts_of(directory: str) -> list[str]:
    """Returns the mount points that show ``directory``, which does not have to be a mount point itself."""
    real_path, table = PurePath(os.path.realpath(directory)), list(_table())
    # Of several mounts on one directory, the last is visible.
    parents = [fields for fields in reversed(table) if real_path.is_relative_to(_mount_point_of(fields))]
    if not parents:  # The root of a chroot is not in the table.
        return []
    parent = max(parents, key=lambda fields: len(_mount_point_of(fields)))
    source = parent[2], str(PurePath(_unescape(parent[3]), real_path.relative_to(_mount_point_of(parent))))
    return [_mount_point_of(fields) for fields in table if (fields[2], _unescape(fields[3])) == source]


def is_mount_point(path: str) -> bool:
    try:
        return os.lstat(path).st_dev != os.lstat(os.path.dirname(path)).st_dev
    except FileNotFoundError:
        return False
