"""Waits until the cloud's CSI driver can serve volumes.

Only the inventory's nodes count, so that a dead machine does not block its own replacement.
"""

import functools
from collections.abc import Callable, Collection

from control_plane.api import resources
from control_plane.api.meta import Object, is_deleting, labels_of, name_of
from control_plane.client import rest
from kubeforge import api_session, errors
from kubeforge.config.providers import interface
from kubeforge.inventory import hybrid, model
from kubeforge.objects import csi

CHECK = "the CSI driver is ready"
DEADLINE = 300.0
"""Seconds without any progress. A node pulls up to seven images for the driver."""
POLL = 0.5
_NAMESPACE = "kube-system"
_MAX_PROBLEMS_SHOWN = 4
type Explain = Callable[[Object], str]
"""Returns why a pod does not run, or an empty string if its status does not say."""


async def wait_until_ready(
    api: rest.Client, inventory: model.Inventory, progress: Callable[[str, str], None], explain: Explain
) -> tuple[str, ...]:
    """Return the checks that passed, which are none if the cluster has no such driver.

    Raises: errors.VerifyError.
    """
    driver = csi.cloud_driver(inventory.settings) if inventory.settings.cloud.csi else None
    if driver is None or "csi-driver" in inventory.settings.upgrade.skip_checks:
        return ()
    nodes = {machine.name for machine in inventory.cluster if not hybrid.is_outside_cloud(machine)}
    limit = api_session.wait_for(api, DEADLINE, POLL, report=functools.partial(progress, ""))
    while problems := await _find_problems(api, driver, nodes, explain):
        lines = [f"the CSI driver {driver.name} is not ready, so PVCs get no disks:", *problems]
        error = errors.VerifyError(
            "\n".join(lines[: _MAX_PROBLEMS_SHOWN + 1]),
            hint=(
                f"see: kubectl describe pod -n {_NAMESPACE} -l '{_pod_selector(driver)}'; "
                "images.csi names other images, and cloud.csi: false removes the driver"
            ),
        )
        await limit.sleep(f"waiting for the CSI driver: {problems[0]}", state=len(problems), error=error)
    return (CHECK,)


async def _find_problems(
    api: rest.Client, driver: interface.Driver, nodes: Collection[str], explain: Explain
) -> list[str]:
    problems = []
    for resource, name, updated_field in (
        (resources.DEPLOYMENTS, driver.controller, "updatedReplicas"),
        (resources.DAEMON_SETS, driver.node, "updatedNumberScheduled"),
    ):
        workloads = (await api.list(resource, _NAMESPACE, field_selector=f"metadata.name={name}")).items
        if not workloads:
            problems.append(f"{resource.kind} {name} does not exist")
        elif not _has_current_pods(workloads[0], updated_field):
            problems.append(f"{resource.kind} {name} has no pod of its current version")
    pods = [
        pod
        for pod in (await api.list(resources.PODS, _NAMESPACE, label_selector=_pod_selector(driver))).items
        if not is_deleting(pod)
        and pod["spec"].get("nodeName") in nodes
        # An evicted pod stays next to its replacement.
        and pod["status"].get("phase") not in ("Failed", "Succeeded")
    ]
    problems += [
        explain(pod) or f"pod {name_of(pod)} on {pod['spec']['nodeName']} is not ready"
        for pod in pods
        if not _is_ready(pod)
    ]
    if not any(labels_of(pod)["app"] == driver.controller for pod in pods):
        problems.append(f"no control-plane node has a pod of {driver.controller}")
    registered_nodes = {
        name_of(csi_node)
        for csi_node in (await api.list(resources.CSI_NODES)).items
        if any(entry["name"] == driver.name for entry in csi_node["spec"].get("drivers") or ())
    }
    unregistered_nodes = sorted(set(nodes) - registered_nodes)
    return [*problems, *(f"it has not registered with the kubelet of {node}" for node in unregistered_nodes)]


def _pod_selector(driver: interface.Driver) -> str:
    return f"app in ({driver.controller},{driver.node})"


def _has_current_pods(workload: Object, updated_field: str) -> bool:
    """Return whether a rollout has begun. Until then, the pods of an older version would pass for ready."""
    status = workload.get("status") or {}
    is_observed = status.get("observedGeneration", 0) >= workload["metadata"]["generation"]
    return bool(is_observed and status.get(updated_field))


def _is_ready(pod: Object) -> bool:
    conditions = pod["status"].get("conditions") or ()
    return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)
