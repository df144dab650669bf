"""Finds the unneeded nodes of pools and tracks how long they have been unneeded.

Source: k8s.io/autoscaler/cluster-autoscaler/core/scaledown (eligibility, planner, unneeded).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from control_plane.api import v1
from control_plane.api.meta import annotations_of, is_condition_true, labels_of, name_of
from control_plane.api.node_storage import NODE_LABEL
from control_plane.scheduler.pod_info import PodInfo, parse
from control_plane.scheduler.preemption import Budget, budgets_of
from control_plane.services.cluster_autoscaler import drainability
from control_plane.services.cluster_autoscaler.messages import Options, Pool, Request
from control_plane.services.cluster_autoscaler.simulation import Cluster, Simulation

DISABLED = "cluster-autoscaler.kubernetes.io/scale-down-disabled"
_MAX_EMPTY_BULK_DELETE = 10


class Unneeded(msgspec.Struct, frozen=True):
    """A removable node and the pods that would be rescheduled."""

    name: str
    since: float
    utilization: float
    pods: tuple[v1.Pod, ...] = ()


class ScaleDownPlan(msgspec.Struct, frozen=True):
    """The unneeded nodes in removal order, and the reasons why other nodes are ``kept``."""

    unneeded: tuple[Unneeded, ...] = ()
    kept: dict[str, str] = {}


def find(
    simulation: Simulation, cluster: Cluster, request: Request, before: Mapping[str, float], now: float
) -> ScaleDownPlan:
    """Finds the unneeded nodes. ``before`` says when each became unneeded, in seconds like ``now``.

    Each one is removed from the simulation, so that later candidates do not rely on its capacity.
    """
    nodes = {name_of(node): node for node in cluster.nodes}
    budgets = budgets_of(cluster.budgets)
    pods: dict[str, list[v1.Pod]] = {}
    for pod in cluster.pods:
        pods.setdefault(str(pod["spec"].get("nodeName") or ""), []).append(pod)
    room = {pool.name: len(pool.nodes) - pool.min for pool in request.pools}
    candidates = [
        (_utilization(simulation, name), name, pool)
        for pool in request.pools
        for name in pool.nodes
        if name in nodes
    ]
    with_volumes = {labels_of(one).get(NODE_LABEL) for one in cluster.volumes.all_volumes()}
    unneeded, kept = [], {}
    for utilization, name, pool in sorted(candidates, key=lambda one: one[:2]):
        moving = [
            pod for pod in pods.get(name, ()) if not drainability.needs_no_rescheduling(pod, request.options)
        ]
        why = (
            _excluded(nodes[name], utilization, request.options)
            or ("has persistent volumes on its disk" if name in with_volumes else "")
            or _minimum(pool, room)
            or _blocked(moving, budgets, request.options)
            or _move(simulation, nodes[name], moving)
        )
        if why:
            kept[name] = why
            continue
        room[pool.name] -= 1
        unneeded.append(Unneeded(name, before.get(name, now), utilization, tuple(moving)))
    return ScaleDownPlan(tuple(unneeded), kept)


def chosen(found: ScaleDownPlan, request: Request, now: float) -> tuple[Unneeded, ...]:
    """Returns the nodes to remove now: a batch of empty nodes, or else a single node."""
    options = request.options
    too_early = request.since_add is not None and request.since_add < options.scale_down_delay_after_add
    if too_early or not options.scale_down_enabled:
        return ()
    due = [one for one in found.unneeded if now - one.since >= options.scale_down_unneeded_time]
    empty = [one for one in due if not one.pods]
    return tuple(empty[:_MAX_EMPTY_BULK_DELETE] or due[:1])


def _utilization(simulation: Simulation, name: str) -> float:
    """Returns the requested fraction of CPU or memory, whichever is higher."""
    table = simulation.table
    row = table.index[name]

    def part(resource: str) -> float:
        whole = int(table.allocatable[resource][row])
        return int(table.requested[resource][row]) / whole if whole else 1.0

    return max(part("cpu"), part("memory"))


def _excluded(node: v1.Node, utilization: float, options: Options) -> str:
    if annotations_of(node).get(DISABLED) == "true":
        return f"has the annotation {DISABLED}"
    if not is_condition_true(node, "Ready"):
        return "is not ready"
    if utilization >= options.scale_down_utilization_threshold:
        return f"{utilization:.0%} requested"
    return ""


def _minimum(pool: Pool, room: Mapping[str, int]) -> str:
    return "" if room[pool.name] > 0 else f"pool {pool.name} is at its minimum size, {pool.min}"


def _blocked(moving: Sequence[v1.Pod], budgets: Sequence[Budget], options: Options) -> str:
    """Returns why the pods cannot be evicted. If they can, charges the evictions to their PDBs."""
    left = [msgspec.structs.replace(budget) for budget in budgets]
    for pod in moving:
        info = parse(pod)
        covering = [budget for budget in left if budget.covers(info)]
        if why := drainability.blocking_reason(pod, options, has_budget=bool(covering)):
            return why
        for budget in covering:
            budget.allowed -= 1
            if budget.allowed < 0:
                return (
                    f"{info.namespace}/{info.name} has a PodDisruptionBudget that does not allow its eviction"
                )
    for budget, after in zip(budgets, left, strict=True):
        budget.allowed = after.allowed
    return ""


def _move(simulation: Simulation, node: v1.Node, moving: Sequence[v1.Pod]) -> str:
    """Simulates removing the node and rescheduling its pods. Rolls back if a pod does not fit."""
    table, name = simulation.table, name_of(node)
    table.remove_node(name)
    placed: list[PodInfo] = []
    for pod in moving:
        info = parse({**pod, "spec": {**pod["spec"], "nodeName": ""}})
        table.remove_pod(info.uid)
        if not simulation.place(info):
            simulation.take(placed)
            table.set_node(node)
            for other in moving:
                table.add_pod(parse(other), name)
            return f"{info.namespace}/{info.name} does not fit on any other node"
        placed.append(info)
    return ""
