"""Keeps the status of simulated nodes and their pods up to date in the API.

By default every Node is simulated until it is deleted, whoever created it. A pod is advanced when it changes
or when its next transition is due. One heap holds the due times of all pods.
"""

from __future__ import annotations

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
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.node import admission, lease
from control_plane.node.kubelet.status import facts as status_facts
from control_plane.node.kubelet.status import generate
from control_plane.node.kubelet.status.manager import StatusManager

log = logging.getLogger(__name__)

_REGISTRATIONS: Final = 16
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
        self._client_of = client_of or (lambda _: client)
        self._lease_seconds = lease_seconds
        self._manages = manages
        self._others: set[str] = set()
        self._keeps_pods = keeps_pods
        self._client = client
        self._clock = clock
        self._rules = rules
        self._port = port
        self._node_informer: Informer[v1.Node] = informers.informer(resources.NODES)
        self._pod_informer: Informer[v1.Pod] = informers.informer(resources.PODS)
        self._recorder = EventRecorder(client, "kubelet", clock=clock, limit=100_000)
        self._nodes: dict[str, members.Node] = {}
        self._pods: dict[str, members.Pod] = {}
        self._early: dict[str, dict[str, v1.Pod]] = {}
        self._due: list[tuple[float, str]] = []
        self._sooner = asyncio.Event()
        self._group: asyncio.TaskGroup
        self._status: StatusManager

    # -- nodes

    async def register(self, machines: Iterable[nodes.Machine], cluster_network: str = "") -> None:
        """Creates the Nodes that do not exist yet.

        Raises: StatusError, Unavailable.
        """
        waiting = iter(machines)

        async def work() -> None:
            for machine in waiting:
                network = nodes.pod_network_of(machine.number, cluster_network) if cluster_network else ""
                fresh = nodes.node(machine, self._port, self._clock.now(), network)
                try:
                    await self._client.create(resources.NODES, fresh)
                except errors.StatusError as error:
                    if not errors.is_already_exists(error):
                        raise

        await asyncio.gather(*(work() for _ in range(_REGISTRATIONS)))

    async def run(self) -> None:
        """Simulates the nodes and pods until cancelled."""
        async with asyncio.TaskGroup() as group:
            self._group = group
            self._status = StatusManager(self._client, group, self._clock, lambda shown: shown)
            self._node_informer.add_handler(
                on_add=self._node_changed,
                on_update=lambda _, new: self._node_changed(new),
                on_delete=self._node_gone,
            )
            if self._keeps_pods:
                self._pod_informer.add_handler(
                    on_add=self._pod_changed,
                    on_update=lambda _, new: self._pod_changed(new),
                    on_delete=self._pod_gone,
                )
            group.create_task(self._recorder.run(), name="node-events")
            group.create_task(self._wake_pods(), name="pod-times")

    def _node_changed(self, node: v1.Node) -> None:
        name = meta.name_of(node)
        if not self._manages(node):
            self._others.add(name)
            self._early.pop(name, None)
            return
        known = self._nodes.get(name)
        if known is None:
            known = self._nodes[name] = members.Node(node, {}, set())
            for early in self._early.pop(name, {}).values():
                self._pod_changed(early)
        was_lost, known.object = known.lost, node
        if known.lost:
            if known.task is not None:
                known.task.cancel()
                known.task = known.keeper = None
            return
        if known.task is None:
            known.task = self._group.create_task(self._keep(known), name=f"node-{name}")
        if was_lost:
            for one in list(known.pods.values()):
                self._advance_pod(one)

    def _node_gone(self, node: v1.Node) -> None:
        self._others.discard(meta.name_of(node))
        known = self._nodes.pop(meta.name_of(node), None)
        if known is None:
            return
        if known.task is not None:
            known.task.cancel()
        for uid in known.pods:
            self._forget(uid)

    async def _keep(self, node: members.Node) -> None:
        """Reports the node as ready if necessary, then keeps renewing its Lease."""
        name = meta.name_of(node.object)
        while self._needs_status(node.object):
            try:
                await self._report_status(node)
                break
            except (errors.StatusError, rest.Unavailable) as error:
                log.warning("the status of node %s cannot be written: %s", name, error)
                await self._clock.sleep(1.0)
        usual = min(_MAX_LEASE, max(_LEASE_SECONDS, _LEASE_SECONDS * len(self._nodes) // _MANY_NODES))
        seconds = self._lease_seconds or usual
        node.keeper = lease.LeaseController(
            self._client_of(name), self._clock, name, seconds, lambda: meta.uid_of(node.object)
        )
        await node.keeper.run()

    def _needs_status(self, node: v1.Node) -> bool:
        """Whether the Node is not ready yet, or still has the kubelet port of another process."""
        endpoint = ((node.get("status") or {}).get("daemonEndpoints") or {}).get("kubeletEndpoint") or {}
        return not meta.is_condition_true(node, "Ready") or endpoint.get("Port", 0) != self._port

    async def _report_status(self, node: members.Node) -> None:
        told = node.object.get("status") or {}
        address = node.address or nodes.address_of(-len(self._nodes))
        given = nodes.facts(
            meta.name_of(node.object),
            address,
            told.get("capacity") or {},
            self._port,
            self._clock.now(),
            told.get("conditions") or (),
        )
        status: meta.Object = dict(nodes.status(given))
        status["addresses"] = [*status["addresses"], {"$patch": "replace"}]
        await self._client.patch(
            resources.NODES,
            meta.name_of(node.object),
            {"status": status},
            patch_type=rest.STRATEGIC,
            subresource="status",
        )

    # -- pods

    def find(self, namespace: str, name: str) -> tuple[v1.Pod, pod.SimulatedPod] | None:
        """Returns a pod with its latest status, and its simulation."""
        shown = self._pod_informer.lister.get(name, namespace)
        if shown is None or not pod_util.spec_of(shown).get("nodeName"):
            return None
        if not self._keeps_pods:
            return shown, pod.SimulatedPod(shown, str)
        known = self._pods.get(meta.uid_of(shown))
        return (known.object, known.machine) if known is not None else None

    def address_of_node(self, name: str) -> str:
        """Returns a node's IP, or an empty string for an unknown node."""
        return self._nodes[name].address if name in self._nodes else ""

    def address_of_pod(
        self, node: str, on_host: bool = False, uid: str = "", name: str = "", namespace: str = ""
    ) -> str:
        """Returns a pod's IP or allocates one, for Stages that write pod status themselves."""
        known = self._nodes.get(node)
        if known is None or on_host:
            return self.address_of_node(node)
        shown = self._pod_informer.lister.get(name, namespace)
        told = ((shown or {}).get("status") or {}).get("podIP")
        return str(told or known.new_address())

    def pods_of(self, node: str) -> list[tuple[v1.Pod, pod.SimulatedPod]] | None:
        """Returns the pods on a node, or None if the node is lost or unknown."""
        known = self._nodes.get(node)
        if known is None or known.lost:
            return None
        return [(one.object, one.machine) for one in known.pods.values()]

    async def renew_leases(self) -> None:
        """Renews the Leases of all nodes immediately."""
        await asyncio.gather(*(one.keeper.renew() for one in self._nodes.values() if one.keeper is not None))

    def behaviour_of(self, shown: v1.Pod) -> behaviour.Behaviour:
        try:
            return behaviour.of_pod(shown, self._rules)
        except ValueError as error:
            log.warning("pod %s: annotation %s: %s", pod_util.display(shown), behaviour.ANNOTATION, error)
            return behaviour.Behaviour()

    def _pod_changed(self, shown: v1.Pod) -> None:
        name = pod_util.spec_of(shown).get("nodeName")
        if not name or name in self._others:
            return
        uid = meta.uid_of(shown)
        known = self._pods.get(uid)
        if known is None:
            node = self._nodes.get(name)
            if node is None:  # The Node arrives through another watch.
                self._early.setdefault(name, {})[uid] = shown
                return
            if pod_util.is_terminal(shown) and not meta.is_deleting(shown):
                return
            known = members.Pod(shown, pod.SimulatedPod(shown, node.new_address), node)
            known.rejected = not known.machine.runtime.containers and self._reject(shown, node)
            self._pods[uid] = node.pods[uid] = known
        elif _changed(known.object, shown):
            known.object = shown
        else:  # This event is our own status update.
            known.object = shown
            self._status.observe(shown)
            return
        self._advance_pod(known)

    def _reject(self, shown: v1.Pod, node: members.Node) -> bool:
        """Fails the pod if it does not pass kubelet admission. Returns whether it was rejected."""
        others = [one.object for one in node.pods.values() if not one.machine.terminal and not one.rejected]
        allocatable = (node.object.get("status") or {}).get("allocatable") or {}
        problem = admission.check(shown, node.object, others, allocatable, _PRESSURE)
        if problem is None or meta.is_deleting(shown):
            return False
        old = shown.get("status") or {}
        self._status.set(shown, generate.rejected(shown, *problem, old, self._clock.now()))
        self._record(shown, pod.Event("Warning", *problem, ""), meta.name_of(node.object))
        return True

    def _pod_gone(self, shown: v1.Pod) -> None:
        uid = meta.uid_of(shown)
        self._early.get(pod_util.spec_of(shown).get("nodeName") or "", {}).pop(uid, None)
        known = self._pods.get(uid)
        if known is not None:
            known.node.pods.pop(uid, None)
            known.node.used.difference_update(known.machine.runtime.ips)
            self._forget(uid)

    def _forget(self, uid: str) -> None:
        if self._pods.pop(uid, None) is not None:
            self._status.forget(uid)

    def _advance_pod(self, known: members.Pod) -> None:
        if known.node.lost:
            return
        shown, machine = known.object, known.machine
        if known.rejected:
            if meta.is_deleting(shown):
                self._status.delete_when_sent(shown)
            return
        does = self.behaviour_of(shown)
        now = self._clock.now()
        wake = machine.advance(shown, does, now.timestamp())
        events, machine.events = machine.events, []
        for event in events:
            self._record(shown, event, meta.name_of(known.node.object))
        self._status.set(shown, self._status_of(known, does))
        if machine.terminal:
            known.node.used.difference_update(*(one.ips for one in machine.runtime.sandboxes))
            if meta.is_deleting(shown):
                self._status.delete_when_sent(shown)
        if wake and wake != known.wake:
            heapq.heappush(self._due, (wake, machine.runtime.uid))
            if self._due[0][0] == wake:
                self._sooner.set()
        known.wake = wake

    def _status_of(self, known: members.Pod, does: behaviour.Behaviour) -> v1.PodStatus:
        shown, machine = known.object, known.machine
        if does.ready:
            shown = _with_probes(shown)
        address = known.node.address
        return generate.pod_status(
            status_facts.Input(
                pod=shown,
                runtime=machine.runtime,
                old=self._status.get(known.object),
                probes=status_facts.Probes(machine.ready, machine.ready),
                waiting=machine.waiting,
                host_ips=(address,) if address else (),
                now=self._clock.now(),
                terminal=machine.terminal,
                ending=meta.is_deleting(shown),
                failure=machine.failure,
            )
        )

    def _record(self, shown: v1.Pod, event: pod.Event, node: str) -> None:
        about = {"apiVersion": "v1", "kind": "Pod", "metadata": shown["metadata"]}
        self._recorder.event(
            about, event.kind, event.reason, event.message, field_path=event.field, host=node
        )

    async def _wake_pods(self) -> None:
        while True:
            now = self._clock.now().timestamp()
            while self._due and self._due[0][0] <= now:
                moment, uid = heapq.heappop(self._due)
                known = self._pods.get(uid)
                if known is not None and known.wake == moment:
                    known.wake = 0.0
                    self._advance_pod(known)
            self._sooner.clear()
            await self._until_due(self._due[0][0] - now if self._due else None)

    async def _until_due(self, seconds: float | None) -> None:
        if seconds is None:
            await self._sooner.wait()
            return
        sleep = asyncio.ensure_future(self._clock.sleep(seconds))
        sooner = asyncio.ensure_future(self._sooner.wait())
        try:
            await asyncio.wait((sleep, sooner), return_when=asyncio.FIRST_COMPLETED)
        finally:
            sleep.cancel()
            sooner.cancel()


def _changed(old: v1.Pod, new: v1.Pod) -> bool:
    """Whether more than the status differs."""
    before, after = meta.metadata(old), meta.metadata(new)
    return any(
        before.get(field) != after.get(field)
        for field in ("generation", "deletionTimestamp", "annotations", "labels", "ownerReferences")
    )


def _with_probes(shown: v1.Pod) -> v1.Pod:
    """Returns the pod with a readiness probe on every container, so that rules control readiness."""
    spec = shown["spec"]
    containers: list[v1.Container] = [
        {**one, "readinessProbe": {"exec": {}}} for one in pod_util.containers(shown)
    ]
    return {**shown, "spec": {**spec, "containers": containers}}
