"""subPath mounts: a path inside a volume, resolved so that no symbolic link leads out of it.

The path is walked by descriptors with O_NOFOLLOW and bind-mounted below the pod's directory, so that what was
checked is what the runtime mounts.

Source: kubernetes pkg/volume/util/subpath/subpath_linux.go, pkg/kubelet/kubelet_pods.go (makeMounts).
"""

import logging
import os
import stat

from control_plane.api import v1
from control_plane.lib.files import safe_remove
from control_plane.node.kubelet import variable_expansion
from control_plane.node.kubelet.volumes import host_path, mounts, safe_open
from control_plane.node.kubelet.volumes.payload import VolumeError

log = logging.getLogger(__name__)


def expanded_sub_path(mount: v1.VolumeMount, values: dict[str, str]) -> str:
    """Returns a mount's subPath, expanded with the environment ``values``. Empty means the whole volume.

    Raises: VolumeError if a variable is missing or empty, or the path escapes the volume.
    """
    path = str(mount.get("subPath") or "")
    if mount.get("subPathExpr"):
        referenced_names: set[str] = set()

        def value_of(name: str) -> str:
            referenced_names.add(name)
            return values.get(name, "")

        path = variable_expansion.expand_with_lookup(mount["subPathExpr"], value_of)
        missing_names = sorted(name for name in referenced_names if not values.get(name))
        if missing_names:
            raise VolumeError(f"missing value for {', '.join(missing_names)}")
    try:
        safe_open.check_path_size(path)
    except OSError as error:
        raise VolumeError(f"unable to provision SubPath `{error.filename}`: {error.strerror}") from error
    if path.startswith("/"):
        raise VolumeError(f"error SubPath `{path}` must not be an absolute path")
    if host_path.has_backsteps(path):
        raise VolumeError(f"unable to provision SubPath `{path}`: must not contain '..'")
    return path


def bind_mount(volume: str, sub_path: str, target: str, user: str) -> str:
    """Bind-mounts a subPath at ``target`` and returns ``target``. A missing subPath becomes a directory.

    Raises: VolumeError, which names only the volumeMount (``user``), to hide host details from pod authors.
    """
    try:
        return _open_and_bind_mount(volume, sub_path, target)
    except OSError as error:
        log.warning("failed to prepare subPath for %s: %s", user, error)
        raise VolumeError(f"failed to prepare subPath for {user}") from error


def _open_and_bind_mount(volume: str, sub_path: str, target: str) -> str:
    with safe_open.open_beneath(volume, sub_path, create=True) as handle:
        # Reading the mount table for each new mount would take quadratic time.
        for mount_point in mounts.mount_points_below(target) if _is_listed(target) else ():
            mounts.unmount(mount_point, lazy=True)
        os.makedirs(os.path.dirname(target), mode=0o750, exist_ok=True)
        # Recreate the mount point, because the pod may have swapped a file for a directory.
        safe_remove.remove_tree(target)
        if stat.S_ISDIR(os.fstat(handle).st_mode):
            os.mkdir(target, 0o750)
        else:
            os.close(os.open(target, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o640))
        mounts.mount(safe_open.descriptor_path(handle), target, "", mounts.MS_BIND)
    return target


def _is_listed(path: str) -> bool:
    """Whether ``path`` exists. A stale mount on it counts, although it cannot be examined."""
    try:
        os.lstat(path)
    except OSError as error:
        return not isinstance(error, FileNotFoundError)
    return True
