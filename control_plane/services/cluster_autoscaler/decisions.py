"""One autoscaler iteration, without I/O: scale up, or else look for nodes to remove.

Source: k8s.io/autoscaler/cluster-autoscaler/core/static_autoscaler.go (RunOnce).
"""

from collections.abc import Mapping
from datetime import datetime

import msgspec

from control_plane.api.meta import is_condition_true, name_of
from control_plane.services.cluster_autoscaler import devices, scale_down, scale_up
from control_plane.services.cluster_autoscaler.messages import Request, Response
from control_plane.services.cluster_autoscaler.simulation import Cluster, Simulation

_OK_UNREADY_COUNT, _MAX_UNREADY_FRACTION = 3, 0.45


class Decision(msgspec.Struct, frozen=True):
    """The result of an iteration. ``unneeded_since`` tells the next one when each node became unneeded."""

    healthy: bool = True
    growth: scale_up.ScaleUpPlan = scale_up.ScaleUpPlan()
    shrinking: scale_down.ScaleDownPlan = scale_down.ScaleDownPlan()
    removed: tuple[scale_down.UnneededNode, ...] = ()

    @property
    def unneeded_since(self) -> dict[str, float]:
        return {node.name: node.since for node in self.shrinking.unneeded}


def decide_scaling(
    cluster: Cluster, request: Request, before: Mapping[str, float], now: datetime
) -> Decision:
    """Decides how to scale. ``before`` is the previous decision's ``since``."""
    unready_count = sum(not is_condition_true(node, "Ready") for node in cluster.nodes)
    if unready_count > max(_OK_UNREADY_COUNT, _MAX_UNREADY_FRACTION * len(cluster.nodes)):
        return Decision(healthy=False)
    if starting := devices.starting_nodes(cluster.nodes, request.pools, now):
        cluster = msgspec.structs.replace(
            cluster, nodes=[starting.get(name_of(node), node) for node in cluster.nodes]
        )
    simulation = Simulation(cluster)
    cutoff = request.options.expendable_pods_priority_cutoff
    scale_up_plan = scale_up.plan_scale_up(simulation, cluster, request.pools, cutoff, now)
    if scale_up_plan.sizes or starting:  # No pod may be moved to devices that are only expected.
        return Decision(growth=scale_up_plan)
    scale_down_plan = scale_down.find_unneeded_nodes(simulation, cluster, request, before, now.timestamp())
    return Decision(
        growth=scale_up_plan,
        shrinking=scale_down_plan,
        removed=scale_down.select_nodes_to_remove(scale_down_plan, request, now.timestamp()),
    )


def to_response(decision: Decision, request: Request) -> Response:
    """Converts a decision into actions and reasons for the provisioner."""
    if not decision.healthy:
        return Response(problem="too many nodes are not ready, so pools are not scaled")
    sizes = {pool.name: len(pool.nodes) for pool in request.pools}
    count = len(decision.growth.helped)
    first_pod = next((f"{info.namespace}/{info.name}" for info in decision.growth.helped), "")
    suffix = f" and {count - 1} more" if count > 1 else ""
    reasons = {
        name: f"{sizes[name]} -> {size} machines, for {first_pod}{suffix}"
        for name, size in decision.growth.sizes.items()
    }
    reasons |= {
        node.name: f"unneeded: {node.utilization:.0%} requested, {len(node.pods)} pods to move"
        for node in decision.removed
    }
    return Response(
        increase=dict(decision.growth.sizes),
        remove=tuple(node.name for node in decision.removed),
        why=reasons,
    )
