"""A workload controller that is cancelled in the middle of a sync stops without further requests."""

import asyncio

import pytest

from control_plane.api.resources import DAEMON_SETS, NODES, PODS, STATEFUL_SETS
from control_plane.client.rest import Unavailable
from control_plane.controller_manager.workload.daemonset import DaemonSetController
from control_plane.controller_manager.workload.statefulset import StatefulSetController
from tests.unit.control_plane.controller_manager.app_objects import daemon_set, node, stateful_set
from tests.unit.control_plane.controller_manager.world import World


@pytest.mark.parametrize("controller", [DaemonSetController, StatefulSetController])
async def test_controller_stops_when_its_lease_is_lost_during_a_pod_creation(controller, monkeypatch) -> None:
    world, rejected_writes, is_creating = World(), [], asyncio.Event()
    owner = daemon_set()
    owner["spec"]["selector"] = {"matchLabels": {"a": "b"}}
    world.store(DAEMON_SETS, owner)
    world.store(STATEFUL_SETS, stateful_set())
    world.store(NODES, node("n"))
    world.store(NODES, node("tainted", ("team", "NoExecute")))
    reference = {"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "ds", "uid": "ds", "controller": True}
    meta = {"name": "surplus", "namespace": "ns", "labels": {"a": "b"}, "ownerReferences": [reference]}
    world.store(PODS, {"metadata": meta, "spec": {"nodeName": "tainted"}})
    create = world.create

    async def create_pods_slowly(resource, *arguments):
        if resource == PODS:
            is_creating.set()
            await world.clock.sleep(30)
        return await create(resource, *arguments)

    def reject_writes(request: str) -> None:
        rejected_writes.append(request)
        raise Unavailable("the lease has expired")

    monkeypatch.setattr(world, "create", create_pods_slowly)
    running = controller(world.context)
    informers, task = asyncio.create_task(world.context.informers.run()), asyncio.create_task(running.run())
    await world.clock.advance(0)
    assert is_creating.is_set()
    monkeypatch.setattr(world, "fail", reject_writes)
    task.cancel()
    await world.clock.advance(0)
    informers.cancel()
    assert (task.cancelled(), rejected_writes) == (True, [])
