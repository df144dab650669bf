"""The log files of containers: which attempt comes next, what goes with a removed container.

The runtime writes ``<pod folder>/<container>/<attempt>.log``; rotation appends a time to that name. Log
collectors look for links in /var/log/containers.

Source: kubernetes pkg/kubelet/kuberuntime/kuberuntime_container.go (calcRestartCountByLogDir,
removeContainerLog), legacy.go.
"""

from __future__ import annotations

import contextlib
import glob
import logging
import os
from typing import Final

from control_plane.lib.files import safe_remove

log = logging.getLogger(__name__)

_LINKS: Final = "/var/log/containers"


def next_attempt(folder: str) -> int:
    """The number after the newest log in ``folder``, for a container that the runtime no longer knows.

    Logs before the newest go: nobody can ask for them any more.
    """
    try:
        names = os.listdir(folder)
    except FileNotFoundError:
        return 0
    numbers = {name: int(stem) for name in names if (stem := name.partition(".")[0]).isdigit()}
    newest = max(numbers.values(), default=-1)
    for name, number in numbers.items():
        if number < newest:
            _unlink(os.path.join(folder, name))
    return newest + 1


def remove(path: str) -> None:
    """The log at ``path`` with what rotation made of it."""
    if path:
        for found in (path, *glob.glob(glob.escape(path) + ".*")):
            _unlink(found)


def link(path: str, pod: str, namespace: str, container: str, container_id: str) -> None:
    with contextlib.suppress(OSError):
        os.makedirs(_LINKS, exist_ok=True)
        os.symlink(path, os.path.join(_LINKS, f"{pod}_{namespace}_{container}-{container_id}.log"))


def unlink_container(container_id: str) -> None:
    for found in glob.glob(os.path.join(_LINKS, f"*-{glob.escape(container_id)}.log")):
        _unlink(found)


def remove_pod(folder: str, pod: str, namespace: str) -> None:
    """All logs of a pod; a new pod of the same name keeps its links."""
    try:
        safe_remove.remove_tree(folder)
    except OSError as error:
        log.warning("cannot remove the logs of pod %s/%s: %s", namespace, pod, error)
    for found in glob.glob(os.path.join(_LINKS, f"{glob.escape(pod)}_{namespace}_*.log")):
        if not os.path.exists(found):
            _unlink(found)


def _unlink(path: str) -> None:
    with contextlib.suppress(OSError):
        os.unlink(path)
