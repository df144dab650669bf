"""One autoscaler iteration, without I/O: scale up, or else look for nodes to remove.

Source: k8s.io/autoscaler/cluster-autoscaler/core/static_autoscaler.go (RunOnce).
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime

import msgspec

from control_plane.api.meta import is_condition_true
from control_plane.services.cluster_autoscaler import scale_down, scale_up
from control_plane.services.cluster_autoscaler.messages import Answer, Request
from control_plane.services.cluster_autoscaler.simulation import Cluster, Simulation

_UNREADY_ALLOWED, _UNREADY_PART = 3, 0.45


class Decision(msgspec.Struct, frozen=True):
    """The result of an iteration. ``since`` tells the next one when each node became unneeded."""

    healthy: bool = True
    growth: scale_up.ScaleUpPlan = scale_up.ScaleUpPlan()
    shrinking: scale_down.ScaleDownPlan = scale_down.ScaleDownPlan()
    removed: tuple[scale_down.Unneeded, ...] = ()

    @property
    def since(self) -> dict[str, float]:
        return {one.name: one.since for one in self.shrinking.unneeded}


def decide(cluster: Cluster, request: Request, before: Mapping[str, float], now: datetime) -> Decision:
    """Decides how to scale. ``before`` is the previous decision's ``since``."""
    unready = sum(not is_condition_true(node, "Ready") for node in cluster.nodes)
    if unready > max(_UNREADY_ALLOWED, _UNREADY_PART * len(cluster.nodes)):
        return Decision(healthy=False)
    simulation = Simulation(cluster)
    cutoff = request.options.expendable_pods_priority_cutoff
    growth = scale_up.decide(simulation, cluster, request.pools, cutoff, now)
    if growth.sizes:
        return Decision(growth=growth)
    found = scale_down.find(simulation, cluster, request, before, now.timestamp())
    return Decision(
        growth=growth, shrinking=found, removed=scale_down.chosen(found, request, now.timestamp())
    )


def answer(decision: Decision, request: Request) -> Answer:
    """Converts a decision into actions and reasons for the provisioner."""
    if not decision.healthy:
        return Answer(problem="too many nodes are not ready, so pools are not scaled")
    sizes = {pool.name: len(pool.nodes) for pool in request.pools}
    count = len(decision.growth.helped)
    first = next((f"{info.namespace}/{info.name}" for info in decision.growth.helped), "")
    others = f" and {count - 1} more" if count > 1 else ""
    why = {
        name: f"{sizes[name]} -> {size} machines, for {first}{others}"
        for name, size in decision.growth.sizes.items()
    }
    why |= {
        one.name: f"unneeded: {one.utilization:.0%} requested, {len(one.pods)} pods to move"
        for one in decision.removed
    }
    return Answer(
        increase=dict(decision.growth.sizes), remove=tuple(one.name for one in decision.removed), why=why
    )
