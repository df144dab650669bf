"""Stops and removes all pods of a container runtime, and leaves its images and other containers alone.

`kubeforge down` runs it after the kubelet has stopped, where the runtime stays on the machine.

Usage: python -m control_plane.node.kubelet.remove_pods ENDPOINT
"""

import asyncio
import sys
from typing import Final

from control_plane.node.kubelet.cri.client import RuntimeCallError, RuntimeClient

_CONCURRENCY: Final = 8
_CALL_SECONDS: Final = 20.0
"""A CNI plugin that needs the API server, which may already be gone, can block a call."""


async def remove_pods(runtime: RuntimeClient) -> list[str]:
    """Returns an error message for each pod that remains.

    Raises: RuntimeCallError if the pods cannot be listed.
    """
    slots, errors = asyncio.Semaphore(_CONCURRENCY), []

    async def remove(sandbox_id: str, name: str) -> None:
        async with slots:
            try:
                await runtime.stop_pod_sandbox(sandbox_id)
                await runtime.remove_pod_sandbox(sandbox_id)
            except RuntimeCallError as error:
                if not error.is_not_found:
                    errors.append(f"the pod {name} was not removed: {error.details}")

    sandboxes = await runtime.list_pod_sandboxes()
    async with asyncio.TaskGroup() as group:
        for sandbox in sandboxes:
            group.create_task(remove(sandbox.id, f"{sandbox.metadata.namespace}/{sandbox.metadata.name}"))
    return errors


async def _connect_and_remove_pods(endpoint: str) -> str | None:
    runtime = RuntimeClient(endpoint, timeout=_CALL_SECONDS)
    try:
        return "\n".join(await remove_pods(runtime)) or None
    except RuntimeCallError as error:
        return f"the container runtime at {endpoint} does not respond: {error.details}"
    finally:
        await runtime.close()


if __name__ == "__main__":
    sys.exit(asyncio.run(_connect_and_remove_pods(sys.argv[1])))
