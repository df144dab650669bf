"""Handles clusters with a user-installed CNI plugin, where waiting for it is not an error. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from kubeforge.config import network_plugins, schema

_MISSING = "container runtime network not ready"
"""The start of the kubelet's Ready message when there is no CNI configuration."""
_SECONDS = 60.0


def lack_network(
    settings: schema.ClusterSettings, reasons: Mapping[str, str], waiting: Collection[str]
) -> bool:
    """Return whether the waiting nodes lack only the CNI plugin that the user installs."""
    mine = settings.network.plugin == network_plugins.NONE
    return mine and all(reasons.get(name, "").startswith(_MISSING) for name in waiting)


def wait_seconds(settings: schema.ClusterSettings) -> float:
    """Return how many seconds to wait for the network, which an add-on may just have installed."""
    return _SECONDS if settings.addons else 0.0


def waiting_message(names: Collection[str]) -> str:
    """Return the message that is shown instead of a verification result."""
    several = len(names) > 1
    return (
        f"{len(names)} node{'s wait' if several else ' waits'} for a pod network; install your CNI "
        "plugin, then run kubeforge up to verify it"
    )


def hint(settings: schema.ClusterSettings) -> str:
    """Say where to look when pods do not reach each other."""
    if settings.dns.provider != "kubeforge":
        return "check the DNS pods: kubectl -n kube-system describe pods -l k8s-app=kube-dns"
    if not settings.kube_proxy:
        return (
            "kube_proxy is false; check that its replacement is running, and see: kubeforge logs -u "
            "cluster-dns"
        )
    if network_plugins.is_third_party(settings):
        return "check the pods of your CNI plugin, and see: kubeforge logs -u kube-proxy -u cluster-dns"
    return "see: kubeforge logs -u kube-proxy -u kube-network -u cluster-dns"
