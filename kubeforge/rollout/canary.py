"""Runs a pod on a changed node. Resolving a name needs the runtime, the pod network, Services and DNS."""

import contextlib

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import EVENTS, PODS
from control_plane.client import rest
from kubeforge import api_session, waiting
from kubeforge.config import schema
from kubeforge.health import machine_paths, verify
from kubeforge.software.bundle import images
from kubeforge.state import local as states

NAMESPACE = machine_paths.CANARY_NAMESPACE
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
        "metadata": {"generateName": "kubeforge-canary-", "labels": {machine_paths.ROLLOUT_LABEL: "true"}},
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
    pod = canary_pod(settings, node, seconds)
    try:
        return api_session.run(state, lambda api: _run_canary_pod(api, pod, seconds), repeatable=True)
    except api_session.ApiError as error:
        return error.summary


async def _run_canary_pod(api: rest.Client, manifest: Object, seconds: float) -> str:
    current_pod: Object = await api.create(PODS, manifest, NAMESPACE)
    name, wait = current_pod["metadata"]["name"], waiting.ProgressTimeout(seconds, POLL)
    try:
        while (phase := current_pod["status"].get("phase")) not in ("Succeeded", "Failed"):
            await wait.sleep("waiting for the canary pod")
            current_pod = await api.get(PODS, name, NAMESPACE)
        return "" if phase == "Succeeded" else verify.pod_failure_reason(current_pod) or "it has failed"
    except waiting.TimedOut:
        return verify.pod_failure_reason(current_pod) or await _canary_unfinished_reason(api, name, phase)
    finally:
        with contextlib.suppress(rest.Unavailable, api_errors.StatusError):
            await api.delete(PODS, name, NAMESPACE)


async def _canary_unfinished_reason(api: rest.Client, name: str, phase: str) -> str:
    if phase == "Running":
        return "it cannot resolve names in the cluster"
    events = await api.list(EVENTS, NAMESPACE, field_selector=f"involvedObject.name={name},type=Warning")
    return f"it does not start: {events.items[-1].get('message')}" if events.items else "it does not start"
