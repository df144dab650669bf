"""AWS support: `cluster` is the Pulumi component, and `stack` adapts it for `kubeforge up`."""

from typing import Any


def __getattr__(name: str) -> Any:
    """Keep the component's import path from earlier releases working."""
    if name != "AwsCluster":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from kubeforge.pulumi.aws import cluster

    return cluster.AwsCluster
