"""Creates the system namespaces.

Source: kubernetes pkg/controlplane/controller/systemnamespaces.
"""

from typing import Final

from control_plane.apiserver.bootstrap import writer

NAMESPACES: Final = ("kube-system", "kube-public", "kube-node-lease", "default")


async def create_namespaces(write: writer.Writer) -> None:
    for name in NAMESPACES:
        if await write.get(writer.NAMESPACES, "", name) is None:
            await write.create(
                writer.NAMESPACES, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}
            )
