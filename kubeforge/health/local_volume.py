"""Verifies that a pod gets a new local volume, which takes the scheduler, the driver and the kubelet.

The PVC belongs to the pod of a Job with a deadline and a TTL, so the cluster removes all three by itself if
this run is killed.
"""

import asyncio
import contextlib
from collections.abc import Collection
from typing import Any

from control_plane.api import errors as api_errors
from control_plane.api import meta, node_storage, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import api_session, errors, waiting
from kubeforge.config import node_storage as storage_settings
from kubeforge.health import features, functions
from kubeforge.health.machine_paths import Outcome
from kubeforge.inventory import model
from kubeforge.software.bundle import images
from kubeforge.workloads import controllers, observed_pods

CHECK = "a pod mounts a local volume"
NAME = "volume"
"""The Job's name, with which those of its pod and PVC start."""
DEADLINE = 90.0
"""This and the next deadline are seconds without any progress."""
SCHEDULING_DEADLINE = 30.0
SLOW_DEADLINE = 250.0
"""For a pod that starts without any error. The kubelet gives a new sandbox 240 seconds."""
POLL = 0.25
_FAILURES = ("ProvisioningFailed", "FailedMount", "FailedAttachVolume", "Failed")


async def check(
    api: rest.Client,
    inventory: model.Inventory,
    namespace: str,
    nodes: Collection[str],
    features_work: asyncio.Future[Any],
) -> Outcome:
    """Mount a volume on one of the `nodes`. If none has room for it, that is only a warning.

    `features_work` waits until the nodes' drivers are registered, and reports those that are not.

    Raises: errors.VerifyError.
    """
    settings = inventory.settings
    is_enabled = storage_settings.is_enabled(settings.node_storage, settings.provider)
    if not is_enabled or "local-volumes" in settings.upgrade.skip_checks:
        return Outcome(())
    while not (ready := set(nodes) - await features.nodes_without_driver(api, inventory)):
        if features_work.done():
            return Outcome(())
        await asyncio.wait([features_work], timeout=1.0)
    try:
        job = await api.create(resources.JOBS, job_manifest(settings.images.test, ready), namespace)
    except api_errors.StatusError as error:
        if api_session.is_overload(error):
            raise
        return _not_checked(error.message)
    obstacle = await _wait_for_pod(api, namespace)
    claims = (await api.list(resources.PERSISTENT_VOLUME_CLAIMS, namespace)).items
    await api.delete(resources.JOBS, NAME, namespace, uid=meta.uid_of(job), propagation_policy="Background")
    if obstacle:
        return _not_checked(obstacle)
    # The next command must not take it for a user's volume.
    for volume in filter(None, (claim["spec"].get("volumeName") for claim in claims)):
        if not await _is_deleted_in_time(api, volume):
            return Outcome((CHECK,), (f"the test volume {volume} has not been deleted yet",))
    return Outcome((CHECK,))


def _not_checked(reason: str) -> Outcome:
    return Outcome((), (f'the check "{CHECK}" did not run: {reason}',))


def job_manifest(custom_image: str, nodes: Collection[str]) -> Object:
    claim = {
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": storage_settings.CLASS,
        "resources": {"requests": {"storage": "1Mi"}},
    }
    on_nodes = {"key": node_storage.NODE_LABEL, "operator": "In", "values": sorted(nodes)}
    terms = {"nodeSelectorTerms": [{"matchExpressions": [on_nodes]}]}
    container = {
        "name": NAME,
        "image": custom_image or images.BUSYBOX,
        "imagePullPolicy": "IfNotPresent",
        # Our image has no shell on nodes of another architecture than the admin host's.
        "command": ["true"] if custom_image else ["resolve", "localhost"],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    pod = {
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "terminationGracePeriodSeconds": 0,
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}},
        "tolerations": [{"operator": "Exists"}],
        "containers": [container],
        "volumes": [{"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": claim}}}],
    }
    limits = {"backoffLimit": 0, "activeDeadlineSeconds": 900, "ttlSecondsAfterFinished": 60}
    return {"metadata": {"name": NAME}, "spec": {**limits, "template": {"spec": pod}}}


def is_ours(name: str) -> bool:
    """Return whether an object in the namespace of the verification belongs to this check."""
    return name.startswith(NAME)


async def _wait_for_pod(api: rest.Client, namespace: str) -> str:
    """Return "" once the pod has started, or why no node took it. Raises: errors.VerifyError."""
    limit = api_session.wait_for(api, SCHEDULING_DEADLINE, POLL)
    while True:
        pods = (await api.list(resources.PODS, namespace)).items
        pod = next((pod for pod in pods if is_ours(meta.name_of(pod))), None)
        status = (pod or {}).get("status") or {}
        if status.get("phase") in ("Running", "Succeeded"):
            return ""
        events = [
            event
            for event in (await api.list(resources.EVENTS, namespace)).items
            if is_ours(event["involvedObject"].get("name", ""))
        ]
        warnings = [event for event in events if event.get("type") == "Warning"]
        failures = [event for event in warnings if event.get("reason") in _FAILURES]
        messages = [event.get("message", "") for event in failures or warnings]
        problem = status.get("message") or (messages or ["its pod did not start in time"])[-1]
        if status.get("phase") == "Failed":
            return str(problem)  # It was rejected, or it failed after the volume was mounted.
        has_no_node = pod is None or controllers.is_unschedulable(pod)
        limit.timeout_seconds = (
            SCHEDULING_DEADLINE if has_no_node else DEADLINE if failures else SLOW_DEADLINE
        )
        limit.observe_state({event.get("reason") for event in events if event.get("type") == "Normal"})
        try:
            await limit.sleep("waiting for the pod with a volume")
        except waiting.TimedOut as error:
            if has_no_node and not failures:
                return str(problem)
            raise errors.VerifyError(
                f'the cluster is up, but the check "{CHECK}" failed: {problem}',
                hint=f"see: kubeforge logs -u node-storage; {functions.hint('local-volumes')}",
            ) from error


async def _is_deleted_in_time(api: rest.Client, volume: str) -> bool:
    limit = api_session.wait_for(api, SCHEDULING_DEADLINE, POLL)
    with contextlib.suppress(waiting.TimedOut):
        while await observed_pods.get_object(api, resources.PERSISTENT_VOLUMES, volume):
            await limit.sleep("waiting until the test volume is deleted")
        return True
    return False
