"""Volumes on the nodes' own disks: the key `node_storage`."""

from typing import Annotated

import msgspec

CLASS = "node-storage"
"""The name of its StorageClass."""
DIRECTORY_PATTERN = r"^(/(?!\.\.?(/|$))[A-Za-z0-9._-]+){2,}$"
"""An absolute path at least two levels deep, because the directory must hold only volumes."""


class NodeStorageSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of the StorageClass for node-local volumes."""

    enabled: bool | None = None
    """Enables [local volumes](storage.md#local-persistent-volumes). Defaults to `true` outside clouds.
    `false` is rejected while volumes exist."""
    path: Annotated[
        str,
        msgspec.Meta(
            pattern=DIRECTORY_PATTERN, description="a directory like /srv/volumes, not directly below /"
        ),
    ] = "/var/lib/kubeforge/volumes"
    """A dedicated directory on every node. It cannot be changed while it has volumes."""
    default: bool = True
    """Makes this the default StorageClass, unless the cluster has another one."""
    classes: tuple[
        Annotated[
            str,
            msgspec.Meta(
                pattern=r"^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$", description="a name like local-path"
            ),
        ],
        ...,
    ] = ()
    """More StorageClasses for the same volumes, such as `[local-path]` for manifests that were written for
    k3s. An existing class of that name is replaced."""
    overcommit: bool | None = None
    """Lets the sizes of a node's PVCs add up to more than its disk, unless project quotas enforce them. Each
    PVC must still fit into the free space. Defaults to `true` if `classes` has `local-path`."""

    @property
    def is_overcommitted(self) -> bool:
        return "local-path" in self.classes if self.overcommit is None else self.overcommit


def is_enabled(settings: NodeStorageSettings, provider: str) -> bool:
    return provider in ("none", "local", "libvirt") if settings.enabled is None else settings.enabled
