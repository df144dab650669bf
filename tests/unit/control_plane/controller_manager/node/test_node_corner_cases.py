"""Corner cases of the node lifecycle, taint eviction and node IPAM controllers."""

import pytest

from control_plane.api import errors
from control_plane.api.meta import get_condition, is_deleting, labels_of
from control_plane.api.resources import EVENTS, NODES, PODS
from control_plane.controller_manager.node import zone_eviction_rate
from control_plane.controller_manager.node.ipam import NodeIpamController
from control_plane.controller_manager.node.lifecycle import NodeLifecycleController
from control_plane.controller_manager.node.taint_eviction import TaintEvictionController
from tests.support import builders
from tests.unit.control_plane.controller_manager.world import World

DELETED = "2026-01-01T00:00:00Z"
TAINTS = [{"key": "maintenance", "effect": "NoExecute"}]


def node(name, ready="True", spec=None, **metadata):
    status = {"conditions": [{"type": "Ready", "status": ready}]}
    return {"metadata": {"name": name, **metadata}, "spec": spec or {}, "status": status}


def pod(name, tolerations=(), **metadata):
    return builders.pod(
        name, "ns", metadata=metadata, nodeName="n", tolerations=list(tolerations), ready=True
    )


async def advance_clock(world, seconds):
    for _ in range(seconds // 5):
        await world.clock.advance(5)


async def test_beta_os_and_arch_labels_follow_the_stable_ones():
    world = World()
    stable = {"kubernetes.io/os": "linux", "kubernetes.io/arch": "arm64"}
    world.store(NODES, node("n", labels={**stable, "beta.kubernetes.io/arch": "amd64"}))
    async with world.running(NodeLifecycleController):
        beta = {f"beta.{key}": value for key, value in stable.items()}
        assert labels_of(world.find(NODES, "n", "")) == stable | beta


def test_beta_zone_labels_take_precedence():
    beta = node("a", labels={"failure-domain.beta.kubernetes.io/zone": "x", zone_eviction_rate.ZONE: "y"})
    stable = node("b", labels={zone_eviction_rate.ZONE: "x"})
    assert zone_eviction_rate.zone_of(beta) == zone_eviction_rate.zone_of(stable)


async def test_not_ready_node_without_pods_gets_event_with_its_uid():
    world = World(node_monitor_grace_period=10.0)
    world.store(NODES, node("n", uid="node-uid"))
    async with world.running(NodeLifecycleController):
        await advance_clock(world, 30)
        uids = {event["reason"]: event["involvedObject"]["uid"] for event in world.all(EVENTS)}
        assert uids == {"RegisteredNode": "node-uid", "NodeNotReady": "node-uid"}


async def test_failed_pod_update_does_not_block_marking_others_not_ready():
    class RejectingWorld(World):
        async def patch(self, resource, name, *args, **options):
            if name == "a":
                raise errors.forbidden("pods", name, "denied by a webhook")
            return await super().patch(resource, name, *args, **options)

    world = RejectingWorld(node_monitor_grace_period=10.0)
    world.store(NODES, node("n"))
    for name in "abcdefgh":
        world.store(PODS, pod(name))
    async with world.running(NodeLifecycleController):
        await advance_clock(world, 30)
        assert {get_condition(world.find(PODS, name), "Ready")["status"] for name in "bcdefgh"} == {"False"}


async def test_a_node_that_never_reported_does_not_count_as_ready():
    world = World()
    world.store(NODES, node("lost", "Unknown"))
    world.store(NODES, {"metadata": {"name": "new"}, "spec": {}})
    async with world.running(NodeLifecycleController):
        assert [taint["effect"] for taint in world.find(NODES, "lost", "")["spec"]["taints"]] == [
            "NoSchedule"
        ]


async def test_nodes_get_a_new_grace_period_after_a_full_disruption():
    world = World(node_monitor_grace_period=40.0)
    for name in "ab":
        world.store(NODES, node(name, "False"))
    async with world.running(NodeLifecycleController):
        await advance_clock(world, 30)
        await world.patch(NODES, "a", {"status": node("a")["status"]})
        await advance_clock(world, 30)
        assert get_condition(world.find(NODES, "b", ""), "Ready")["status"] == "False"


async def test_a_recreated_pod_gets_its_own_toleration_period():
    world = World()
    tolerations = [{"operator": "Exists", "tolerationSeconds": 60}]
    world.store(NODES, node("n", spec={"taints": TAINTS}))
    world.store(PODS, pod("p", tolerations))
    async with world.running(TaintEvictionController):
        await advance_clock(world, 50)
        await world.delete_and_settle(PODS, "p")
        world.store(PODS, pod("p", tolerations), "ADDED")
        await advance_clock(world, 30)
        assert not is_deleting(world.find(PODS, "p"))
        await advance_clock(world, 40)
        assert is_deleting(world.find(PODS, "p"))


async def test_a_terminating_pod_on_a_tainted_node_becomes_a_disruption_target():
    world = World()
    world.store(NODES, node("n", spec={"taints": TAINTS}))
    world.store(PODS, pod("p", deletionTimestamp=DELETED, finalizers=["example.com/hold"]))
    async with world.running(TaintEvictionController):
        assert get_condition(world.find(PODS, "p"), "DisruptionTarget")["reason"] == "DeletionByTaintManager"


async def test_terminating_node_gets_no_pod_cidr():
    world = World(cluster_cidr="10.244.0.0/16")
    world.store(NODES, node("n", deletionTimestamp=DELETED, finalizers=["example.com/hold"]))
    async with world.running(NodeIpamController):
        assert world.find(NODES, "n", "")["spec"] == {}


@pytest.mark.parametrize("stored_cidr", ["10.244.0.1/24", "010.244.000.0/24"])
async def test_node_ipam_accepts_cidrs_with_host_bits_or_leading_zeros(stored_cidr):
    world = World(cluster_cidr="10.244.0.1/16")
    world.store(NODES, node("old", spec={"podCIDR": stored_cidr}))
    world.store(NODES, node("new"))
    async with world.running(NodeIpamController):
        assert world.find(NODES, "new", "")["spec"]["podCIDR"] == "10.244.1.0/24"


async def test_failed_pod_cidr_assignment_records_event():
    def fail(request):
        if request == "patch nodes":
            raise errors.forbidden("nodes", "n", "denied")

    world = World(cluster_cidr="10.244.0.0/16")
    world.store(NODES, node("n"))
    world.fail = fail
    async with world.running(NodeIpamController):
        assert "CIDRAssignmentFailed" in world.events()


async def test_the_startup_grace_period_begins_when_the_node_is_created():
    world = World()
    world.store(NODES, {"metadata": {"name": "n", "creationTimestamp": "2020-01-01T00:00:00Z"}})
    async with world.running(NodeLifecycleController):
        await advance_clock(world, 5)
        assert (get_condition(world.find(NODES, "n", ""), "Ready") or {})["status"] == "Unknown"


OLD_TAINTS = [{**TAINTS[0], "timeAdded": "2025-12-31T23:59:00Z"}]
TOLERATION = {"key": "maintenance", "operator": "Exists", "tolerationSeconds": 100}


async def test_new_taint_with_old_time_added_gets_full_toleration_seconds():
    world = World()
    world.store(NODES, node("n"))
    world.store(PODS, pod("p", [TOLERATION], creationTimestamp="2020-01-01T00:00:00Z"))
    async with world.running(TaintEvictionController):
        world.store(NODES, {**world.find(NODES, "n", ""), "spec": {"taints": OLD_TAINTS}})
        await advance_clock(world, 95)
        assert not is_deleting(world.find(PODS, "p"))
        await advance_clock(world, 10)
        assert is_deleting(world.find(PODS, "p"))


async def test_zone_that_recovers_from_a_partial_disruption_gets_its_normal_eviction_rate_back():
    world = World(large_cluster_size_threshold=0, node_monitor_grace_period=1000)
    for name in "abcde":
        world.store(NODES, node(name, "True" if name == "e" else "False"))

    def tainted():
        taints = [taint for item in world.all(NODES) for taint in item["spec"].get("taints") or ()]
        return sum(taint["effect"] == "NoExecute" for taint in taints)

    async with world.running(NodeLifecycleController):
        await advance_clock(world, 20)
        assert tainted() == 1
        for name in "fghi":
            world.store(NODES, node(name))
        await advance_clock(world, 30)
        assert tainted() == 4
