"""Finds the unneeded nodes of pools and tracks how long they have been unneeded.

Source: k8s.io/autoscaler/cluster-autoscaler/core/scaledown (eligibility, planner, unneeded).
"""

from collections.abc import Mapping, Sequence

import msgspec

from control_plane.api import v1
from control_plane.api.meta import annotations_of, is_condition_true, labels_of, name_of
from control_plane.api.node_storage import NODE_LABEL
from control_plane.scheduler.pod_info import PodInfo, parse
from control_plane.scheduler.preemption import PdbState, parse_pdbs
from control_plane.services.cluster_autoscaler import devices, drainability
from control_plane.services.cluster_autoscaler.messages import Options, Pool, Request
from control_plane.services.cluster_autoscaler.simulation import Cluster, Simulation

DISABLED = "cluster-autoscaler.kubernetes.io/scale-down-disabled"
_MAX_EMPTY_BULK_DELETE = 10


class UnneededNode(msgspec.Struct, frozen=True):
    """A removable node and the pods that would be rescheduled."""

    name: str
    since: float
    utilization: float
    pods: tuple[v1.Pod, ...] = ()


class ScaleDownPlan(msgspec.Struct, frozen=True):
    """The unneeded nodes in removal order, and the reasons why other nodes are ``kept``."""

    unneeded: tuple[UnneededNode, ...] = ()
    kept: dict[str, str] = {}


def find_unneeded_nodes(
    simulation: Simulation, cluster: Cluster, request: Request, before: Mapping[str, float], now: float
) -> ScaleDownPlan:
    """Finds the unneeded nodes. ``before`` says when each became unneeded, in seconds like ``now``.

    Each one is removed from the simulation, so that later candidates do not rely on its capacity.
    """
    nodes = {name_of(node): node for node in cluster.nodes}
    pdbs = parse_pdbs(cluster.budgets)
    pods: dict[str, list[v1.Pod]] = {}
    for pod in cluster.pods:
        pods.setdefault(str(pod["spec"].get("nodeName") or ""), []).append(pod)
    removable_by_pool = {pool.name: len(pool.nodes) - pool.min for pool in request.pools}
    candidates = [
        (_node_utilization(simulation, nodes[name]), name, pool)
        for pool in request.pools
        for name in pool.nodes
        if name in nodes
    ]
    volume_nodes = {labels_of(volume).get(NODE_LABEL) for volume in cluster.volumes.list_pvs()}
    unneeded_nodes, unremovable_nodes = [], {}
    for utilization, name, pool in sorted(candidates, key=lambda item: item[:2]):
        pods_to_move = [
            pod for pod in pods.get(name, ()) if not drainability.needs_no_rescheduling(pod, request.options)
        ]
        reason = (
            _exclusion_reason(nodes[name], utilization, request.options)
            or ("has persistent volumes on its disk" if name in volume_nodes else "")
            or _min_size_reason(pool, removable_by_pool)
            or _eviction_block_reason(pods_to_move, pdbs, request.options)
            or _simulate_node_removal(simulation, nodes[name], pods_to_move)
        )
        if reason:
            unremovable_nodes[name] = reason
            continue
        removable_by_pool[pool.name] -= 1
        unneeded_nodes.append(UnneededNode(name, before.get(name, now), utilization, tuple(pods_to_move)))
    return ScaleDownPlan(tuple(unneeded_nodes), unremovable_nodes)


def select_nodes_to_remove(plan: ScaleDownPlan, request: Request, now: float) -> tuple[UnneededNode, ...]:
    """Returns the nodes to remove now: a batch of empty nodes, or else a single node."""
    options = request.options
    too_early = request.since_add is not None and request.since_add < options.scale_down_delay_after_add
    if too_early or not options.scale_down_enabled:
        return ()
    expired_nodes = [
        candidate for candidate in plan.unneeded if now - candidate.since >= options.scale_down_unneeded_time
    ]
    empty_nodes = [candidate for candidate in expired_nodes if not candidate.pods]
    return tuple(empty_nodes[:_MAX_EMPTY_BULK_DELETE] or expired_nodes[:1])


def _node_utilization(simulation: Simulation, node: v1.Node) -> float:
    """Returns the highest requested fraction of the node's GPUs, or else of its CPU, memory and devices."""
    table = simulation.table
    row = table.row_by_node_name[name_of(node)]

    def requested_fraction(resource: str) -> float:
        total = int(table.allocatable[resource][row])
        return int(table.requested_resources[resource][row]) / total if total else 1.0

    present = list(devices.of(node))
    return max(map(requested_fraction, [*filter(devices.is_gpu, present)] or ["cpu", "memory", *present]))


def _exclusion_reason(node: v1.Node, utilization: float, options: Options) -> str:
    if annotations_of(node).get(DISABLED) == "true":
        return f"has the annotation {DISABLED}"
    if not is_condition_true(node, "Ready"):
        return "is not ready"
    if utilization >= options.scale_down_utilization_threshold:
        return f"{utilization:.0%} requested"
    return ""


def _min_size_reason(pool: Pool, removable_by_pool: Mapping[str, int]) -> str:
    return "" if removable_by_pool[pool.name] > 0 else f"pool {pool.name} is at its minimum size, {pool.min}"


def _eviction_block_reason(pods_to_move: Sequence[v1.Pod], pdbs: Sequence[PdbState], options: Options) -> str:
    """Returns why the pods cannot be evicted. If they can, charges the evictions to their PDBs."""
    pdb_copies = [msgspec.structs.replace(pdb) for pdb in pdbs]
    for pod in pods_to_move:
        info = parse(pod)
        covering_pdbs = [pdb for pdb in pdb_copies if pdb.covers_pod(info)]
        if reason := drainability.blocking_reason(pod, options, has_budget=bool(covering_pdbs)):
            return reason
        for pdb in covering_pdbs:
            pdb.allowed -= 1
            if pdb.allowed < 0:
                return (
                    f"{info.namespace}/{info.name} has a PodDisruptionBudget that does not allow its eviction"
                )
    for pdb, pdb_copy in zip(pdbs, pdb_copies, strict=True):
        pdb.allowed = pdb_copy.allowed
    return ""


def _simulate_node_removal(simulation: Simulation, node: v1.Node, pods_to_move: Sequence[v1.Pod]) -> str:
    """Simulates removing the node and rescheduling its pods. Rolls back if a pod does not fit."""
    table, name = simulation.table, name_of(node)
    table.remove_node(name)
    placed_pods: list[PodInfo] = []
    for pod in pods_to_move:
        info = parse({**pod, "spec": {**pod["spec"], "nodeName": ""}})
        table.remove_pod(info.uid)
        if not simulation.place_pod(info):
            simulation.remove_pods(placed_pods)
            table.set_node(node)
            for moving_pod in pods_to_move:
                table.add_pod(parse(moving_pod), name)
            return f"{info.namespace}/{info.name} does not fit on any other node"
        placed_pods.append(info)
    return ""
