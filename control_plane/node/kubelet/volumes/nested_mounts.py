"""Creates mount points inside ConfigMap, Secret, downwardAPI and projected volumes.

These volumes are mounted read-only, so the runtime cannot create the mount point of a volume below them.

Source: kubernetes pkg/volume/util/nested_volumes.go.
"""

from __future__ import annotations

import os
from pathlib import PurePosixPath

from control_plane.api import v1
from control_plane.node.kubelet import pod_util


def create_mount_points(pod: v1.Pod, volume: str, directory: str) -> None:
    """Creates a directory for each mount below the volume. A name that the volume provides is left alone.

    Raises: OSError.
    """
    for container in pod_util.all_containers(pod):
        mounts = container.get("volumeMounts") or ()
        for volume_mount in mounts:
            if (
                volume_mount["name"] != volume
                or volume_mount.get("subPath")
                or volume_mount.get("subPathExpr")
                or len(mounts) == 1
            ):
                continue
            parent = _normalize_path(volume_mount["mountPath"])
            for path in (_normalize_path(mount["mountPath"]) for mount in mounts):
                if path.startswith(parent + "/"):
                    relative_path = PurePosixPath(path.removeprefix(parent + "/"))
                    if not os.path.islink(os.path.join(directory, relative_path.parts[0])):
                        os.makedirs(os.path.join(directory, relative_path), mode=0o755, exist_ok=True)


def _normalize_path(path: str) -> str:
    return os.path.normpath("/" + path.lstrip("/"))
