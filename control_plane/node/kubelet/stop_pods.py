"""Stops all containers of pods with their grace periods, so that a machine can be powered off.

`kubeforge stop` runs it after the kubelet has stopped, which starts the pods again later.

Usage: python -m control_plane.node.kubelet.stop_pods ENDPOINT
"""

from __future__ import annotations

import asyncio
import sys
from typing import Final

from control_plane.node.kubelet.cri import labels
from control_plane.node.kubelet.cri.client import RuntimeCallError, RuntimeClient
from control_plane.node.kubelet.cri.proto import api_pb2 as cri

MAX_GRACE_SECONDS: Final = 600
_SYSTEM_NAMESPACE: Final = "kube-system"


async def stop_pods(runtime: RuntimeClient) -> list[str]:
    """Returns an error message for each container that still runs. Those of kube-system stop last.

    Raises: RuntimeCallError if the containers cannot be listed.
    """
    errors = []

    async def stop(container: cri.Container) -> None:
        grace = int(container.annotations.get(labels.POD_TERMINATION_GRACE, 30))
        try:
            await runtime.stop_container(container.id, min(grace, MAX_GRACE_SECONDS))
        except RuntimeCallError as error:
            if not error.is_not_found:
                errors.append(f"the container {container.metadata.name} was not stopped: {error.details}")

    running_containers = [
        container for container in await runtime.list_containers() if container.state == cri.CONTAINER_RUNNING
    ]
    for is_system in (False, True):
        async with asyncio.TaskGroup() as group:
            for container in running_containers:
                if (container.labels.get(labels.POD_NAMESPACE) == _SYSTEM_NAMESPACE) == is_system:
                    group.create_task(stop(container))
    return errors


async def _connect_and_stop_pods(endpoint: str) -> str | None:
    runtime = RuntimeClient(endpoint)
    try:
        return "\n".join(await stop_pods(runtime)) or None
    except RuntimeCallError as error:
        return f"the container runtime at {endpoint} does not respond: {error.details}"
    finally:
        await runtime.close()


if __name__ == "__main__":
    sys.exit(asyncio.run(_connect_and_stop_pods(sys.argv[1])))
