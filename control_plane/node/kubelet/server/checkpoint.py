"""Checkpoints running containers: ``POST /checkpoint/<namespace>/<pod>/<container>`` (KEP-2008).

The runtime writes an archive to ``<root>/checkpoints``. Only root can read it, because container memory
includes secrets. Archives are never deleted automatically.

Source: kubernetes pkg/kubelet/server/server.go (checkpoint), pkg/kubelet/kubelet.go (CheckpointContainer).
"""

import os
from datetime import datetime

from control_plane.api import meta, v1
from control_plane.api.errors import StatusError
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.cri import client


def parse_timeout(values: list[str]) -> int:
    """Parses the last ``timeout`` parameter. 0 uses the runtime's default.

    Raises: StatusError.
    """
    try:
        return int(values[-1]) if values else 0
    except ValueError as error:
        raise StatusError(404, "NotFound", "cannot parse value of timeout parameter") from error


async def create_checkpoint(
    runtime: client.RuntimeClient,
    root_dir: str,
    pod: v1.Pod,
    name: str,
    container_id: str,
    now: datetime,
    timeout: int,
) -> str:
    """Creates a checkpoint and returns the archive's path.

    Raises: StatusError.
    """
    directory = os.path.join(root_dir, "checkpoints")
    os.makedirs(directory, mode=0o700, exist_ok=True)
    timestamp = meta.format_time(now)
    path = os.path.join(directory, f"checkpoint-{pod_util.pod_full_name(pod)}-{name}-{timestamp}.tar")
    try:
        await runtime.checkpoint_container(container_id, path, timeout)
    except client.RuntimeCallError as error:
        reason = str(error)
        if error.is_unimplemented:
            reason = (
                "the container runtime does not support checkpoints, which need at least containerd "
                "2.0 or CRI-O 1.25"
            )
        elif "criu" in error.details.lower():
            reason = f"{error}: the runtime needs the program criu on this node"
        container_ref = f"{meta.namespace_of(pod)}/{meta.name_of(pod)}/{name}"
        raise StatusError(
            500, "InternalError", f"checkpointing of {container_ref} failed ({reason})"
        ) from error
    return path
