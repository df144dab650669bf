"""The cloud providers. Each is imported on demand, because it needs its own client library."""

import importlib

from control_plane.cloud_controller_manager.interface import Cloud
from control_plane.component_base.flags import UsageError
from control_plane.lib.tls import trust

NAMES = ("aws", "azure", "gcp", "metal")


def create_provider(name: str, config_file: str) -> Cloud:
    """The provider of ``--cloud-provider``, from ``--cloud-config``. Raises UsageError."""
    if name == "external":
        raise UsageError('--cloud-provider: "external" is a value for kubelets; name the cloud provider here')
    if name not in NAMES:
        raise UsageError(
            f"--cloud-provider: unknown cloud provider {name!r}; valid providers: {', '.join(NAMES)}"
        )
    trust.export_to_cloud_libraries()
    cloud: Cloud = importlib.import_module(f"{__name__}.{name}.cloud").make(config_file)
    return cloud
