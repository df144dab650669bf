"""Checks the CoreDNS pods that clusters with Calico or Cilium get by default.

Those plugins apply NetworkPolicies to pods only, so a policy that allows `k8s-app: kube-dns` needs DNS pods.
cluster-dns keeps running and serves whenever none is ready, so a missing image is a warning, not an error.
"""

import contextlib
import functools

from control_plane.api.resources import DEPLOYMENTS
from control_plane.client import rest
from kubeforge import api_session
from kubeforge.addons import dns_policies, objects, reconciliation, server_side_apply, waiting
from kubeforge.config import network_plugins
from kubeforge.inventory import model
from kubeforge.state import local as states
from kubeforge.waiting import ProgressTimeout, TimedOut

_COREDNS = objects.Key("apps", "Deployment", "kube-system", "coredns")
_WAIT_SECONDS = 90.0
_POLL_SECONDS = 0.5
_LASTING_REASONS = ("ErrImage", "ImagePullBackOff", "InvalidImageName", "CrashLoopBackOff")


def check(
    inventory: model.Inventory, state: states.ClusterState, progress: reconciliation.Progress, *, waits: bool
) -> list[str]:
    """Return a warning if NetworkPolicies cannot select DNS. With `waits`, let new pods start first.

    Raises: errors.VerifyError if the API is unavailable.
    """

    async def find_warnings(api: rest.Client) -> list[str]:
        wait = ProgressTimeout(
            _WAIT_SECONDS, _POLL_SECONDS, report=functools.partial(progress, "cluster-dns")
        )
        if (warnings := await dns_policies.find_warnings(api, inventory)) or not inventory.prefers_dns_pods:
            return warnings
        with contextlib.suppress(TimedOut):
            while (problem := await unavailable_reason(api)) and waits:
                if any(reason in problem for reason in _LASTING_REASONS):
                    break
                await wait.sleep(f"waiting for {problem}")
        if not problem:
            return []
        return [
            f"CoreDNS is not ready ({problem}). cluster-dns serves instead, but NetworkPolicies "
            "that allow DNS by the label k8s-app: kube-dns block it. The nodes need the image "
            f"{inventory.settings.dns.image}; to do without it, set dns.provider: kubeforge"
        ]

    if not network_plugins.needs_dns_pods(inventory.settings):
        return []
    return api_session.run(state, find_warnings, doing="add-ons")


def wait_until_ready(state: states.ClusterState, progress: reconciliation.Progress) -> None:
    """Wait until CoreDNS can replace cluster-dns. Raises: errors.VerifyError."""
    hint = "cluster-dns still serves; correct `dns.image` or remove `dns.provider`, and run kubeforge up"

    async def wait_for_pod(api: rest.Client) -> None:
        wait = api_session.wait_for(api, _WAIT_SECONDS, report=functools.partial(progress, ""), hint=hint)
        while problem := await unavailable_reason(api):
            await wait.sleep(f"CoreDNS cannot replace cluster-dns yet: {problem}")

    api_session.run(state, wait_for_pod, doing="waiting for CoreDNS")


async def unavailable_reason(api: rest.Client) -> str:
    """Return why CoreDNS has no ready pod, or an empty string if it has one or is not deployed."""
    deployment = await server_side_apply.get_live_object(api, DEPLOYMENTS, _COREDNS)
    if deployment is None or (deployment.get("status") or {}).get("readyReplicas"):
        return ""
    return "".join(map(str, await waiting.find_unready(api, [(DEPLOYMENTS, _COREDNS)])))
