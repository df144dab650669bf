"""The CSI driver and sidecars for a cluster's cloud. No I/O.

One template serves all clouds. The controllers run on the control plane, which has a cloud identity, and on
the host network, because the metadata service does not respond to pods.
"""

import msgspec

from kubeforge.config import providers, schema
from kubeforge.config.providers import interface

_SIDECARS = {
    "provisioner": "registry.k8s.io/sig-storage/csi-provisioner:v6.4.1",
    "attacher": "registry.k8s.io/sig-storage/csi-attacher:v4.13.1",
    "resizer": "registry.k8s.io/sig-storage/csi-resizer:v2.3.1",
    "registrar": "registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.18.1",
    "liveness_probe": "registry.k8s.io/sig-storage/livenessprobe:v2.20.1",
}


def cloud_driver(settings: schema.ClusterSettings) -> interface.Driver | None:
    """Return the driver of the cluster's cloud, None outside one."""
    provider = providers.CLOUDS.get(settings.provider)
    if provider is None:
        return None
    driver = provider.driver(settings.name, settings.cloud)
    return msgspec.structs.replace(driver, image=settings.images.csi.driver or driver.image)


def sidecar_images(settings: schema.ClusterSettings) -> dict[str, str]:
    """Return the images of the CSI sidecars."""
    overrides = msgspec.structs.asdict(settings.images.csi)
    return {name: overrides[name] or image for name, image in _SIDECARS.items()}
