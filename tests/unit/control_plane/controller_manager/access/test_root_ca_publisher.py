"""Tests that a new CA reaches a namespace despite a failed request."""

from control_plane.api import errors
from control_plane.api.resources import CONFIG_MAPS, NAMESPACES
from control_plane.controller_manager.access.root_ca_publisher import ROOT_CA, RootCaPublisher
from tests.unit.control_plane.controller_manager.world import World


class FailingWorld(World):
    failing = True

    async def update(self, *arguments, **options):
        if self.failing:
            raise errors.internal_error("failed calling webhook")
        return await super().update(*arguments, **options)


async def test_failed_root_ca_update_is_retried(tmp_path):
    (tmp_path / "ca.crt").write_text("new")
    world = FailingWorld(root_ca_file=str(tmp_path / "ca.crt"))
    world.store(NAMESPACES, {"metadata": {"name": "ns"}})
    world.store(CONFIG_MAPS, {"metadata": {"name": ROOT_CA, "namespace": "ns"}, "data": {"ca.crt": "old"}})
    async with world.running(RootCaPublisher):
        world.failing = False
        await world.clock.advance(5)
        assert world.find(CONFIG_MAPS, ROOT_CA)["data"] == {"ca.crt": "new"}
