"""Volumes on the nodes' own disks: the key `node_storage`."""

from __future__ import annotations

from typing import Annotated

import msgspec

CLASS = "node-storage"
"""The name of its StorageClass."""
FOLDER = r"^(/(?!\.\.?(/|$))[A-Za-z0-9._-]+){2,}$"
"""An absolute path, not directly below the root: what is in it is the volumes' alone."""


class NodeStorageSettings(msgspec.Struct, frozen=True, kw_only=True):
    """`enabled`: unsaid, it is where there is no cloud with volumes of its own. `path`: the nodes' folder for
    volumes. `default`: whether claims that name no class get them, unless the cluster has another default
    class."""

    enabled: bool | None = None
    path: Annotated[
        str, msgspec.Meta(pattern=FOLDER, description="a directory like /srv/volumes, not directly below /")
    ] = "/var/lib/kubeforge/volumes"
    default: bool = True


def is_on(settings: NodeStorageSettings, provider: str) -> bool:
    return provider in ("none", "local", "libvirt") if settings.enabled is None else settings.enabled
