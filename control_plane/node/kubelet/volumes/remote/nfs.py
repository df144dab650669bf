"""NFS volumes: one mount for each pod, below ``pods/<uid>/volumes/kubernetes.io~nfs``.

Source: kubernetes pkg/volume/nfs/nfs.go.
"""

import os
from collections.abc import Sequence
from typing import Final

from control_plane.api import v1
from control_plane.component_base import subprocesses
from control_plane.node.kubelet.volumes import file_systems, mounts
from control_plane.node.kubelet.volumes.payload import VolumeError
from control_plane.node.kubelet.volumes.remote import host

ESCAPED_PLUGIN_NAME: Final = "kubernetes.io~nfs"
#: mount.nfs tries for two minutes itself.
_MOUNT_TIMEOUT_SECONDS: Final = 150.0


def format_export(nfs_source: v1.NFSVolumeSource) -> str:
    """Formats ``server:path`` for mount.nfs."""
    server = str(nfs_source["server"])
    if ":" in server and not server.startswith("["):
        server = f"[{server}]"
    return f"{server}:{nfs_source['path']}"


async def mount(
    nfs_source: v1.NFSVolumeSource,
    target: str,
    options: Sequence[str],
    run: file_systems.Run,
    *,
    read_only: bool,
) -> None:
    """Mounts an export unless it is already mounted.

    Raises: VolumeError, OSError.
    """
    if target in mounts.mount_points_below(target):
        return
    host.need("mount.nfs")
    os.makedirs(target, mode=0o750, exist_ok=True)
    option_text = ",".join(file_systems.mount_options(options, read_only=read_only))
    try:
        await run(
            *(
                "mount",
                "-t",
                "nfs",
                *(("-o", option_text) if option_text else ()),
                format_export(nfs_source),
                target,
            ),
            timeout=_MOUNT_TIMEOUT_SECONDS,
        )
    except subprocesses.CommandError as error:
        raise VolumeError(f"mount failed: {error}") from error
