"""The `images` setting: the container images that KubeForge itself uses."""

from __future__ import annotations

import msgspec


class CsiImages(msgspec.Struct, frozen=True, kw_only=True):
    """Images of the cloud's CSI driver and its sidecars. An empty name selects upstream's."""

    driver: str = ""
    provisioner: str = ""
    attacher: str = ""
    resizer: str = ""
    registrar: str = ""
    liveness_probe: str = ""


class ImageSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Container images. An empty name selects one that KubeForge builds, which needs no registry.

    `archives` lists files, relative to the inventory, whose images are loaded on every node.
    """

    pause: str = ""
    test: str = ""
    archives: tuple[str, ...] = ()
    csi: CsiImages = CsiImages()
