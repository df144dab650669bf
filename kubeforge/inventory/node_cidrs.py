"""Decides whether the settings determine the Nodes' pod ranges. `component_flags` can override them."""

from kubeforge.config import network_plugins, schema
from kubeforge.inventory import clouds

_COMPONENT = "kube-controller-manager"


def are_in_pod_cidr(settings: schema.ClusterSettings) -> bool:
    """Return whether the controller manager gives each Node a range in `pod_cidr`."""
    flags = settings.component_flags.get(_COMPONENT, {})
    return "cluster-cidr" not in flags and flags.get("allocate-node-cidrs", "").lower() != "false"


def can_be_resized(settings: schema.ClusterSettings) -> bool:
    """Return whether a mask size can apply to existing nodes. Otherwise it applies at most to new ones."""
    flags = settings.component_flags.get(_COMPONENT, {})
    return (
        are_in_pod_cidr(settings)
        and not any(name.startswith("node-cidr-mask-size") for name in flags)
        and not network_plugins.is_third_party(settings)
        and not clouds.is_cloud_provider(settings)
    )
