"""Pulumi components for users' programs, such as `kubeforge.pulumi.AwsCluster("prod", ...)`.

They create the machines, network and load balancer, and output what `kubeforge up` needs. Each requires its
cloud's package, a KubeForge extra that is imported on first use.

Uses: config, inventory.
"""

import importlib
import importlib.metadata
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kubeforge.config import providers

if TYPE_CHECKING:  # Not lazy imports, because `__getattr__` says how to install a missing package.
    from kubeforge.pulumi.aws.cluster import AwsCluster
    from kubeforge.pulumi.azure.cluster import AzureCluster
    from kubeforge.pulumi.gcp.cluster import GcpCluster

__all__ = ["AwsCluster", "AzureCluster", "GcpCluster"]

_COMPONENTS = {cloud.component: (name, cloud.distribution) for name, cloud in providers.CLOUDS.items()}


def install_command(distribution: str) -> str:
    """Return the command that installs the tested version of a cloud's package.

    It names the package directly, because installing an extra requires KubeForge's source tree.
    """
    if Path(sys.prefix, "installed-by-kubeforge").exists():
        return f"run in your clone of KubeForge: ./install.sh {distribution.split('-')[1]}"
    requirements = importlib.metadata.requires("kubeforge") or ()
    pinned_requirements = [
        requirement.partition(";")[0].strip()
        for requirement in requirements
        if requirement.startswith(f"{distribution}==")
    ]
    return f"pip install {(pinned_requirements or [distribution])[0]}"


def __getattr__(name: str) -> Any:
    if name not in _COMPONENTS:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    module, distribution = _COMPONENTS[name]
    try:
        return getattr(importlib.import_module(f"kubeforge.pulumi.{module}.cluster"), name)
    except ModuleNotFoundError as error:
        if not (error.name or "").startswith(distribution.replace("-", "_")):
            raise
        raise ImportError(f"{name} needs {distribution}: {install_command(distribution)}") from error
