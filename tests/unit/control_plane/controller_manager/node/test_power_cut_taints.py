"""A controller manager that starts after an outage does not act on the age of a taint."""

import pytest

from control_plane.api.meta import is_deleting
from control_plane.api.resources import NODES, PODS
from control_plane.controller_manager.node.taint_eviction import TaintEvictionController
from tests.unit.control_plane.controller_manager.world import World

UNREACHABLE = "node.kubernetes.io/unreachable"


@pytest.mark.parametrize(
    ("key", "ready", "seconds", "evicted_after"),
    [
        pytest.param(UNREACHABLE, "Unknown", 300, 300, id="node-still-down"),
        pytest.param("maintenance", "True", 100, 100, id="custom-taint"),
        pytest.param(UNREACHABLE, "True", 0, 50, id="recovered-node-whose-taint-nobody-removes"),
    ],
)
async def test_toleration_period_starts_with_the_controller(key, ready, seconds, evicted_after):
    world = World()
    taint = {"key": key, "effect": "NoExecute", "timeAdded": "2025-01-01T00:00:00Z"}
    status = {"conditions": [{"type": "Ready", "status": ready}]}
    world.store(NODES, {"metadata": {"name": "n"}, "spec": {"taints": [taint]}, "status": status})
    meta = {"name": "p", "namespace": "ns", "creationTimestamp": "2020-01-01T00:00:00Z"}
    toleration = {"key": key, "operator": "Exists", "tolerationSeconds": seconds}
    world.store(PODS, {"metadata": meta, "spec": {"nodeName": "n", "tolerations": [toleration]}})
    async with world.running(TaintEvictionController):
        await world.clock.advance(evicted_after - 1)
        assert not is_deleting(world.find(PODS, "p"))
        await world.clock.advance(2)
        assert is_deleting(world.find(PODS, "p"))
