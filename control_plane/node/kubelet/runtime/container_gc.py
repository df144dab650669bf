"""Chooses the dead containers and sandboxes to remove, and finds the pods that have left logs.

Source: kubernetes pkg/kubelet/kuberuntime/kuberuntime_gc.go, pkg/kubelet/pod_container_deletor.go.
"""

import os
from collections.abc import Iterator

from control_plane.node.kubelet.cri.state import ContainerStatus, PodRuntimeStatus, SandboxStatus, State


def find_obsolete_containers(
    status: PodRuntimeStatus, keep: int
) -> tuple[list[ContainerStatus], list[SandboxStatus]]:
    """Returns the containers that newer ones have replaced, and the old sandboxes that are then empty.

    ``keep`` exited containers of each name stay for their logs and last states.
    """
    containers: list[ContainerStatus] = []
    for name in dict.fromkeys(container.name for container in status.containers):
        replaced_containers = status.all_of(name)[1:]
        containers += [item for item in replaced_containers if item.state is State.EXITED][keep:]
        containers += [item for item in replaced_containers if item.state in (State.CREATED, State.UNKNOWN)]
    obsolete_ids = {container.id for container in containers}
    in_use = {container.sandbox_id for container in status.containers if container.id not in obsolete_ids}
    return containers, [sandbox for sandbox in status.sandboxes[1:] if sandbox.id not in in_use]


def pods_with_log_directories(log_root: str) -> Iterator[tuple[str, str, str]]:
    """Yields the namespace, name and UID of each pod that has a log directory. Raises: OSError."""
    for entry in os.listdir(log_root) if os.path.isdir(log_root) else ():
        match entry.split("_"):
            case [namespace, name, uid]:
                yield namespace, name, uid
