"""Talks to the container runtime while the cluster changes its CNI plugin. It uses the kubelet's client.

Usage: migration_pods.py ENDPOINT pull IMAGE...
       migration_pods.py ENDPOINT stop NAMESPACE/DAEMONSET...
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence

from control_plane.node.kubelet.cri.client import RuntimeClient
from control_plane.node.kubelet.cri.proto import api_pb2 as cri

_GRACE_SECONDS = 10
"""It is short, because the kubelet is stopped meanwhile, and the pods still count as ready."""


async def pull(client: RuntimeClient, images: Sequence[str]) -> None:
    """Pull the missing images. The last line of the output names one that fails."""
    for image in images:
        if await client.image_status(image) is None:
            print(image, flush=True)
            await client.pull_image(image, None, None)


async def stop(client: RuntimeClient, daemon_sets: Sequence[str]) -> None:
    """Stop the pods on the pod network, and those of the old plugin, whose API objects may be gone by now."""
    sandboxes = []
    for sandbox in await client.list_pod_sandboxes():
        if sandbox.state == cri.SANDBOX_READY:
            status = (await client.pod_sandbox_status(sandbox.id)).status
            owner = f"{sandbox.metadata.namespace}/{sandbox.metadata.name}".rpartition("-")[0]
            if owner in daemon_sets or status.linux.namespaces.options.network != cri.NODE:
                sandboxes.append(sandbox.id)
    await asyncio.gather(
        *(
            client.stop_container(container.id, _GRACE_SECONDS)
            for container in await client.list_containers()
            if container.pod_sandbox_id in sandboxes and container.state == cri.CONTAINER_RUNNING
        )
    )
    for sandbox_id in sandboxes:
        await client.stop_pod_sandbox(sandbox_id)


async def main(endpoint: str, operation: str, *names: str) -> None:
    client = RuntimeClient(endpoint)
    try:
        await {"pull": pull, "stop": stop}[operation](client, names)
    finally:
        await client.close()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
