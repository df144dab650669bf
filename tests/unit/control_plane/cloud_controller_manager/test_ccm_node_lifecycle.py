"""The cloud node lifecycle controller checks a limited number of instances at once."""

import asyncio
from types import SimpleNamespace

import pytest

from control_plane.api.resources import NODES
from control_plane.cloud_controller_manager import options
from control_plane.cloud_controller_manager.context import CloudContext
from control_plane.cloud_controller_manager.controllers.node_lifecycle import NodeLifecycleController
from tests.unit.control_plane.controller_manager.world import World


@pytest.mark.parametrize(("flags", "expected"), [([], 1), (["--concurrent-node-lifecycle-syncs=3"], 3)])
async def test_instances_of_unready_nodes_are_checked_concurrently(flags: list[str], expected: int) -> None:
    world, checked, response = World(), [], asyncio.Event()
    for name in "abcde":
        world.store(NODES, {"metadata": {"name": name, "namespace": ""}})

    class SlowInstances:
        async def exists(self, node) -> bool:
            checked.append(node["metadata"]["name"])
            return await response.wait()

        async def is_shut_down(self, node) -> bool:
            return False

    context = CloudContext(
        client=world.context.client,
        informers=world.context.informers,
        clock=world.clock,
        cloud=SimpleNamespace(name="aws"),
        options=options.options_from_flags(options.FLAG_SET.parse(["--cloud-provider=aws", *flags])),
        recorder=world.context.recorder("cloud-node-lifecycle-controller"),
    )
    async with world.running(lambda _: NodeLifecycleController(context, SlowInstances())):
        assert len(checked) == expected
        response.set()
        await world.clock.advance(0)
        assert sorted(checked) == list("abcde")
