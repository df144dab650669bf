"""Lists the images of a container runtime that `ctr` cannot reach, such as CRI-O, through the CRI."""

import msgspec
import paramiko

from kubeforge import errors
from kubeforge.config import runtimes, schema
from kubeforge.images import nodes
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh

PYTHON = "/opt/kubeforge/venv/bin/python3"
# It is sent with each request and uses the kubelet's client, so nodes need no crictl.
_PROGRAM = """
import asyncio, json, sys
from control_plane.node.kubelet.cri.client import RuntimeClient

async def main():
    client = RuntimeClient(sys.argv[1])
    try:
        images, containers = await client.list_images(), await client.list_containers()
    finally:
        await client.close()
    used = [container.image_id or container.image_ref for container in containers]
    rows = [
        {"id": image.id, "names": [*image.repo_tags, *image.repo_digests], "size": image.size,
         "pinned": image.pinned}
        for image in images
    ]
    print(json.dumps({"images": rows, "used": used}))

asyncio.run(main())
"""


class _Image(msgspec.Struct):
    id: str
    names: list[str]
    size: int
    pinned: bool


class _Listing(msgspec.Struct):
    images: list[_Image]
    used: list[str]


def other_runtime_endpoint(settings: schema.ClusterSettings) -> str:
    """Return the runtime's endpoint, or "" if it is containerd at its usual socket."""
    endpoint = settings.container_runtime.endpoint
    return "" if endpoint.replace("///var/run/", "///run/") == runtimes.CONTAINERD else endpoint


def require_containerd(settings: schema.ClusterSettings, command: str) -> None:
    """Raises: errors.ConfigError for another runtime, because the CRI cannot import or export images."""
    if endpoint := other_runtime_endpoint(settings):
        raise errors.ConfigError(
            [
                f"kubeforge images {command} works only with containerd at {runtimes.CONTAINERD}, "
                f"and container_runtime.endpoint is {endpoint}"
            ],
            hint="keep the images in a registry that the nodes can reach",
        )


def read_contents(client: paramiko.SSHClient, machine: model.Machine, endpoint: str) -> nodes.Contents:
    """Return a node's images by their IDs, without blobs.

    Raises: ssh.Unreachable.
    """
    script = [PYTHON, "-I", "-c", _PROGRAM, endpoint]
    try:
        output = b"".join(nodes.stream_script_output(client, machine, script))
        listing = msgspec.json.decode(output, type=_Listing)
    except (ssh.Unreachable, msgspec.DecodeError) as error:
        reason = error.cause if isinstance(error, ssh.Unreachable) else error
        raise ssh.Unreachable(
            machine.name,
            f"the images of {endpoint} cannot be listed: {reason}",
            "check that the container runtime runs, and that kubeforge up has installed the node",
        ) from error
    # Runtimes name a container's image by its ID or by a digest reference.
    ids = {name: image.id for image in listing.images for name in (image.id, *image.names)}
    return nodes.Contents(
        architecture="",
        pins=True,
        images={
            name: nodes.NodeImage(digest=image.id, size=image.size, pinned=image.pinned)
            for image in listing.images
            for name in image.names or [image.id]
        },
        blobs=frozenset(),
        used=tuple(ids[reference] for reference in listing.used if reference in ids),
    )
