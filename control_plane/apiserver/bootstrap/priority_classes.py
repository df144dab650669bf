"""Creates the system PriorityClasses.

Source: kubernetes pkg/registry/scheduling/rest/storage_scheduling.go.
"""

from typing import Final

from control_plane.apiserver.bootstrap import writer

PRIORITY_CLASSES: Final = (
    (
        "system-node-critical",
        2_000_001_000,
        "Used for system critical pods that must not be moved from their current node.",
    ),
    (
        "system-cluster-critical",
        2_000_000_000,
        "Used for system critical pods that must run in the cluster, but can be moved to another node if "
        "necessary.",
    ),
)


async def create_priority_classes(write: writer.Writer) -> None:
    for name, value, description in PRIORITY_CLASSES:
        if await write.get(writer.PRIORITY_CLASSES, "", name) is None:
            await write.create(
                writer.PRIORITY_CLASSES,
                {
                    "apiVersion": "scheduling.k8s.io/v1",
                    "kind": "PriorityClass",
                    "metadata": {"name": name},
                    "value": value,
                    "description": description,
                },
            )
