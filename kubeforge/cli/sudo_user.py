"""Gives the state back to the user after `sudo kubeforge`, so that kubectl and later commands can read it."""

import contextlib
import os
import stat
from collections.abc import Mapping
from pathlib import Path


def return_state(directory: Path, environment: Mapping[str, str] = os.environ) -> None:
    """Make the user who ran sudo the owner of root's files in `directory`, which is a `.kubeforge`.

    Nothing changes unless its parent is that user's. The state of root's own inventories stays root's.
    """
    with contextlib.suppress(KeyError, ValueError, OSError):  # A later command reports what it cannot read.
        uid, gid = int(environment["SUDO_UID"]), int(environment["SUDO_GID"])
        if os.geteuid() != 0 or uid == 0 or directory.parent.stat().st_uid != uid:
            return
        for _, _, names, descriptor in os.fwalk(directory):
            for name in (".", *names):
                status = os.stat(name, dir_fd=descriptor, follow_symlinks=False)
                # The bundle has hard links into root's cache.
                is_shared = status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode)
                if status.st_uid == 0 and not is_shared:
                    os.chown(name, uid, gid, dir_fd=descriptor, follow_symlinks=False)
