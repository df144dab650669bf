"""Applies a pod's fsGroup to the files of a volume.

Other pods may be writing to the volume meanwhile, so every file is changed through a descriptor.

Source: kubernetes pkg/volume/volume_linux.go.
"""

import asyncio
import contextlib
import logging
import os
import stat
from collections.abc import Callable
from typing import Final

from control_plane.api import v1
from control_plane.lib.files import safe_remove
from control_plane.node.kubelet import offloading, pod_util
from control_plane.node.kubelet.volumes import safe_open

log = logging.getLogger(__name__)

#: After this many seconds, the pod gets an Event that explains the delay.
_SLOW_SECONDS: Final = 30.0
_SLOW_WARNING: Final = (
    "Setting volume ownership for {} is taking longer than expected, consider using OnRootMismatch - "
    "https://kubernetes.io/docs/tasks/configure-pod-container/security-context/"
    "#configure-volume-permission-and-ownership-change-policy-for-pods"
)
_FILE_MODE_MASK: Final = 0o660
_DIRECTORY_MODE_MASK: Final = _FILE_MODE_MASK | 0o110 | stat.S_ISGID


type Record = Callable[[v1.Pod, str, str, str, str], None]
"""(pod, event type, reason, message, field path)"""


def warn_about_other_group(pod: v1.Pod, volume: str, group: int, current_group: int, record: Record) -> None:
    """Reports that a volume keeps its group because another pod uses it."""
    text = (
        f"The requested fsGroup is {group}, but the volume {volume} has GID {current_group}. "
        "The volume may not be shareable."
    )
    record(pod, "Warning", "AlreadyMountedVolume", text, "")


async def apply_pod_fs_group(
    pod: v1.Pod, path: str, group: int, record: Record, *, on_root_mismatch: bool = False
) -> None:
    """Applies ``group`` in a thread. ``on_root_mismatch`` overrides the pod's fsGroupChangePolicy.

    Raises: OSError.
    """
    policy = (pod_util.spec_of(pod).get("securityContext") or {}).get("fsGroupChangePolicy")
    on_root_mismatch = on_root_mismatch or policy == "OnRootMismatch"
    text = _SLOW_WARNING.format(path.rpartition("/pods/")[2])
    warning = asyncio.get_running_loop().call_later(
        _SLOW_SECONDS, record, pod, "Warning", "VolumePermissionChangeInProgress", text, ""
    )
    try:
        await offloading.run_to_completion(
            asyncio.to_thread(apply_fs_group, path, group, on_root_mismatch=on_root_mismatch)
        )
    finally:
        warning.cancel()


def apply_fs_group(
    path: str, group: int, *, on_root_mismatch: bool = False, only_new_files: bool = False
) -> None:
    """Makes all files owned and writable by ``group``, and makes new files inherit it.

    With ``on_root_mismatch``, nothing is done if the top directory already matches. ``only_new_files`` skips
    the files that have the group or do not belong to root. The call blocks while it walks the volume. Files
    that cannot be changed, as on NFS with root squashing, are logged and skipped.

    Raises: OSError if the volume cannot be walked.
    """
    path = os.path.realpath(path)
    file_stat = os.stat(path)
    if (
        on_root_mismatch
        and file_stat.st_gid == group
        and file_stat.st_mode & _DIRECTORY_MODE_MASK == _DIRECTORY_MODE_MASK
    ):
        return
    failures, example = 0, ""
    for entry in safe_remove.walk(path) if stat.S_ISDIR(file_stat.st_mode) else ():
        if entry.kind is not safe_remove.Kind.MOUNT_POINT and (
            error := _set_group_and_mode(entry.name, entry.parent, group, only_if_new=only_new_files)
        ):
            failures, example = failures + 1, example or f"{entry.path}: {error.strerror}"
    # The top directory comes last: it marks everything below as done.
    if error := _set_group_and_mode(path, None, group, only_if_new=only_new_files):
        failures, example = failures + 1, f"{path}: {error.strerror}"
    if failures:
        log.warning("cannot apply fsGroup %d to %d files, such as %s", group, failures, example)


def _set_group_and_mode(name: str, parent: int | None, group: int, *, only_if_new: bool) -> OSError | None:
    """Changes one file's group and mode. Both are attempted, and a failure of either is returned."""
    failure = None
    with contextlib.suppress(FileNotFoundError), safe_open.open_no_follow(name, parent) as handle:
        status, file = os.fstat(handle), safe_open.descriptor_path(handle)
        if only_if_new and (status.st_gid == group or status.st_uid != 0):
            return None
        mode = status.st_mode
        try:
            if stat.S_ISLNK(mode):
                os.chown(name, -1, group, dir_fd=parent, follow_symlinks=False)
            else:
                os.chown(file, -1, group)
        except OSError as error:
            failure = error
        try:
            if not stat.S_ISLNK(mode):
                os.chmod(
                    file,
                    stat.S_IMODE(mode) | (_DIRECTORY_MODE_MASK if stat.S_ISDIR(mode) else _FILE_MODE_MASK),
                )
        except OSError as error:
            failure = failure or error
    return failure
