"""The `images` setting: the container images that KubeForge itself uses."""

import msgspec


class CsiImages(msgspec.Struct, frozen=True, kw_only=True):
    """Images of the cloud's CSI driver and its sidecars. An empty name selects upstream's."""

    driver: str = ""
    """The image of the cloud's CSI driver. It and its sidecars default to upstream's."""
    provisioner: str = ""
    """The provisioner sidecar's image."""
    attacher: str = ""
    """The attacher sidecar's image."""
    resizer: str = ""
    """The resizer sidecar's image."""
    registrar: str = ""
    """The registrar sidecar's image."""
    liveness_probe: str = ""
    """The liveness probe sidecar's image."""


class ImageSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Container images. An empty name selects one that KubeForge builds, which needs no registry."""

    pause: str = ""
    """The pause image. By default, KubeForge builds one."""
    test: str = ""
    """The image of the test pods of `up`. By default, KubeForge builds one."""
    archives: tuple[str, ...] = ()
    """[Image archives](images.md#preload-images-without-a-registry) that `up` imports on every node."""
    csi: CsiImages = CsiImages()
    """The images of the cloud's CSI driver and its sidecars."""
