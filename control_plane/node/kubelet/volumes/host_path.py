"""Checks or creates a hostPath volume according to its type.

Source: kubernetes pkg/volume/hostpath/host_path.go.
"""

import os
import stat
from collections.abc import Callable
from typing import Final

from control_plane.lib.go_quote import go_quote
from control_plane.node.kubelet.volumes.payload import VolumeError

_CHECKS: Final[dict[str, tuple[Callable[[int], bool], str]]] = {
    "Directory": (stat.S_ISDIR, "directory"),
    "DirectoryOrCreate": (stat.S_ISDIR, "directory"),
    "File": (stat.S_ISREG, "file"),
    "FileOrCreate": (stat.S_ISREG, "file"),
    "Socket": (stat.S_ISSOCK, "socket file"),
    "CharDevice": (stat.S_ISCHR, "character device"),
    "BlockDevice": (stat.S_ISBLK, "block device"),
}
_UNKNOWN_TYPE: Final = "only recognise file, directory, socket, block device and character device"


def has_backsteps(path: str) -> bool:
    return ".." in path.split("/")


def ensure_path_type(path: str, kind: str) -> None:
    """Ensures that ``path`` is of the hostPath type ``kind``.

    Raises: VolumeError on a mismatch, or if the path contains ``..``.
    """
    if has_backsteps(path):
        raise VolumeError(f"invalid HostPath `{path}`: must not contain '..'")
    if not kind:
        return
    if kind not in _CHECKS:
        raise VolumeError(f"hostPath type check failed: {kind} is an invalid volume type")
    if not os.path.exists(path):
        if kind == "DirectoryOrCreate":
            os.makedirs(path, mode=0o755)
        elif kind == "FileOrCreate":
            try:
                os.close(os.open(path, os.O_CREAT | os.O_WRONLY, 0o644))
            except OSError as error:
                raise VolumeError(f"open {path}: {str(error.strerror).lower()}") from error
    has_type, type_description = _CHECKS[kind]
    mismatch = f"{path} is not a {type_description}"
    try:
        mode = os.stat(path).st_mode
    except FileNotFoundError:
        cause = f"path {go_quote(path)} does not exist"
    except OSError as error:
        cause = f"stat {path}: {str(error.strerror).lower()}"
    else:
        if has_type(mode):
            return
        for actual_kind, (matches, _) in _CHECKS.items():
            if matches(mode):
                raise VolumeError(f"hostPath type check failed: {mismatch}, it's a {actual_kind}")
        cause = _UNKNOWN_TYPE
    raise VolumeError(f"hostPath type check failed, {mismatch}, unable to determine its type: {cause}")
