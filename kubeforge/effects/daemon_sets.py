"""Tells a DaemonSet that loses some of its nodes from one that loses all of them. No I/O."""

from collections.abc import Mapping, Sequence

from control_plane.api.meta import Object
from kubeforge.effects import nodes
from kubeforge.effects.pods import Fate
from kubeforge.effects.snapshot import Snapshot
from kubeforge.workloads import controllers


def check_remaining_nodes(
    replicas: controllers.Replicas, fates: Sequence[Fate], cluster: Snapshot, future: Mapping[str, Object]
) -> None:
    """Require consent if new labels or taints leave a DaemonSet neither a ready pod nor a new node."""
    displaced = [fate for fate in fates if fate.loses_its_node]
    if not displaced:
        return
    pod = controllers.with_daemon_placement(displaced[0].pod, replicas.controller)
    serving = {other["spec"].get("nodeName") for other in replicas.pods if cluster.is_serving(other)}
    kept = serving - {fate.pod["spec"]["nodeName"] for fate in displaced}

    def fits(node: Object | None) -> bool:
        return node is not None and not any(nodes.obstacles(pod, node))

    has_node = any(
        name in kept or (fits(node) and not fits(cluster.get("Node", "", name)))
        for name, node in future.items()
    )
    for fate in displaced:
        if has_node:
            fate.is_intended = True
        elif fate.action == "retire":
            fate.obstacle = "it would have no ready pod on any other node"
