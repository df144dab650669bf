"""Sets the labels and taints of Nodes, without letting Kubernetes stop a workload's pods at once.

A new NoExecute taint deletes pods regardless of their PDBs, and so does a label that a DaemonSet no longer
matches. So a taint of our own keeps new pods away first, and those pods are evicted. One patch then replaces
it with the inventory's labels and taints. Any later run does that too, whatever the inventory says by then.

The coroutines raise rest.Unavailable and api_errors.StatusError.
"""

import functools
from collections.abc import Callable, Iterable

from control_plane.api import errors as api_errors
from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge.api_session import FIELD_MANAGER
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.inventory import model
from kubeforge.objects import applying, node_labeling
from kubeforge.workloads import controllers, eviction, recovery

_HINT = (
    "repair those workloads and run kubeforge up again, or undo the change in the inventory and run it. To "
    f"accept an outage, add {recovery.DOWNTIME_FLAG}, and delete the pods that a PodDisruptionBudget "
    f"protects. Until then, the taint {node_labeling.PENDING_TAINT} keeps new pods off the node"
)


async def update_without_evictions(
    api: rest.Client, inventory: model.Inventory, machine: model.Machine, node: Object
) -> tuple[Object, bool]:
    """Apply as much as stops no pod. Return the patch, and whether `update_with_evictions` has work left."""
    whole = functools.partial(node_labeling.patch, inventory, machine)
    # An interrupted run may have evicted the last pod, whose workload has yet to recover.
    if _is_pending(node) and _may_displace(node, whole(node)):
        return {}, True
    for build in (whole, functools.partial(node_labeling.opening_patch, inventory, machine)):
        if not await _displaced_pods(api, inventory, machine, node, build(node)):
            return await _patch(api, node, build), build is not whole
    return {}, True


async def update_with_evictions(
    api: rest.Client,
    inventory: model.Inventory,
    machines: Iterable[model.Machine],
    progress: Callable[[str, str], None],
    consent: Consent = NO_CONSENT,
) -> dict[str, Object]:
    """Update one Node after another, and return the patches by name.

    Raises: eviction.Stalled.
    """
    machines, patches = list(machines), {}
    # Evicted pods should avoid the nodes whose turn is yet to come, but may be unable to run anywhere else.
    for machine in machines[1:]:
        await _keep_pods_away(api, machine.name, "PreferNoSchedule")
    for machine in machines:
        await _keep_pods_away(api, machine.name, "NoSchedule")
        await _vacate(api, inventory, machine, functools.partial(progress, machine.name), consent)
        node = await api.get(resources.NODES, machine.name)
        patches[machine.name] = await _patch(
            api, node, functools.partial(node_labeling.patch, inventory, machine)
        )
    return patches


async def _vacate(
    api: rest.Client,
    inventory: model.Inventory,
    machine: model.Machine,
    report: Callable[[str], None],
    consent: Consent,
) -> None:
    node = await api.get(resources.NODES, machine.name)
    is_displaced = await _selector(
        api, inventory, machine, node, node_labeling.patch(inventory, machine, node)
    )
    if is_displaced is None:
        return
    downtime = recovery.Downtime(report, is_forceful=False) if consent.downtime else None
    # DaemonSet pods go last, because the others may need them to stop, as with a CSI driver.
    for selects in (
        lambda pod: is_displaced(pod) and not controllers.is_daemon(pod),
        lambda pod: is_displaced(pod) and controllers.is_daemon(pod),
    ):
        request = eviction.Request(
            selects=selects,
            nodes=(machine.name,),
            stranded=eviction.Stranded.ACCEPT if downtime else eviction.Stranded.WAIT,
            downtime=downtime,
            stall_seconds=eviction.STALL_SECONDS,
            doing="evicting the pods that no longer fit",
            hint=_HINT,
        )
        await eviction.evict_pods(api, request, report)


def _is_pending(node: Object) -> bool:
    return any(taint["key"] == node_labeling.PENDING_TAINT for taint in node["spec"].get("taints") or ())


def _may_displace(node: Object, patch: Object) -> bool:
    future, old_taints = node_labeling.patched(node, patch), node["spec"].get("taints") or ()
    new_effects = {taint["effect"] for taint in future["spec"]["taints"] if taint not in old_taints}
    return "NoExecute" in new_effects or "labels" in patch.get("metadata", {})


async def _selector(
    api: rest.Client, inventory: model.Inventory, machine: model.Machine, node: Object, patch: Object
) -> controllers.Selector | None:
    """Return a selector for the pods that a patch stops, or None if it cannot stop any."""
    if not _may_displace(node, patch):
        return None
    future, again = node_labeling.patched(node, patch), node_labeling.admits_pods_again(inventory, machine)
    daemon_sets = {meta.uid_of(item): item for item in (await api.list(resources.DAEMON_SETS)).items}

    def is_displaced(pod: Object) -> bool:
        owner = daemon_sets.get(controllers.workload_of(pod).uid)
        return bool(node_labeling.why_displaced(pod, node, future, daemon_set=owner, is_admitted_again=again))

    return is_displaced


async def _displaced_pods(
    api: rest.Client, inventory: model.Inventory, machine: model.Machine, node: Object, patch: Object
) -> list[Object]:
    if (is_displaced := await _selector(api, inventory, machine, node, patch)) is None:
        return []
    pods = (await api.list(resources.PODS, field_selector=f"spec.nodeName={machine.name}")).items
    return [
        pod
        for pod in pods
        if controllers.is_running(pod) and not controllers.is_static(pod) and is_displaced(pod)
    ]


async def _keep_pods_away(api: rest.Client, name: str, effect: str) -> None:
    await _patch(
        api, await api.get(resources.NODES, name), lambda node: node_labeling.pending_patch(node, effect)
    )


async def _patch(api: rest.Client, node: Object, build: Callable[[Object], Object]) -> Object:
    """Patch a Node without losing a concurrent change, and return the patch."""
    attempts_left = applying.CONFLICT_ATTEMPTS
    while patch := build(node):
        precondition = {"resourceVersion": node["metadata"]["resourceVersion"]} if "spec" in patch else {}
        request = {**patch, "metadata": patch.get("metadata", {}) | precondition}
        try:
            await api.patch(resources.NODES, meta.name_of(node), request, field_manager=FIELD_MANAGER)
            break
        except api_errors.StatusError as error:
            attempts_left -= 1
            if not api_errors.is_conflict(error) or not attempts_left:
                raise
        node = await api.get(resources.NODES, meta.name_of(node))
    return patch
