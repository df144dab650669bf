"""Creates mount points inside ConfigMap, Secret, downwardAPI and projected volumes.

These volumes are mounted read-only, so the runtime cannot create the mount point of a volume below them.

Source: kubernetes pkg/volume/util/nested_volumes.go.
"""

import os
from collections.abc import Iterable

from control_plane.api import v1
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.volumes import safe_open


def mount_points_by_volume(pod: v1.Pod) -> dict[str, set[str]]:
    """Returns, by volume name, the relative paths at which containers mount something directly inside it."""
    by_volume: dict[str, set[str]] = {}
    for container in pod_util.all_containers(pod):
        # With the trailing slash, everything below a path sorts directly after it.
        mounts = {
            _normalize_path(mount["mountPath"]).rstrip("/") + "/": mount
            for mount in container.get("volumeMounts") or ()
        }
        parents: list[str] = []
        for path in sorted(mounts):
            while parents and not path.startswith(parents[-1]):
                parents.pop()
            if (
                parents
                and not (parent := mounts[parents[-1]]).get("subPath")
                and not parent.get("subPathExpr")
            ):
                by_volume.setdefault(parent["name"], set()).add(path[len(parents[-1]) : -1])
            parents.append(path)
    return by_volume


def create_directories(directory: str, paths: Iterable[str]) -> None:
    """Creates mount points in a volume. A name that the volume provides is left alone.

    Raises: OSError.
    """
    for path in paths:
        safe_open.check_path_size(path)
        if not os.path.islink(os.path.join(directory, path.partition("/")[0])):
            os.makedirs(os.path.join(directory, path), mode=0o755, exist_ok=True)


def _normalize_path(path: str) -> str:
    return os.path.normpath("/" + path.lstrip("/"))
