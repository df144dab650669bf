"""Creates the objects with which a rollout tests the cluster before and after a change.

They are in namespaces of their own, so users' NetworkPolicies and quotas do not apply. If a run is killed,
the next verification deletes those namespaces.
"""

import contextlib
import uuid
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import api_session, waiting
from kubeforge.config import schema
from kubeforge.health import functions, machine_paths
from kubeforge.software.bundle import images

DEADLINE = 20.0
"""Seconds that controllers and test pods may take on an ordinary machine."""
POLL = 0.25
_LIFETIME_SECONDS = 3600


async def issue_token(api: rest.Client) -> str:
    """Return a token like a running pod's, for a service account without permissions."""
    request = {
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenRequest",
        "spec": {"expirationSeconds": _LIFETIME_SECONDS},
    }
    response: Object = await api.create(
        resources.SERVICE_ACCOUNTS, request, "kube-node-lease", name="default", subresource="token"
    )
    return str(response["status"]["token"])


def server_spec(settings: schema.ClusterSettings) -> Object:
    """Return the spec of a web server that meets the restricted Pod Security Standard."""
    busybox_script = "hostname > /dev/shm/index.html; exec httpd -f -p 9376 -h /dev/shm"
    container = {
        "name": "server",
        "image": settings.images.test or images.BUSYBOX,
        "imagePullPolicy": "IfNotPresent",
        "command": ["sh", "-c", busybox_script] if settings.images.test else ["nettool", "hostname-server"],
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
            "runAsNonRoot": True,
            "runAsUser": 65534,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    }
    return {
        "terminationGracePeriodSeconds": 0,
        "tolerations": [{"operator": "Exists"}],
        "containers": [container],
    }


async def _wait_until(condition: Callable[[], Awaitable[object]], wait: waiting.ProgressTimeout) -> bool:
    try:
        while not await condition():
            await wait.sleep("waiting for the test objects")
    except waiting.TimedOut:
        return False
    return True


async def _create_namespace(api: rest.Client) -> str:
    metadata = {"generateName": "kubeforge-check-", "labels": {machine_paths.ROLLOUT_LABEL: "true"}}
    namespace: Object = await api.create(resources.NAMESPACES, {"metadata": metadata})
    return str(namespace["metadata"]["name"])


async def start_servers(
    api: rest.Client, settings: schema.ClusterSettings, node_by_pod: Mapping[str, str], slowdown: float
) -> functions.Probe:
    """Start web servers, of which the last is behind the Service. A check fails if its pod does not start."""
    namespace = await _create_namespace(api)
    with contextlib.suppress(api_errors.StatusError):  # the controller manager may have been faster
        await api.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, namespace)
    probe = await machine_paths.create_service(api, namespace, tuple(node_by_pod))
    for name, node in node_by_pod.items():
        labels = {machine_paths.TARGET_LABEL: "true"} if name == probe.pods[-1] else {}
        spec = server_spec(settings) | {
            "nodeName": node,
            "activeDeadlineSeconds": _LIFETIME_SECONDS,
            "automountServiceAccountToken": False,
        }
        await api.create(
            resources.PODS, {"metadata": {"name": name, "labels": labels}, "spec": spec}, namespace
        )

    async def have_started() -> bool:
        pods = (await api.list(resources.PODS, namespace)).items
        return all(pod["status"].get("phase") != "Pending" for pod in pods)

    await _wait_until(have_started, api_session.wait_for(api, DEADLINE * slowdown, POLL))
    return msgspec.structs.replace(probe, pod_spec=server_spec(settings))


def _workloads(settings: schema.ClusterSettings) -> dict[resources.GroupVersionResource, Object]:
    """Return the spec of a workload of each kind. A scheduling gate keeps their pods from running."""

    def spec(name: str, **pod_fields: object) -> Object:
        pod = server_spec(settings) | {"schedulingGates": [{"name": "kubeforge.io/check"}], **pod_fields}
        template = {"metadata": {"labels": {"app": name}}, "spec": pod}
        return {"selector": {"matchLabels": {"app": name}}, "template": template}

    return {
        resources.DEPLOYMENTS: spec("Deployment"),
        resources.STATEFUL_SETS: spec("StatefulSet"),
        resources.JOBS: {"template": spec("Job", restartPolicy="Never")["template"]},
        resources.REPLICATION_CONTROLLERS: {"template": spec("ReplicationController")["template"]},
        resources.DAEMON_SETS: spec("DaemonSet", nodeSelector={"kubeforge.io/no-such-label": "true"}),
        resources.POD_DISRUPTION_BUDGETS: {"selector": {"matchLabels": {"app": "none"}}, "maxUnavailable": 1},
        resources.SERVICES: {"selector": {"app": "none"}, "clusterIP": "None"},
    }


async def check_controllers(
    api: rest.Client, settings: schema.ClusterSettings, slowdown: float
) -> dict[str, str]:
    """Give the scheduler and the controllers work, and return the problem of each, which is "" for none."""
    namespace, wait = await _create_namespace(api), api_session.wait_for(api, DEADLINE * slowdown, POLL)
    results: dict[str, str] = {}

    async def expect(
        problem: str,
        resource: resources.GroupVersionResource,
        accept: Callable[[list[Any]], object],
        labels: str = "",
    ) -> None:
        async def is_done() -> object:
            return accept((await api.list(resource, namespace, label_selector=labels)).items)

        name = "scheduling" if labels == "app=scheduled" else f"controllers:{problem}"
        results[name] = "" if await _wait_until(is_done, wait) else problem

    def is_observed(items: list[Any]) -> object:
        return (items[0].get("status") or {}).get("observedGeneration")

    def has(name: str) -> Callable[[list[Any]], bool]:
        return lambda items: any(item["metadata"]["name"] == name for item in items)

    try:
        await expect("a new namespace gets no service account", resources.SERVICE_ACCOUNTS, has("default"))
        if any(results.values()):
            return results  # no pod would be admitted
        for resource, spec in _workloads(settings).items():
            await api.create(resource, {"metadata": {"name": "check"}, "spec": spec}, namespace)
        owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "deleted", "uid": str(uuid.uuid4())}
        orphan = {"metadata": {"name": "orphan", "ownerReferences": [owner]}}
        await api.create(resources.CONFIG_MAPS, orphan, namespace)
        pod = {"metadata": {"name": "scheduled", "labels": {"app": "scheduled"}}}
        pod_spec = server_spec(settings) | {"activeDeadlineSeconds": 1}
        await api.create(resources.PODS, pod | {"spec": pod_spec}, namespace)
        for kind in ("Deployment", "StatefulSet", "Job", "ReplicationController"):
            await expect(f"a new {kind} gets no pod", resources.PODS, bool, f"app={kind}")
        for resource in (resources.DAEMON_SETS, resources.POD_DISRUPTION_BUDGETS):
            await expect(f"a new {resource.kind} gets no status", resource, is_observed)
        for resource in (resources.ENDPOINT_SLICES, resources.ENDPOINTS):
            await expect(f"a new Service gets no {resource.kind}", resource, bool)
        await expect("a new namespace gets no CA certificate", resources.CONFIG_MAPS, has("kube-root-ca.crt"))
        await expect(
            "an object whose owner is gone is not deleted",
            resources.CONFIG_MAPS,
            lambda items: not has("orphan")(items),
        )
        await expect(
            "a new pod is not assigned to a node",
            resources.PODS,
            lambda pods: all(pod["spec"].get("nodeName") for pod in pods),
            "app=scheduled",
        )
        return results
    finally:
        with contextlib.suppress(rest.Unavailable, api_errors.StatusError):
            await api.delete(resources.NAMESPACES, namespace)
