"""The pod eviction rate, and its cost, when many nodes are lost at once."""

import pytest

from control_plane.api.resources import LEASES, NODES
from control_plane.controller_manager.node import lifecycle, zone_eviction_rate
from tests.unit.control_plane.controller_manager.world import World


def world_with_zones(**zones: tuple[int, int]) -> World:
    """By zone: how many nodes it has, and how many of them are lost."""
    world = World(node_monitor_grace_period=3600.0)
    for zone, (count, lost_count) in zones.items():
        for number in range(count):
            ready = {"type": "Ready", "status": "Unknown" if number < lost_count else "True"}
            metadata = {"name": f"{zone}-{number}", "labels": {zone_eviction_rate.ZONE: zone}}
            world.store(NODES, {"metadata": metadata, "spec": {}, "status": {"conditions": [ready]}})
    return world


def evicted_node_zones(world: World) -> list[str]:
    """The zone of each node whose pods are evicted."""
    return sorted(
        node["metadata"]["labels"][zone_eviction_rate.ZONE]
        for node in world.all(NODES)
        if any(taint["effect"] == "NoExecute" for taint in lifecycle.taints_of(node))
    )


async def test_node_eviction_rate_depends_on_zone_health() -> None:
    world = world_with_zones(well=(10, 4), small=(10, 6), large=(60, 40))
    async with world.running(lifecycle.NodeLifecycleController):
        assert evicted_node_zones(world) == ["large", "well"]
        for _ in range(25):
            await world.clock.advance(1)
        assert evicted_node_zones(world) == ["large", "well", "well", "well"]


async def test_no_pods_are_evicted_when_all_nodes_are_not_ready() -> None:
    world = world_with_zones(a=(2, 2), b=(1, 1))
    async with world.running(lifecycle.NodeLifecycleController):
        assert evicted_node_zones(world) == []
        ready_patch = {"status": {"conditions": [{"type": "Ready", "status": "True"}]}}
        await world.patch(NODES, "b-0", ready_patch)
        await world.clock.advance(5)
        assert evicted_node_zones(world) == ["a"]


async def test_work_per_lost_node_does_not_grow_with_cluster_size(monkeypatch) -> None:
    calls = []
    original = lifecycle.no_execute_taint
    monkeypatch.setattr(lifecycle, "no_execute_taint", lambda node: calls.append(1) or original(node))
    async with world_with_zones(a=(200, 100)).running(lifecycle.NodeLifecycleController):
        assert 200 < len(calls) < 200 * 10


@pytest.mark.parametrize(
    ("report", "expected"),
    [
        pytest.param({"lastHeartbeatTime": "2027-01-01T00:00:10Z"}, "True", id="written by its kubelet"),
        pytest.param({}, "Unknown", id="written by another client"),
    ],
)
async def test_a_node_that_is_newer_than_the_cache_is_judged_by_its_current_status(report, expected) -> None:
    world = World(node_monitor_grace_period=40.0)
    ready = {"conditions": [{"type": "Ready", "status": "True"}]}
    world.store(NODES, {"metadata": {"name": "a"}, "spec": {}, "status": ready})
    async with world.running(lifecycle.NodeLifecycleController):
        [key] = (key for key in world.objects if key[0] == "nodes")
        # Changed without a watch event.
        node = world.objects[key]
        world.objects[key] = {
            **node,
            "metadata": {**node["metadata"], "resourceVersion": "999"},
            "status": {"conditions": [ready["conditions"][0] | report]},
        }
        for _ in range(12):
            await world.clock.advance(5)
        assert lifecycle.get_condition(world.objects[key], "Ready")["status"] == expected


async def test_a_stalled_lease_watch_does_not_mark_a_healthy_node_as_lost() -> None:
    world = World(node_monitor_grace_period=40.0)
    ready = {"conditions": [{"type": "Ready", "status": "True"}]}
    for name in ("healthy", "lost"):
        world.store(NODES, {"metadata": {"name": name}, "spec": {}, "status": ready})
        metadata = {"name": name, "namespace": lifecycle.LEASE_NAMESPACE}
        world.store(LEASES, {"metadata": metadata, "spec": {"renewTime": "2027-01-01T00:00:00Z"}})
    async with world.running(lifecycle.NodeLifecycleController):
        key = ("leases", lifecycle.LEASE_NAMESPACE, "healthy")
        # Renewed without a watch event.
        world.objects[key] = {**world.objects[key], "spec": {"renewTime": "2027-01-01T00:00:10Z"}}
        for _ in range(12):
            await world.clock.advance(5)
        conditions = {
            node["metadata"]["name"]: lifecycle.get_condition(node, "Ready") for node in world.all(NODES)
        }
        assert {name: condition["status"] for name, condition in conditions.items()} == {
            "healthy": "True",
            "lost": "Unknown",
        }


@pytest.mark.parametrize(
    ("zones", "excluded", "expected"),
    [
        pytest.param({"a": (3, 2)}, ["a-2"], [], id="the only ready node"),
        pytest.param({"a": (6, 3)}, ["a-5"], [], id="a ready node that hid an unhealthy zone"),
        pytest.param({"a": (5, 3)}, ["a-0"], ["a"], id="a lost node"),
        pytest.param({"a": (1, 1), "b": (1, 0)}, ["a-0"], ["a"], id="a whole zone"),
    ],
)
async def test_excluded_nodes_do_not_count_toward_a_zones_health(zones, excluded, expected):
    world = world_with_zones(**zones)
    for name in excluded:
        await world.patch(
            NODES, name, {"metadata": {"labels": {"node.kubernetes.io/exclude-disruption": ""}}}
        )
    async with world.running(lifecycle.NodeLifecycleController):
        assert evicted_node_zones(world) == expected
