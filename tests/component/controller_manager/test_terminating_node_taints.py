"""A Node that a finalizer keeps, as Karpenter's and Rancher's do, still gets the taints of its conditions."""

from control_plane.api.resources import NODES
from tests.component.controller_manager.manager import Cluster


async def test_a_terminating_node_is_tainted_when_it_is_cordoned(cluster: Cluster) -> None:
    await cluster.client.create(NODES, {"metadata": {"name": "held", "finalizers": ["example.com/drain"]}})
    await cluster.client.delete(NODES, "held")
    await cluster.client.patch(NODES, "held", {"spec": {"unschedulable": True}})

    def is_tainted(node: dict) -> bool:
        return any(taint["key"].endswith("/unschedulable") for taint in node["spec"].get("taints") or ())

    await cluster.wait_for_object(NODES, "held", is_tainted)
