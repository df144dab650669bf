"""Applies a pod's fsGroup to the files of a volume.

Other pods may be writing to the volume meanwhile, so every file is changed through a descriptor.

Source: kubernetes pkg/volume/volume_linux.go.
"""

from __future__ import annotations

import contextlib
import os
import stat
from typing import Final

from control_plane.lib.files import safe_remove
from control_plane.node.kubelet.volumes import safe_open

_FILE: Final = 0o660
_FOLDER: Final = _FILE | 0o110 | stat.S_ISGID


def apply_fs_group(path: str, group: int, *, on_root_mismatch: bool = False) -> None:
    """Makes all files owned and writable by ``group``, and makes new files inherit it.

    With ``on_root_mismatch``, nothing is done if the top directory already matches. The call blocks while it
    walks the volume.

    Raises: OSError.
    """
    path = os.path.realpath(path)
    facts = os.stat(path)
    if on_root_mismatch and facts.st_gid == group and facts.st_mode & _FOLDER == _FOLDER:
        return
    if stat.S_ISDIR(facts.st_mode):
        for entry in safe_remove.walk(path):
            if entry.kind is not safe_remove.Kind.MOUNT_POINT:
                _give(entry.name, entry.parent, group)
    # The top directory comes last: it marks everything below as done.
    _give(path, None, group)


def _give(name: str, parent: int | None, group: int) -> None:
    with contextlib.suppress(FileNotFoundError), safe_open.pinned(name, parent) as handle:
        mode = os.fstat(handle).st_mode
        if stat.S_ISLNK(mode):
            os.chown(name, -1, group, dir_fd=parent, follow_symlinks=False)
            return
        file = safe_open.by_descriptor(handle)
        os.chown(file, -1, group)
        os.chmod(file, stat.S_IMODE(mode) | (_FOLDER if stat.S_ISDIR(mode) else _FILE))
