"""Stops all containers of pods with their grace periods, so that a machine can be powered off.

`kubeforge stop` runs it after the kubelet has stopped, which starts the pods again later. So does the
kubelet's unit during a shutdown. A container's first process ignores SIGTERM unless it has a handler, and
systemd would wait 90 seconds for it.

Usage: python -m control_plane.node.kubelet.stop_pods ENDPOINT [--shutdown GRACE_PERIOD]
"""

import asyncio
import contextlib
import json
import sys
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from typing import Final

from control_plane.lib import duration
from control_plane.node.kubelet.cri import labels
from control_plane.node.kubelet.cri.client import RuntimeCallError, RuntimeClient
from control_plane.node.kubelet.cri.proto import api_pb2 as cri

MAX_GRACE_SECONDS: Final = 600
SHUTDOWN_GRACE_SECONDS: Final = 75
"""With `_SANDBOX_SECONDS`, this fits into the 90 seconds that systemd gives a unit's command."""
_SANDBOX_SECONDS: Final = 10
_SHUTDOWN_STATE: Final = Path("/var/lib/kubelet/graceful_node_shutdown_state")
_SYSTEM_NAMESPACE: Final = "kube-system"


async def stop_pods(runtime: RuntimeClient) -> list[str]:
    """Returns an error message for each container that still runs. Those of kube-system stop last.

    Raises: RuntimeCallError if the containers cannot be listed.
    """
    errors, containers = [], await _running_containers(runtime)
    for is_system in (False, True):
        errors += await _stop_containers(
            runtime,
            (
                (container, MAX_GRACE_SECONDS)
                for container in containers
                if (container.labels.get(labels.POD_NAMESPACE) == _SYSTEM_NAMESPACE) == is_system
            ),
        )
    await _stop_sandboxes(runtime)
    return errors


async def stop_for_shutdown(
    runtime: RuntimeClient, grace_period: str, state_file: Path = _SHUTDOWN_STATE
) -> list[str]:
    """Like `stop_pods`, but all at once. What graceful node shutdown has left has already had its time.

    ``grace_period`` is the kubelet's. If it is not zero, it also limits a shutdown that bypasses logind.
    """
    limit = min(int(duration.parse_duration(grace_period)) or SHUTDOWN_GRACE_SECONDS, SHUTDOWN_GRACE_SECONDS)
    graceful_start = 0.0
    with contextlib.suppress(OSError, ValueError, KeyError):
        graceful_start = datetime.fromisoformat(json.loads(state_file.read_bytes())["startTime"]).timestamp()
    errors = await _stop_containers(
        runtime,
        (
            (container, 1 if container.created_at / 1e9 < graceful_start else limit)
            for container in await _running_containers(runtime)
        ),
    )
    await _stop_sandboxes(runtime)
    return errors


async def _running_containers(runtime: RuntimeClient) -> list[cri.Container]:
    return [item for item in await runtime.list_containers() if item.state == cri.CONTAINER_RUNNING]


async def _stop_containers(runtime: RuntimeClient, limits: Iterable[tuple[cri.Container, int]]) -> list[str]:
    """Gives each container its pod's grace period, up to its limit in seconds."""

    async def stop(container: cri.Container, limit: int) -> str:
        grace = int(container.annotations.get(labels.POD_TERMINATION_GRACE, 30))
        try:
            await runtime.stop_container(container.id, min(grace, limit))
        except RuntimeCallError as error:
            if not error.is_not_found:
                return f"the container {container.metadata.name} was not stopped: {error.details}"
        return ""

    return list(filter(None, await asyncio.gather(*(stop(*item) for item in limits))))


async def _stop_sandboxes(runtime: RuntimeClient) -> None:
    """A CNI plugin that has stopped can make this fail or hang. The kubelet finishes it when it is back."""

    async def stop(sandbox: cri.PodSandbox) -> None:
        with contextlib.suppress(RuntimeCallError, TimeoutError):
            await asyncio.wait_for(runtime.stop_pod_sandbox(sandbox.id), _SANDBOX_SECONDS)

    sandboxes = await runtime.list_pod_sandboxes()
    await asyncio.gather(*(stop(item) for item in sandboxes if item.state == cri.SANDBOX_READY))


async def _connect_and_stop_pods(endpoint: str, mode: str = "", grace_period: str = "") -> str | None:
    runtime = RuntimeClient(endpoint)
    try:
        work = stop_for_shutdown(runtime, grace_period) if mode == "--shutdown" else stop_pods(runtime)
        return "\n".join(await work) or None
    except RuntimeCallError as error:
        return f"the container runtime at {endpoint} does not respond: {error.details}"
    finally:
        await runtime.close()


if __name__ == "__main__":
    sys.exit(asyncio.run(_connect_and_stop_pods(*sys.argv[1:])))
