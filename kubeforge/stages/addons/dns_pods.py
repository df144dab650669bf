"""Checks the CoreDNS pods that clusters with Calico or Cilium get by default.

Those plugins apply NetworkPolicies to pods only, so a policy that allows `k8s-app: kube-dns` needs DNS pods.
cluster-dns keeps running and serves whenever none is ready, so a missing image is a warning, not an error.
"""

from __future__ import annotations

import asyncio
import time

from control_plane.api.resources import DEPLOYMENTS
from control_plane.client import rest
from kubeforge.config import network_plugins
from kubeforge.inventory import model
from kubeforge.stages.addons import objects, server_side_apply, stage, waiting
from kubeforge.stages.builtin_objects import admin_client
from kubeforge.state import local as states

_COREDNS = objects.Key("apps", "Deployment", "kube-system", "coredns")
_WAIT_SECONDS = 90.0
_POLL_SECONDS = 0.5
_LASTING_REASONS = ("ErrImage", "ImagePullBackOff", "InvalidImageName", "CrashLoopBackOff")


def check(
    inventory: model.Inventory, state: states.ClusterState, progress: stage.Progress, *, waits: bool
) -> list[str]:
    """Return a warning if NetworkPolicies cannot select DNS. With `waits`, let new pods start first.

    Raises: errors.VerifyError if the API is unavailable.
    """

    async def find_warnings() -> list[str]:
        deadline = time.monotonic() + (_WAIT_SECONDS if waits else 0)
        async with admin_client.client(state) as api:
            if await server_side_apply.get_live_object(api, DEPLOYMENTS, _COREDNS) is None:
                return [network_plugins.dns_label_warning(inventory.settings)]
            while problem := await unavailable_reason(api):
                if time.monotonic() >= deadline or any(reason in problem for reason in _LASTING_REASONS):
                    return [
                        f"CoreDNS is not ready ({problem}). cluster-dns serves instead, but NetworkPolicies "
                        "that allow DNS by the label k8s-app: kube-dns block it. The nodes need the image "
                        f"{inventory.settings.dns.image}; to do without it, set dns.provider: kubeforge"
                    ]
                progress("cluster-dns", f"waiting for {problem}")
                await asyncio.sleep(_POLL_SECONDS)
        return []

    if not (inventory.prefers_dns_pods and network_plugins.needs_dns_pods(inventory.settings)):
        return []
    with stage.translate_api_errors():
        return asyncio.run(find_warnings())


async def unavailable_reason(api: rest.Client) -> str:
    """Return why CoreDNS has no ready pod, or an empty string if it has one or is not deployed."""
    deployment = await server_side_apply.get_live_object(api, DEPLOYMENTS, _COREDNS)
    if deployment is None or (deployment.get("status") or {}).get("readyReplicas"):
        return ""
    return "".join(map(str, await waiting.find_unready(api, [(DEPLOYMENTS, _COREDNS)])))
