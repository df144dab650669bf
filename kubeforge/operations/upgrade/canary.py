"""Runs a pod on a changed node. Resolving a name needs the runtime, the pod network, Services and DNS."""

from __future__ import annotations

import asyncio
import contextlib
import time

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import EVENTS, PODS
from control_plane.client import rest
from kubeforge.config import schema
from kubeforge.stages.builtin_objects import admin_client
from kubeforge.stages.bundle import images
from kubeforge.stages.verify import stage as verify
from kubeforge.state import local as states

NAMESPACE = "kube-system"
DEADLINE = 30.0
"""Seconds that the pod may take on an ordinary machine."""
POLL = 0.25


def canary_pod(settings: schema.ClusterSettings, node: str, seconds: float) -> Object:
    name = f"kubernetes.default.svc.{settings.cluster_domain}"
    family = "ipv6:" if settings.service_cidr.first.version == 6 else ""
    busybox_script = f"for try in 1 2 3 4 5; do nslookup {name} && exit; sleep 1; done; exit 1"
    container = {
        "name": "canary",
        "image": settings.images.test or images.BUSYBOX,
        "imagePullPolicy": "IfNotPresent",
        "command": ["sh", "-c", busybox_script]
        if settings.images.test
        else ["nettool", "probe", f"dns={family}{name}", f"search={family}kubernetes.default"],
        "terminationMessagePolicy": "FallbackToLogsOnError",
    }
    return {
        "metadata": {"generateName": "kubeforge-canary-"},
        "spec": {
            "nodeName": node,
            "restartPolicy": "Never",
            "activeDeadlineSeconds": round(seconds) + 90,  # in case this run is killed
            "automountServiceAccountToken": False,
            "terminationGracePeriodSeconds": 0,
            "tolerations": [{"operator": "Exists"}],
            "containers": [container],
        },
    }


def check_node_with_canary(
    settings: schema.ClusterSettings, state: states.ClusterState, node: str, slowdown: float
) -> str:
    """Return why a new pod on the node cannot resolve a name in the cluster, or an empty string."""
    seconds = DEADLINE * slowdown
    try:
        return asyncio.run(_run_canary_pod(canary_pod(settings, node, seconds), state, seconds))
    except rest.Unavailable as error:
        return f"the API is unavailable: {admin_client.failure_reason(error)}"
    except api_errors.StatusError as error:
        return error.message


async def _run_canary_pod(manifest: Object, state: states.ClusterState, seconds: float) -> str:
    async with admin_client.client(state) as api:
        current_pod: Object = await api.create(PODS, manifest, NAMESPACE)
        name, deadline = current_pod["metadata"]["name"], time.monotonic() + seconds
        try:
            while (phase := current_pod["status"].get("phase")) not in ("Succeeded", "Failed"):
                if time.monotonic() > deadline:
                    return verify.pod_failure_reason(current_pod) or await _canary_unfinished_reason(
                        api, name, phase
                    )
                await asyncio.sleep(POLL)
                current_pod = await api.get(PODS, name, NAMESPACE)
            return "" if phase == "Succeeded" else verify.pod_failure_reason(current_pod) or "it has failed"
        finally:
            with contextlib.suppress(rest.Unavailable, api_errors.StatusError):
                await api.delete(PODS, name, NAMESPACE)


async def _canary_unfinished_reason(api: rest.Client, name: str, phase: str) -> str:
    if phase == "Running":
        return "it cannot resolve names in the cluster"
    events = await api.list(EVENTS, NAMESPACE, field_selector=f"involvedObject.name={name},type=Warning")
    return f"it does not start: {events.items[-1].get('message')}" if events.items else "it does not start"
