"""Changes one node after another: cordons it, moves its pods away, changes it and uncordons it.

The node that is being changed has an annotation, so any admin host can continue with it. Upgrades use
another one, because every rollout uncordons their nodes, and a change may include a rollout.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import NODES, PODS
from control_plane.client import rest
from kubeforge import api_session, errors, progress
from kubeforge.config import runtimes
from kubeforge.images import cri
from kubeforge.inventory import model
from kubeforge.migrations import interface
from kubeforge.rollout import draining
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states
from kubeforge.workloads import controllers, drain, eviction

ANNOTATION = drain.MIGRATION_ANNOTATION
READY_SECONDS = 300.0
_AGAIN = "run kubeforge up again, which continues with that node"
_STOP_SANDBOXES = """
import asyncio, sys
from control_plane.node.kubelet.cri.client import RuntimeClient

def grace_seconds(container):  # The script has two minutes.
    return min(90, int(container.annotations.get("io.kubernetes.pod.terminationGracePeriod", "30")))

async def stop_pod(client, namespace, name):
    labels = {"io.kubernetes.pod.namespace": namespace, "io.kubernetes.pod.name": name}
    for sandbox in await client.list_pod_sandboxes(labels):
        containers = [item for item in await client.list_containers() if item.pod_sandbox_id == sandbox.id]
        await asyncio.gather(*(client.stop_container(item.id, grace_seconds(item)) for item in containers))
        await client.stop_pod_sandbox(sandbox.id)

async def main(endpoint, *keys):
    client = RuntimeClient(endpoint)
    try:
        await asyncio.gather(*(stop_pod(client, *key.split("/")) for key in keys))
    finally:
        await client.close()

asyncio.run(main(*sys.argv[1:]))
"""

_API_HINT = "check the cluster with kubeforge status, and run kubeforge up again"


class NodeChange(msgspec.Struct, frozen=True, kw_only=True):
    """What happens to each node.

    `is_due` selects the Nodes that have not been changed, and `is_outdated` the pods that have to be
    replaced. `apply` gets a node's name, and so does `finish` once its pods have been replaced. Both must be
    safe to repeat.

    If `old_pods_keep_working` after `apply`, a workload that cannot move, for example because of a local
    volume, keeps its other pods on the node, and they are replaced after it was uncordoned. Otherwise they
    are all evicted first, as far as their PodDisruptionBudget allows. DaemonSet pods and static pods are
    always replaced after `apply`.
    """

    is_due: Callable[[Object], bool]
    is_outdated: controllers.Selector
    apply: Callable[[str], None]
    finish: Callable[[str], None] = lambda name: None
    old_pods_keep_working: bool = False


def call[Result](
    state: states.ClusterState, requests: Callable[[rest.Client], Awaitable[Result]], hint: str = ""
) -> Result:
    """Send `requests`, which must be safe to repeat, and retry while the API is unavailable.

    Raises: errors.VerifyError.
    """
    return api_session.run(
        state, requests, hint=hint or _API_HINT, patience=api_session.Patience.LONG, repeatable=True
    )


def problems(nodes: Iterable[Object]) -> list[str]:
    """Return an error if nodes are down, because their pods could not be replaced."""
    if names := [meta.name_of(node) for node in nodes if not meta.is_condition_true(node, "Ready")]:
        return [f"these nodes are not ready: {controllers.list_names(names)}; repair or remove them"]
    return []


def risks(nodes: Iterable[Object]) -> list[str]:
    if names := [meta.name_of(node) for node in nodes if drain.is_cordoned_by_user(node)]:
        return [
            "these nodes stay cordoned, so replaced pods that can only run there will not start: "
            f"{controllers.list_names(names)}"
        ]
    return []


def change_nodes(run: interface.Run, change: NodeChange) -> None:
    """Change the nodes that are due, starting with one that an interrupted run has left.

    Raises: errors.KubeforgeError. The current node stays cordoned.
    """
    finished: set[str] = set()
    while True:
        nodes = [
            node
            for node in call(run.state, lambda api: api.list(NODES)).items
            if (_is_marked(node) or change.is_due(node)) and meta.name_of(node) not in finished
        ]
        if not nodes:
            return
        _, name = min((not _is_marked(node), meta.name_of(node)) for node in nodes)
        _NodeRun(run, change, name).finish()
        finished.add(name)


def warn_of_unmanaged_pods(
    reporter: progress.Reporter, pods: Iterable[Object], is_outdated: controllers.Selector
) -> None:
    """They started after the checks. Stopping for them would let a CI system block every run."""
    if names := [
        meta.key_of(pod)
        for pod in filter(controllers.is_running, pods)
        if is_outdated(pod) and not meta.controller_of(pod) and not controllers.is_static(pod)
    ]:
        reporter.note(
            "warning: these pods are evicted, and no controller will recreate them: "
            + ", ".join(map(str, names))
        )


def restart_static_pods(
    inventory: model.Inventory, state: states.ClusterState, node_name: str, pods: Sequence[Object]
) -> None:
    """Stop the sandboxes of static pods, so that the kubelet creates new ones. They cannot be evicted.

    Raises: ssh.Unreachable.
    """
    if not pods:
        return
    # Any pod can claim to be a mirror pod, with another pod's UID in its annotation. Its name is its own.
    keys = sorted({str(meta.key_of(pod)) for pod in pods})
    endpoint = inventory.settings.container_runtime.endpoint or runtimes.CONTAINERD
    machine = machine_of(inventory, node_name)
    with ssh.connect(machine, state.known_hosts) as client:
        ssh.run_as_root(client, machine, [cri.PYTHON, "-I", "-c", _STOP_SANDBOXES, endpoint, *keys])


def machine_of(inventory: model.Inventory, node_name: str) -> model.Machine:
    """Raises: errors.VerifyError if the inventory has no machine for the Node."""
    for machine in inventory.machines:
        if machine.name == node_name:
            return machine
    raise errors.VerifyError(
        f"the node {node_name} is not in the inventory, so it cannot be changed",
        hint="add it to the inventory or remove it from the cluster, and run kubeforge up again",
    )


def _is_marked(node: Object) -> bool:
    return ANNOTATION in meta.annotations_of(node)


class _NodeRun:
    def __init__(self, run: interface.Run, change: NodeChange, name: str) -> None:
        self._run, self._change, self._name = run, change, name

    def finish(self) -> None:
        state, change = self._run.state, self._change
        node = call(state, self._cordon)
        warn_of_unmanaged_pods(self._run.reporter, call(state, self._list_pods), self._is_outdated_here)
        if change.is_due(node):
            call(state, self._move_pods_away)
        static_pods = call(state, self._list_static_pods)
        self._report("changing the node")
        change.apply(self._name)
        call(state, self._wait_until_ready)
        # The garbage collector deletes the mirror pods of a Node that `apply` has recreated.
        static_pods += call(state, self._list_static_pods)
        restart_static_pods(self._run.inventory, state, self._name, static_pods)
        call(state, self._return_to_service)
        change.finish(self._name)
        call(
            state, lambda api: api.patch(NODES, self._name, {"metadata": {"annotations": {ANNOTATION: None}}})
        )

    def _report(self, message: str) -> None:
        self._run.reporter.step(self._name, message)

    def _is_outdated_here(self, pod: Object) -> bool:
        return pod["spec"].get("nodeName") == self._name and self._change.is_outdated(pod)

    async def _cordon(self, api: rest.Client) -> Object:
        node = await api.get(NODES, self._name)
        if not _is_marked(node):
            node = await self._wait_until_ready(api)
        self._report("cordoning")
        ending = drain.KEEP_CORDON if drain.is_cordoned_by_user(node) else drain.UNCORDON
        annotations = {ANNOTATION: ending, draining.DRAINED_ANNOTATION: None}
        return await api.patch(
            NODES, self._name, {"metadata": {"annotations": annotations}, "spec": {"unschedulable": True}}
        )

    async def _move_pods_away(self, api: rest.Client) -> None:
        has_other_node = any(
            meta.name_of(node) != self._name
            and meta.is_condition_true(node, "Ready")
            and not node["spec"].get("unschedulable")
            for node in (await api.list(NODES)).items
        )
        if self._change.old_pods_keep_working and not has_other_node:
            return
        # A pod that tolerates the cordon comes back, and must not be evicted over and over.
        uids = {meta.uid_of(pod) for pod in await self._list_pods(api) if drain.needs_eviction(pod)}
        request = eviction.Request(
            selects=lambda pod: meta.uid_of(pod) in uids and self._is_outdated_here(pod),
            stranded=eviction.Stranded.POSTPONE,
            spares_stranded=self._change.old_pods_keep_working,
            downtime=self._run.downtime,
        )
        await eviction.evict_pods(api, request, self._report)

    async def _return_to_service(self, api: rest.Client) -> None:
        ending = meta.annotations_of(await api.get(NODES, self._name)).get(ANNOTATION)
        if ending == drain.UNCORDON:
            self._report("uncordoning")
            await api.patch(NODES, self._name, {"spec": {"unschedulable": None}})
        # This also waits for the pods that needed this node, so that the next node takes no second replica.
        request = eviction.Request(
            selects=self._is_outdated_here, stranded=eviction.Stranded.ACCEPT, downtime=self._run.downtime
        )
        await eviction.evict_pods(api, request, self._report)

    async def _list_pods(self, api: rest.Client) -> list[Object]:
        return (await api.list(PODS, field_selector=f"spec.nodeName={self._name}")).items

    async def _list_static_pods(self, api: rest.Client) -> list[Object]:
        pods = filter(controllers.is_static, await self._list_pods(api))
        return [pod for pod in pods if controllers.is_running(pod) and self._is_outdated_here(pod)]

    async def _wait_until_ready(self, api: rest.Client) -> Object:
        timeout = api_session.wait_for(api, READY_SECONDS, report=self._report)
        while True:
            try:
                if meta.is_condition_true(node := await api.get(NODES, self._name), "Ready"):
                    return node
            except api_errors.StatusError as error:
                if error.code != 404:
                    raise
            timed_out = errors.VerifyError(
                f"the node {self._name} was not ready within {READY_SECONDS:.0f} s",
                hint=f"see kubeforge status; repair it and {_AGAIN}",
            )
            await timeout.sleep("waiting for the node to be ready", error=timed_out)
