"""Detects unresponsive nodes from their Leases and conditions, and taints them at a limited rate.

``taint_eviction`` then evicts their pods.

Source: kubernetes pkg/controller/nodelifecycle.
"""

import asyncio
import logging
from datetime import datetime

import msgspec
from prometheus_client import Counter

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_conflict
from control_plane.api.meta import (
    Object,
    format_time,
    get_condition,
    is_condition_true,
    key_of,
    labels_of,
    metadata,
    name_of,
    parse_time,
    uid_of,
)
from control_plane.api.resources import LEASES, NODES, PODS
from control_plane.client import identity
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.client.rest import STRATEGIC, Unavailable
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.node.zone_eviction_rate import (
    ALL_ZONES,
    eviction_rate,
    health_zone_keys,
    zone_of,
)
from control_plane.controller_manager.pods import index_by_node, is_pod_ready

log = logging.getLogger(__name__)

NOT_READY = "node.kubernetes.io/not-ready"
UNREACHABLE = "node.kubernetes.io/unreachable"
LEASE_NAMESPACE = "kube-node-lease"

_EVICTIONS = Counter("node_collector_evictions", "Nodes that were tainted to evict their pods.", ["zone"])

#: (condition, status) → taint with effect NoSchedule.
CONDITION_TAINTS = {
    ("Ready", "False"): NOT_READY,
    ("Ready", "Unknown"): UNREACHABLE,
    ("MemoryPressure", "True"): "node.kubernetes.io/memory-pressure",
    ("DiskPressure", "True"): "node.kubernetes.io/disk-pressure",
    ("NetworkUnavailable", "True"): "node.kubernetes.io/network-unavailable",
    ("PIDPressure", "True"): "node.kubernetes.io/pid-pressure",
}
UNSCHEDULABLE = "node.kubernetes.io/unschedulable"
MANAGED_NO_SCHEDULE = frozenset({*CONDITION_TAINTS.values(), UNSCHEDULABLE})
MANAGED_NO_EXECUTE = frozenset({NOT_READY, UNREACHABLE})
_CONDITION_TYPES = ("Ready", "MemoryPressure", "DiskPressure", "PIDPressure")
_CONFLICT_RETRIES = 5


def taints_of(node: v1.Node) -> list[v1.Taint]:
    return list((node.get("spec") or {}).get("taints") or ())


def no_schedule_taints(node: v1.Node) -> set[str]:
    """Keys of the NoSchedule taints that a node's conditions call for."""
    taint_keys = {
        taint
        for condition in (node.get("status") or {}).get("conditions") or ()
        if (taint := CONDITION_TAINTS.get((condition["type"], condition.get("status", ""))))
    }
    if (node.get("spec") or {}).get("unschedulable"):
        taint_keys.add(UNSCHEDULABLE)
    return taint_keys


def no_execute_taint(node: v1.Node) -> str:
    """The NoExecute taint for the Ready condition; empty for a ready node."""
    ready_condition = get_condition(node, "Ready")
    if ready_condition is None:
        return ""
    return {"False": NOT_READY, "Unknown": UNREACHABLE}.get(str(ready_condition.get("status")), "")


def reconciled_taints(node: v1.Node, no_execute: str, now: datetime) -> list[v1.Taint]:
    """Returns the node's taints with the managed ones updated. Existing taints keep ``timeAdded``."""
    schedule = no_schedule_taints(node)
    no_execute_keys = {no_execute} if no_execute else set()
    result: list[v1.Taint] = []
    for taint in taints_of(node):
        key, effect = taint["key"], taint["effect"]
        if effect == "NoSchedule" and key in MANAGED_NO_SCHEDULE:
            if key not in schedule:
                continue
            schedule.discard(key)
        elif effect == "NoExecute" and key in MANAGED_NO_EXECUTE:
            if key not in no_execute_keys:
                continue
            no_execute_keys.discard(key)
        result.append(taint)
    timestamp = format_time(now)
    result.extend({"key": key, "effect": "NoSchedule", "timeAdded": timestamp} for key in sorted(schedule))
    result.extend(
        {"key": key, "effect": "NoExecute", "timeAdded": timestamp} for key in sorted(no_execute_keys)
    )
    return result


def _outdated_beta_labels(node: v1.Node) -> dict[str, str]:
    """Returns the beta OS and architecture labels that must be set to match the stable ones."""
    labels = labels_of(node)
    return {
        f"beta.{key}": labels[key]
        for key in ("kubernetes.io/os", "kubernetes.io/arch")
        if key in labels and labels.get(f"beta.{key}") != labels[key]
    }


def _zone_label(node: v1.Node) -> str:
    """Returns the zone as upstream's metrics have it, with a NUL character between region and zone."""
    region, _, zone = zone_of(node).partition(":")
    return f"{region}:\0:{zone}" if region or zone else ""


class _Health(msgspec.Struct):
    """A node's last heartbeats, and when they were observed on this controller's clock."""

    renew_time: str
    heartbeat: str
    seen_at: float


class NodeLifecycleController:
    """Marks nodes as Unknown when their heartbeats stop, and taints nodes by condition."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._options = context.options
        self._recorder = context.recorder("node-controller")
        self._node_informer: Informer[v1.Node] = context.informers.informer(NODES)
        self._lease_informer: Informer[v1.Lease] = context.informers.informer(
            LEASES, namespace=LEASE_NAMESPACE
        )
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._pod_informer.add_index("nodeName", index_by_node)
        self._node_informer.add_index("zone", health_zone_keys)
        self._node_informer.add_index(
            "unready", lambda node: [] if is_condition_true(node, "Ready") else health_zone_keys(node)
        )
        self._health_by_node: dict[str, _Health] = {}
        #: The UID of each registered node.
        self._known_node_uids: dict[str, str] = {}
        self._last_taint_time_by_zone: dict[str, float] = {}
        self._was_fully_disrupted = False
        self._controller: Controller[str] = Controller(
            "node-lifecycle-controller", self.reconcile, workers=4, clock=context.clock
        )
        self._node_informer.add_handler(
            on_add=lambda obj: self._controller.enqueue(name_of(obj)),
            on_update=lambda _, new: self._controller.enqueue(name_of(new)),
            on_delete=lambda obj: self._health_by_node.pop(name_of(obj), None),
        )

    async def run(self) -> None:
        for informer in (self._node_informer, self._lease_informer, self._pod_informer):
            await informer.wait_for_sync()
        health_monitor = Controller("node-monitor", self._monitor_node_health, workers=1, clock=self._clock)
        health_monitor.enqueue("monitor")
        async with asyncio.TaskGroup() as group:
            group.create_task(self._controller.run(), name="node-lifecycle")
            group.create_task(health_monitor.run(), name="node-monitor")

    async def _monitor_node_health(self, _: str) -> float | None:
        """Checks the heartbeats of all nodes."""
        nodes = self._node_informer.lister.list()
        self._record_added_and_removed_nodes(nodes)
        is_disrupted = self._is_fully_disrupted()
        if is_disrupted != self._was_fully_disrupted:
            self._was_fully_disrupted = is_disrupted
            log.info("no node is ready: evictions stop" if is_disrupted else "evictions can resume")
            if not is_disrupted:
                # The other kubelets get a full grace period to reconnect.
                for health in self._health_by_node.values():
                    health.seen_at = self._clock.monotonic()
            for node in nodes:
                self._controller.enqueue(name_of(node))
        for node in nodes:
            if uid_of(self._node_informer.lister.get(name_of(node)) or {}) != uid_of(node):
                continue  # It was deleted during this pass, and a new node must not get its record.
            try:
                await self._check_node_heartbeat_with_retries(node)
            except (StatusError, Unavailable) as error:
                log.warning("node %s: %s", name_of(node), error)
        return self._options.node_monitor_period

    def _record_added_and_removed_nodes(self, nodes: list[v1.Node]) -> None:
        nodes_by_name = {name_of(node): node for node in nodes}
        for name in sorted(nodes_by_name.keys() - self._known_node_uids):
            _EVICTIONS.labels(_zone_label(nodes_by_name[name]))  # A zone starts at 0.
            text = f"Node {name} event: Registered Node {name} in Controller"
            self._record_node_event(nodes_by_name[name], "RegisteredNode", text)
        for name in sorted(self._known_node_uids.keys() - nodes_by_name.keys()):
            text = f"Node {name} event: Removing Node {name} from Controller"
            self._record_node_event(
                {"metadata": {"name": name, "uid": self._known_node_uids[name]}}, "RemovingNode", text
            )
        self._known_node_uids = {name: uid_of(node) for name, node in nodes_by_name.items()}

    async def _check_node_heartbeat_with_retries(self, node: v1.Node) -> None:
        """Rereads the node after a conflict, so that other clients' writes cannot keep a lost node ready."""
        for _ in range(_CONFLICT_RETRIES):
            try:
                await self._check_node_heartbeat(node)
                return
            except StatusError as error:
                if not is_conflict(error):
                    raise
            node = await identity.reread(self._client, NODES, node)
        await self._check_node_heartbeat(node)

    async def _check_node_heartbeat(self, node: v1.Node) -> None:
        name = name_of(node)
        lease = self._lease_informer.lister.get(name, LEASE_NAMESPACE)
        renew_time = str(((lease or {}).get("spec") or {}).get("renewTime") or "")
        ready_condition = get_condition(node, "Ready")
        heartbeat = str((ready_condition or {}).get("lastHeartbeatTime") or "")
        health = self._health_by_node.get(name)
        now = self._clock.monotonic()
        if health is None and ready_condition is None and not renew_time:
            # A node that has never reported anything has been starting since its creation.
            created_at = metadata(node).get("creationTimestamp")
            age = (self._clock.now() - parse_time(created_at)).total_seconds() if created_at else 0.0
            health = self._health_by_node[name] = _Health(renew_time, heartbeat, now - age)
        if health is None or health.renew_time != renew_time or health.heartbeat != heartbeat:
            self._health_by_node[name] = _Health(renew_time, heartbeat, now)
            return
        grace = self._options.node_monitor_grace_period
        if now - health.seen_at <= (
            grace if ready_condition is not None else self._options.node_startup_grace_period
        ):
            return
        if ready_condition is not None and ready_condition.get("status") == "Unknown":
            await self._mark_pods_not_ready(node)
            return
        if await self._fetch_lease_renew_time(name) not in (renew_time, ""):
            log.warning("node %s: the cached Lease is out of date, so the node is not marked as lost", name)
            return
        await self._mark_node_unknown(node)

    async def _fetch_lease_renew_time(self, name: str) -> str:
        """Reads the node's Lease from the API server, so that a stalled watch cannot evict healthy nodes.

        Source: the NodeControllerLeaseCircuitBreaker feature gate.
        """
        try:
            lease = await self._client.get(LEASES, name, LEASE_NAMESPACE)
        except StatusError as error:
            if error.code != 404:
                raise
            return ""
        return str((lease.get("spec") or {}).get("renewTime") or "")

    async def _mark_node_unknown(self, node: v1.Node) -> None:
        """Sets the kubelet's conditions on an unresponsive node to Unknown."""
        now = format_time(self._clock.now())
        conditions_by_type = {
            item["type"]: item for item in (node.get("status") or {}).get("conditions") or ()
        }
        changed_conditions: list[v1.NodeCondition] = []
        for condition_type in _CONDITION_TYPES:
            current_condition = conditions_by_type.get(condition_type)
            if current_condition is None:
                changed_conditions.append(
                    {
                        "type": condition_type,
                        "status": "Unknown",
                        "reason": "NodeStatusNeverUpdated",
                        "message": "Kubelet never posted node status.",
                        "lastHeartbeatTime": metadata(node).get("creationTimestamp", now),
                        "lastTransitionTime": now,
                    }
                )
            elif current_condition.get("status") != "Unknown":
                changed_conditions.append(
                    {
                        **current_condition,
                        "status": "Unknown",
                        "reason": "NodeStatusUnknown",
                        "message": "Kubelet stopped posting node status.",
                        "lastTransitionTime": now,
                    }
                )
        if changed_conditions:
            # This must not overwrite a status that the kubelet has reported in the meantime.
            version = {"resourceVersion": metadata(node)["resourceVersion"]}
            await self._client.patch(
                NODES,
                name_of(node),
                identity.patch_for(node, {"metadata": version, "status": {"conditions": changed_conditions}}),
                patch_type=STRATEGIC,
                subresource="status",
            )
        log.info("node %s is unresponsive: conditions set to Unknown", name_of(node))
        if is_condition_true(node, "Ready"):
            self._record_node_event(node, "NodeNotReady", f"Node {name_of(node)} status is now: NodeNotReady")
        await self._mark_pods_not_ready(node)

    async def _mark_pods_not_ready(self, node: v1.Node) -> None:
        """Marks an unresponsive node's pods as not ready, which removes them from their Services."""
        for pod in self._pod_informer.lister.by_index("nodeName", name_of(node)):
            if not is_pod_ready(pod):
                continue
            now = format_time(self._clock.now())
            condition: v1.PodCondition = {"type": "Ready", "status": "False", "lastTransitionTime": now}
            patch = {"metadata": {"uid": metadata(pod)["uid"]}, "status": {"conditions": [condition]}}
            key = key_of(pod)
            try:
                await self._client.patch(
                    PODS, key.name, patch, key.namespace, patch_type=STRATEGIC, subresource="status"
                )
            except StatusError as error:
                if error.code not in (404, 409):
                    # The next pass of the monitor retries it.
                    log.warning("pod %s could not be marked as not ready: %s", key, error)
                continue
            self._recorder.event(pod, "Warning", "NodeNotReady", "Node is not ready")

    def _record_node_event(self, node: v1.Node, reason: str, message: str) -> None:
        self._recorder.event(
            {"apiVersion": "v1", "kind": "Node", "name": name_of(node), "uid": uid_of(node)},
            "Normal",
            reason,
            message,
        )

    async def reconcile(self, name: str) -> float | None:
        """Syncs a node's taints with its conditions. NoExecute taints are rate-limited for each zone."""
        node = self._node_informer.lister.get(name)
        if node is None:
            return None
        desired_taint = no_execute_taint(node)
        current_keys = {taint["key"] for taint in taints_of(node) if taint["effect"] == "NoExecute"}
        requeue_after: float | None = None
        if desired_taint and self._is_fully_disrupted():
            # If no node is ready, the control plane has probably lost connectivity, so nothing is evicted.
            desired_taint, requeue_after = "", self._options.node_monitor_period
        elif desired_taint and desired_taint not in current_keys:
            # Swapping one managed taint for the other is not a new eviction, so it is not rate-limited.
            if not MANAGED_NO_EXECUTE & current_keys:
                requeue_after = self._rate_limit_delay(node)
            if requeue_after is not None:
                desired_taint = ""
        taints = reconciled_taints(node, desired_taint, self._clock.now())
        labels = _outdated_beta_labels(node)
        if labels or taints != taints_of(node):
            patch: Object = {
                "metadata": {"resourceVersion": metadata(node)["resourceVersion"]},
                "spec": {"taints": taints or None},
            }
            if labels:
                patch["metadata"]["labels"] = labels
            await self._client.patch(NODES, name, patch)
            if desired_taint and not MANAGED_NO_EXECUTE & current_keys:
                _EVICTIONS.labels(_zone_label(node)).inc()
        return requeue_after

    def _rate_limit_delay(self, node: v1.Node) -> float | None:
        """Returns the seconds until the zone's rate limit allows a taint, or None if it does now."""
        zone = zone_of(node)
        count = self._node_informer.lister.count_by_index
        rate = eviction_rate(count("zone", zone), count("unready", zone), self._options)
        if rate <= 0:
            return self._options.node_monitor_period
        now = self._clock.monotonic()
        allowed_at = self._last_taint_time_by_zone.get(zone, float("-inf")) + 1.0 / rate
        if now < allowed_at:
            # The rate rises as soon as the zone recovers.
            return min(allowed_at - now, self._options.node_monitor_period)
        self._last_taint_time_by_zone[zone] = now
        return None

    def _is_fully_disrupted(self) -> bool:
        """Returns whether no node in the cluster is ready."""
        count = self._node_informer.lister.count_by_index
        return 0 < count("unready", ALL_ZONES) == count("zone", ALL_ZONES)
