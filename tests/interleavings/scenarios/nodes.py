"""Scenarios of the node controllers and of the kubelet's API side."""

from control_plane.dev.simulation.nodes import LOST, STATE_ANNOTATION
from tests.interleavings.cluster import KUBELETS, KUBELETS_WITH_HEARTBEATS, NODE_STATUS
from tests.interleavings.scenarios.manifests import node, pod
from tests.interleavings.user import User, scenario

_HEARTBEATS = "leases|Lease/"


@scenario("node-ipam-controller")
async def pod_cidrs(user: User):
    await user.create(node("a"), node("b"))
    await user.wait()
    await user.delete("Node/a")
    await user.create(node("c"))
    user.expect("Node", "spec.podCIDR", lambda cidrs: len(cidrs) == 2 and all(cidrs))


@scenario("ttl-controller")
async def node_ttl(user: User):
    await user.create(node("a"))
    user.expect("Node/a", "metadata annotations node.alpha.kubernetes.io/ttl", "0")


@scenario("node-lifecycle-controller", others=(KUBELETS_WITH_HEARTBEATS,), periodic=_HEARTBEATS)
async def node_lost_and_back(user: User):
    await user.given(node("b"))
    await user.create(node("a"), pod("p"))
    await user.wait()
    await user.change("Node/a", metadata={"annotations": {STATE_ANNOTATION: LOST}})
    await user.wait(70)
    await user.change("Node/a", metadata={"annotations": {STATE_ANNOTATION: None}})
    user.expect("Node", "spec.taints", [None, None])
    user.expect("Pod/p", "status.conditions.Ready.status", "True")


@scenario("node-lifecycle-controller", others=(KUBELETS_WITH_HEARTBEATS,), periodic=_HEARTBEATS)
async def node_cordoned(user: User):
    await user.create(node("a"))
    await user.wait()
    await user.change("Node/a", spec={"unschedulable": True})
    user.expect("Node/a", "spec.taints.0.key", "node.kubernetes.io/unschedulable")


@scenario("taint-eviction-controller", others=(KUBELETS,))
async def taint_eviction(user: User):
    tolerations = [{"key": "broken", "operator": "Exists"}]
    await user.given(pod("tolerant", tolerations=tolerations))
    await user.create(
        node("a"), pod("p", tolerations=[{**tolerations[0], "effect": "NoExecute", "tolerationSeconds": 3}])
    )
    await user.wait()
    await user.change("Node/a", spec={"taints": [{"key": "broken", "effect": "NoExecute"}]})
    user.expect("Pod", "metadata.name", ["tolerant"])


@scenario("node-lifecycle-controller", others=(KUBELETS_WITH_HEARTBEATS,), periodic=_HEARTBEATS)
async def node_tainted_by_two(user: User):
    """Taints are one list, so the controller must not overwrite the administrator's."""
    await user.create(node("a"))
    taints = [{"key": "mine", "effect": "NoSchedule"}]
    for spec in ({"unschedulable": True}, {"taints": taints}, {"unschedulable": None}):
        await user.wait()
        await user.change("Node/a", spec=spec)
    user.expect("Node/a", "spec.taints", taints)


@scenario(KUBELETS, periodic=_HEARTBEATS)
async def kubelet_runs_and_stops_pod(user: User):
    await user.given(node("a"))
    await user.create(pod("stays"), pod("goes"))
    await user.wait()
    await user.delete("Pod/goes")
    user.expect("Pod/stays", "status.conditions.Ready.status", "True")
    user.expect_gone("Pod/goes")


@scenario(KUBELETS, periodic=_HEARTBEATS)
async def kubelet_finishes_pod(user: User):
    await user.given(node("a"))
    await user.create(pod("p", does="run=2s,exit=1", restartPolicy="Never"))
    user.expect("Pod/p", "status.phase", "Failed")


@scenario(KUBELETS_WITH_HEARTBEATS, periodic=_HEARTBEATS)
async def kubelet_lease(user: User):
    await user.create(node("a"))
    user.expect("Lease/a", "metadata.ownerReferences.0.uid", lambda uid: uid == user.owner("Node/a")["uid"])


@scenario(NODE_STATUS, periodic="nodes/status|status.conditions.DiskPressure.lastHeartbeatTime")
async def kubelet_node_status(user: User):
    await user.delete("Node/a")
    user.restart()
    await user.wait(30)
    unknown = {"type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown"}
    await user.change("Node/a", "status", status={"conditions": [unknown]})
    user.expect("Node/a", "status.conditions.Ready.status", "True")
