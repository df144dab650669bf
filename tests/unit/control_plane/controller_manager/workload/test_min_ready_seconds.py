"""A pod becomes available without any event, so its controller must not miss that moment."""

from datetime import datetime

import pytest

from control_plane.api.errors import internal_error
from control_plane.api.meta import format_time
from control_plane.api.resources import DAEMON_SETS, NODES, PODS, REPLICA_SETS, STATEFUL_SETS
from control_plane.controller_manager.workload.daemonset import DaemonSetController
from control_plane.controller_manager.workload.replicaset import ReplicaSetController
from control_plane.controller_manager.workload.statefulset import StatefulSetController
from tests.unit.control_plane.controller_manager.world import World

EACH_WORKLOAD = pytest.mark.parametrize(
    ("resource", "build", "field"),
    [
        pytest.param(STATEFUL_SETS, StatefulSetController, "availableReplicas", id="stateful-set"),
        pytest.param(DAEMON_SETS, DaemonSetController, "numberAvailable", id="daemon-set"),
        pytest.param(
            REPLICA_SETS,
            lambda context: ReplicaSetController(context, REPLICA_SETS, "replicaset-controller"),
            "availableReplicas",
            id="replica-set",
        ),
    ],
)


@EACH_WORKLOAD
async def test_pod_that_becomes_available_during_a_sync_is_counted(resource, build, field) -> None:
    """Each reading of the clock takes a millisecond, so the moment falls between any two of them in turn."""
    for early_milliseconds in range(1, 8):
        world = World()
        world.store(NODES, {"metadata": {"name": "n1", "namespace": ""}})
        template = {"metadata": {"labels": {"app": "a"}}, "spec": {"containers": [{"name": "c"}]}}
        spec = {"selector": {"matchLabels": {"app": "a"}}, "template": template, "minReadySeconds": 10}
        world.store(resource, {"metadata": {"name": "a", "namespace": "ns"}, "spec": {**spec, "replicas": 1}})
        async with world.running(build):
            [name] = world.names(PODS)
            ready = {"type": "Ready", "status": "True", "lastTransitionTime": format_time(world.clock.now())}
            status = {"phase": "Running", "conditions": [ready]}
            await world.change(PODS, name, {"spec": {"nodeName": "n1"}, "status": status})
        # After a restart, no timer from an earlier sync is left.
        restarted = World()
        restarted.objects, restarted.version = world.objects, world.version
        await restarted.clock.advance(10 - (early_milliseconds - 0.5) / 1000)

        def slow_now(clock=restarted.clock, now=restarted.clock.now) -> datetime:
            time = now()
            clock._elapsed_seconds += 0.001
            return time

        restarted.clock.now = slow_now
        async with restarted.running(build):
            await restarted.clock.advance(1)
            assert restarted.find(resource, "a")["status"].get(field) == 1, early_milliseconds


@EACH_WORKLOAD
async def test_a_pod_becomes_available_on_time_while_another_cannot_be_created(resource, build, field):
    world = World()
    for name in ("n1", "n2"):
        world.store(NODES, {"metadata": {"name": name, "namespace": ""}})
    template = {"metadata": {"labels": {"app": "a"}}, "spec": {"containers": [{"name": "c"}]}}
    spec = {"selector": {"matchLabels": {"app": "a"}}, "template": template, "minReadySeconds": 10}
    spec |= {"replicas": 2, "podManagementPolicy": "Parallel"}
    world.store(resource, {"metadata": {"name": "a", "namespace": "ns"}, "spec": spec})

    def reject_second_pod(request: str) -> None:
        if request == "create pods" and world.all(PODS):
            raise internal_error("failed calling webhook")

    world.fail = reject_second_pod
    async with world.running(build):
        await world.clock.advance(200)
        [name] = world.names(PODS)
        ready = {"type": "Ready", "status": "True", "lastTransitionTime": format_time(world.clock.now())}
        await world.change(PODS, name, {"status": {"phase": "Running", "conditions": [ready]}})
        await world.clock.advance(11)
        assert world.find(resource, "a")["status"].get(field) == 1
