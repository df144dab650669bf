"""Handles clusters with a user-installed CNI plugin, where waiting for it is not an error. No I/O."""

from collections.abc import Collection, Mapping

from kubeforge.config import network_plugins, schema

_NETWORK_NOT_READY_MESSAGE = "container runtime network not ready"
"""The start of the kubelet's Ready message when there is no CNI configuration."""
_WAIT_SECONDS = 60.0


def is_waiting_for_cni(
    settings: schema.ClusterSettings, reasons: Mapping[str, str], waiting: Collection[str]
) -> bool:
    """Return whether the waiting nodes lack only the CNI plugin that the user installs."""
    is_external = settings.network.plugin == network_plugins.NONE
    return is_external and all(
        reasons.get(name, "").startswith(_NETWORK_NOT_READY_MESSAGE) for name in waiting
    )


def network_timeout_seconds(settings: schema.ClusterSettings) -> float:
    """Return how many seconds to wait for the network, which an add-on may just have installed."""
    return _WAIT_SECONDS if settings.addons else 0.0


def waiting_for_cni_message(names: Collection[str]) -> str:
    """Return the message that is shown instead of a verification result."""
    is_plural = len(names) > 1
    return (
        f"{len(names)} node{'s wait' if is_plural else ' waits'} for a pod network; install your CNI "
        "plugin, then run kubeforge up to verify it"
    )


def connectivity_hint(settings: schema.ClusterSettings) -> str:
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
