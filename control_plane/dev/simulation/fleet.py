"""Keeps the status of simulated nodes and their pods up to date in the API.

By default every Node is simulated until it is deleted, whoever created it. A pod is advanced when it changes
or when its next transition is due. One heap holds the due times of all pods.
"""

import asyncio
import heapq
import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from control_plane.api import errors, meta, resources, v1
from control_plane.client import rest
from control_plane.client.events import EventRecorder
from control_plane.client.informer import Informer, SharedInformerFactory
from control_plane.dev.simulation import behaviour, members, nodes, pod
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.node import admission, lease
from control_plane.node.kubelet.status import facts as status_facts
from control_plane.node.kubelet.status import generate
from control_plane.node.kubelet.status.manager import StatusManager

log = logging.getLogger(__name__)

_CONCURRENT_REGISTRATIONS: Final = 16
_LEASE_SECONDS: Final = 40
#: Above this many nodes, Leases are renewed less often to limit the load on the API server.
_MANY_NODES: Final = 100
_MAX_LEASE: Final = 160
_PRESSURE: Final = {"MemoryPressure": False, "DiskPressure": False, "PIDPressure": False}


class Fleet:
    """Acts as the kubelet of all simulated nodes.

    ``rules`` sets pod behaviour. ``port`` serves logs and exec for all nodes (0 for none). ``keeps_pods`` is
    False if something else writes pod status. ``manages`` selects the simulated Nodes in a cluster that also
    has real ones. With ``lease_seconds`` 0, the lease duration grows with the node count. ``client_of``
    returns a separate client for a node's Lease.
    """

    def __init__(
        self,
        client: rest.Client,
        informers: SharedInformerFactory,
        clock: Clock,
        rules: Sequence[behaviour.Rule] = (),
        *,
        port: int = 0,
        keeps_pods: bool = True,
        manages: Callable[[v1.Node], bool] = lambda _: True,
        lease_seconds: int = 0,
        client_of: Callable[[str], rest.Client] | None = None,
    ) -> None:
        self._client_for_node = client_of or (lambda _: client)
        self._lease_seconds = lease_seconds
        self._manages_node = manages
        self._unmanaged_nodes: set[str] = set()
        self._manages_pod_status = keeps_pods
        self._client = client
        self._clock = clock
        self._behaviour_rules = rules
        self._kubelet_port = port
        self._node_informer: Informer[v1.Node] = informers.informer(resources.NODES)
        self._pod_informer: Informer[v1.Pod] = informers.informer(resources.PODS)
        self._event_recorder = EventRecorder(client, "kubelet", clock=clock, limit=100_000)
        self._nodes: dict[str, members.Node] = {}
        self._pods: dict[str, members.Pod] = {}
        self._pods_awaiting_node: dict[str, dict[str, v1.Pod]] = {}
        self._wakeup_heap: list[tuple[float, str]] = []
        self._wakeup_changed_event = asyncio.Event()
        self._task_group: asyncio.TaskGroup
        self._status_manager: StatusManager

    # -- nodes

    async def register_nodes(self, machines: Iterable[nodes.Machine], cluster_network: str = "") -> None:
        """Creates the Nodes that do not exist yet.

        Raises: StatusError, Unavailable.
        """
        pending_machines = iter(machines)

        async def register_pending_nodes() -> None:
            for machine in pending_machines:
                network = nodes.pod_cidr_for_node(machine.number, cluster_network) if cluster_network else ""
                new_node = nodes.build_node(machine, self._kubelet_port, self._clock.now(), network)
                try:
                    await self._client.create(resources.NODES, new_node)
                except errors.StatusError as error:
                    if not errors.is_already_exists(error):
                        raise

        await asyncio.gather(*(register_pending_nodes() for _ in range(_CONCURRENT_REGISTRATIONS)))

    async def run(self) -> None:
        """Simulates the nodes and pods until cancelled."""
        async with asyncio.TaskGroup() as group:
            self._task_group = group
            self._status_manager = StatusManager(self._client, group, self._clock, lambda value: value)
            self._node_informer.add_handler(
                on_add=self._on_node_changed,
                on_update=lambda _, new: self._on_node_changed(new),
                on_delete=self._on_node_deleted,
            )
            if self._manages_pod_status:
                self._pod_informer.add_handler(
                    on_add=self._on_pod_changed,
                    on_update=lambda _, new: self._on_pod_changed(new),
                    on_delete=self._on_pod_deleted,
                )
            group.create_task(self._event_recorder.run(), name="node-events")
            group.create_task(self._advance_due_pods(), name="pod-times")

    def _on_node_changed(self, node: v1.Node) -> None:
        name = meta.name_of(node)
        if not self._manages_node(node):
            self._unmanaged_nodes.add(name)
            self._pods_awaiting_node.pop(name, None)
            return
        sim_node = self._nodes.get(name)
        if sim_node is None:
            sim_node = self._nodes[name] = members.Node(node, {}, set())
            for waiting_pod in self._pods_awaiting_node.pop(name, {}).values():
                self._on_pod_changed(waiting_pod)
        was_lost, old_address, sim_node.object = sim_node.is_lost, sim_node.internal_ip, node
        if sim_node.is_lost:
            if sim_node.task is not None:
                sim_node.task.cancel()
                sim_node.task = sim_node.keeper = None
            return
        if sim_node.task is None:
            sim_node.task = self._task_group.create_task(self._run_heartbeats(sim_node), name=f"node-{name}")
        if was_lost or sim_node.internal_ip != old_address:
            for sim_pod in list(sim_node.pods.values()):
                self._advance_pod(sim_pod)

    def _on_node_deleted(self, node: v1.Node) -> None:
        self._unmanaged_nodes.discard(meta.name_of(node))
        sim_node = self._nodes.pop(meta.name_of(node), None)
        if sim_node is None:
            return
        if sim_node.task is not None:
            sim_node.task.cancel()
        for uid, sim_pod in sim_node.pods.items():
            self._forget_pod(uid)
            # The Node may be recreated before its pods are collected.
            self._pods_awaiting_node.setdefault(meta.name_of(node), {})[uid] = sim_pod.object

    async def _run_heartbeats(self, node: members.Node) -> None:
        """Reports the node as ready if necessary, then keeps renewing its Lease."""
        name = meta.name_of(node.object)
        while self._needs_status_update(node.object):
            try:
                await self._report_node_status(node)
                break
            except (errors.StatusError, rest.Unavailable) as error:
                log.warning("the status of node %s cannot be written: %s", name, error)
                await self._clock.sleep(1.0)
        default_seconds = min(
            _MAX_LEASE, max(_LEASE_SECONDS, _LEASE_SECONDS * len(self._nodes) // _MANY_NODES)
        )
        seconds = self._lease_seconds or default_seconds
        node.keeper = lease.LeaseController(
            self._client_for_node(name), self._clock, name, seconds, lambda: meta.uid_of(node.object)
        )
        await node.keeper.run()

    def _needs_status_update(self, node: v1.Node) -> bool:
        """Whether the Node is not ready yet, or still has the kubelet port of another process."""
        endpoint = ((node.get("status") or {}).get("daemonEndpoints") or {}).get("kubeletEndpoint") or {}
        return not meta.is_condition_true(node, "Ready") or endpoint.get("Port", 0) != self._kubelet_port

    async def _report_node_status(self, node: members.Node) -> None:
        reported_status = node.object.get("status") or {}
        address = node.internal_ip or nodes.node_address(-len(self._nodes))
        status_input = nodes.node_status_input(
            meta.name_of(node.object),
            address,
            reported_status.get("capacity") or {},
            self._kubelet_port,
            self._clock.now(),
            reported_status.get("conditions") or (),
        )
        status: meta.Object = dict(nodes.build_node_status(status_input))
        status["addresses"] = [*status["addresses"], {"$patch": "replace"}]
        await self._client.patch(
            resources.NODES,
            meta.name_of(node.object),
            {"status": status},
            patch_type=rest.STRATEGIC,
            subresource="status",
        )

    # -- pods

    def find_pod(self, namespace: str, name: str) -> tuple[v1.Pod, pod.SimulatedPod] | None:
        """Returns a pod with its latest status, and its simulation."""
        api_pod = self._pod_informer.lister.get(name, namespace)
        if api_pod is None or not pod_util.spec_of(api_pod).get("nodeName"):
            return None
        if not self._manages_pod_status:
            return api_pod, pod.SimulatedPod(api_pod, str)
        sim_pod = self._pods.get(meta.uid_of(api_pod))
        return (sim_pod.object, sim_pod.machine) if sim_pod is not None else None

    def address_of_node(self, name: str) -> str:
        """Returns a node's IP, or an empty string for an unknown node."""
        return self._nodes[name].internal_ip if name in self._nodes else ""

    def address_of_pod(
        self, node: str, on_host: bool = False, uid: str = "", name: str = "", namespace: str = ""
    ) -> str:
        """Returns a pod's IP or allocates one, for Stages that write pod status themselves."""
        sim_node = self._nodes.get(node)
        if sim_node is None or on_host:
            return self.address_of_node(node)
        api_pod = self._pod_informer.lister.get(name, namespace)
        reported_ip = ((api_pod or {}).get("status") or {}).get("podIP")
        return str(reported_ip or sim_node.allocate_pod_ip())

    def pods_on_node(self, node: str) -> list[tuple[v1.Pod, pod.SimulatedPod]] | None:
        """Returns the pods on a node, or None if the node is lost or unknown."""
        sim_node = self._nodes.get(node)
        if sim_node is None or sim_node.is_lost:
            return None
        return [(sim_pod.object, sim_pod.machine) for sim_pod in sim_node.pods.values()]

    async def renew_leases(self) -> None:
        """Renews the Leases of all nodes immediately."""
        await asyncio.gather(
            *(node.keeper.renew() for node in self._nodes.values() if node.keeper is not None)
        )

    def behaviour_of(self, api_pod: v1.Pod) -> behaviour.Behaviour:
        try:
            return behaviour.behaviour_for_pod(api_pod, self._behaviour_rules)
        except ValueError as error:
            log.warning(
                "pod %s: annotation %s: %s", pod_util.format_pod(api_pod), behaviour.ANNOTATION, error
            )
            return behaviour.Behaviour()

    def _on_pod_changed(self, api_pod: v1.Pod) -> None:
        name = pod_util.spec_of(api_pod).get("nodeName")
        if not name or name in self._unmanaged_nodes:
            return
        uid = meta.uid_of(api_pod)
        sim_pod = self._pods.get(uid)
        if sim_pod is None:
            node = self._nodes.get(name)
            if node is None:  # The Node arrives through another watch.
                self._pods_awaiting_node.setdefault(name, {})[uid] = api_pod
                return
            if pod_util.is_terminal(api_pod) and not meta.is_deleting(api_pod):
                return
            sim_pod = members.Pod(api_pod, pod.SimulatedPod(api_pod, node.allocate_pod_ip), node)
            sim_pod.rejected = not sim_pod.machine.runtime_status.containers and self._reject_if_inadmissible(
                api_pod, node
            )
            self._pods[uid] = node.pods[uid] = sim_pod
        elif _has_non_status_change(sim_pod.object, api_pod):
            sim_pod.object = api_pod
        else:  # This event is our own status update.
            sim_pod.object = api_pod
            self._status_manager.observe_pod_update(api_pod)
            return
        self._advance_pod(sim_pod)

    def _reject_if_inadmissible(self, api_pod: v1.Pod, node: members.Node) -> bool:
        """Fails the pod if it does not pass kubelet admission. Returns whether it was rejected."""
        other_pods = [
            sim_pod.object
            for sim_pod in node.pods.values()
            if not sim_pod.machine.is_terminal and not sim_pod.rejected
        ]
        allocatable = (node.object.get("status") or {}).get("allocatable") or {}
        problem = admission.check(api_pod, node.object, other_pods, allocatable, _PRESSURE)
        if problem is None or meta.is_deleting(api_pod):
            return False
        old_status = api_pod.get("status") or {}
        self._status_manager.set_pod_status(
            api_pod, generate.rejected_status(api_pod, *problem, old_status, self._clock.now())
        )
        self._record_event(api_pod, pod.Event("Warning", *problem, ""), meta.name_of(node.object))
        return True

    def _on_pod_deleted(self, api_pod: v1.Pod) -> None:
        uid = meta.uid_of(api_pod)
        self._pods_awaiting_node.get(pod_util.spec_of(api_pod).get("nodeName") or "", {}).pop(uid, None)
        sim_pod = self._pods.get(uid)
        if sim_pod is not None:
            sim_pod.node.pods.pop(uid, None)
            sim_pod.node.used.difference_update(sim_pod.machine.runtime_status.ips)
            self._forget_pod(uid)

    def _forget_pod(self, uid: str) -> None:
        if self._pods.pop(uid, None) is not None:
            self._status_manager.forget(uid)

    def _advance_pod(self, sim_pod: members.Pod) -> None:
        if sim_pod.node.is_lost:
            return
        api_pod, machine = sim_pod.object, sim_pod.machine
        if sim_pod.rejected:
            if meta.is_deleting(api_pod):
                self._status_manager.delete_pod_after_final_status(api_pod)
            return
        pod_behaviour = self.behaviour_of(api_pod)
        now = self._clock.now()
        next_wakeup = machine.advance_to_time(api_pod, pod_behaviour, now.timestamp())
        events, machine.events = machine.events, []
        for event in events:
            self._record_event(api_pod, event, meta.name_of(sim_pod.node.object))
        self._status_manager.set_pod_status(api_pod, self._pod_status(sim_pod, pod_behaviour))
        if machine.is_terminal:
            sim_pod.node.used.difference_update(
                *(sandbox.ips for sandbox in machine.runtime_status.sandboxes)
            )
            if meta.is_deleting(api_pod):
                self._status_manager.delete_pod_after_final_status(api_pod)
        if next_wakeup and next_wakeup != sim_pod.wake:
            heapq.heappush(self._wakeup_heap, (next_wakeup, machine.runtime_status.uid))
            if self._wakeup_heap[0][0] == next_wakeup:
                self._wakeup_changed_event.set()
        sim_pod.wake = next_wakeup

    def _pod_status(self, sim_pod: members.Pod, pod_behaviour: behaviour.Behaviour) -> v1.PodStatus:
        api_pod, machine = sim_pod.object, sim_pod.machine
        if pod_behaviour.ready:
            api_pod = _with_readiness_probes(api_pod)
        address = sim_pod.node.internal_ip
        return generate.pod_status(
            status_facts.StatusInputs(
                pod=api_pod,
                runtime=machine.runtime_status,
                old=self._status_manager.get(sim_pod.object),
                probes=status_facts.Probes(machine.ready_by_container_id, machine.ready_by_container_id),
                waiting=machine.waiting_reasons,
                host_ips=(address,) if address else (),
                now=self._clock.now(),
                terminal=machine.is_terminal,
                ending=meta.is_deleting(api_pod),
                failure=machine.failure_reason_message,
            )
        )

    def _record_event(self, api_pod: v1.Pod, event: pod.Event, node: str) -> None:
        involved_object = {"apiVersion": "v1", "kind": "Pod", "metadata": api_pod["metadata"]}
        self._event_recorder.event(
            involved_object, event.kind, event.reason, event.message, field_path=event.field, host=node
        )

    async def _advance_due_pods(self) -> None:
        while True:
            now = self._clock.now().timestamp()
            while self._wakeup_heap and self._wakeup_heap[0][0] <= now:
                due_at, uid = heapq.heappop(self._wakeup_heap)
                sim_pod = self._pods.get(uid)
                if sim_pod is not None and sim_pod.wake == due_at:
                    sim_pod.wake = 0.0
                    self._advance_pod(sim_pod)
            self._wakeup_changed_event.clear()
            await self._wait_for_next_wakeup(self._wakeup_heap[0][0] - now if self._wakeup_heap else None)

    async def _wait_for_next_wakeup(self, seconds: float | None) -> None:
        if seconds is None:
            await self._wakeup_changed_event.wait()
            return
        await tasks.wait_for_event(self._wakeup_changed_event, seconds, self._clock)


def _has_non_status_change(old: v1.Pod, new: v1.Pod) -> bool:
    """Whether more than the status differs."""
    old_metadata, new_metadata = meta.metadata(old), meta.metadata(new)
    return any(
        old_metadata.get(field) != new_metadata.get(field)
        for field in ("generation", "deletionTimestamp", "annotations", "labels", "ownerReferences")
    )


def _with_readiness_probes(api_pod: v1.Pod) -> v1.Pod:
    """Returns the pod with a readiness probe on every container, so that rules control readiness."""
    spec = api_pod["spec"]
    containers: list[v1.Container] = [
        {**container, "readinessProbe": {"exec": {}}} for container in pod_util.containers(api_pod)
    ]
    return {**api_pod, "spec": {**spec, "containers": containers}}
