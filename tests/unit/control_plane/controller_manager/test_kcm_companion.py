"""The companion runs its controllers only while this machine's controller manager leads."""

import asyncio
from unittest import mock

import pytest

from control_plane.client.rest import Unavailable
from control_plane.controller_manager.companion import __main__ as companion
from control_plane.controller_manager.companion.following import LeaderFollower
from control_plane.controller_manager.controllers import CONTROLLERS
from control_plane.lib.clock import FakeClock


class Lease:
    def __init__(self, holder):
        self.clock, self.holder = FakeClock(), holder
        self.is_renewed = self.is_available = True
        self._renew_time = "0"

    async def read(self):
        if not self.is_available:
            raise Unavailable("connection refused")
        if self.is_renewed:
            self._renew_time = str(self.clock.monotonic() // 2)
        return {
            "spec": {"holderIdentity": self.holder, "renewTime": self._renew_time, "leaseDurationSeconds": 15}
        }

    async def finishes_within(self, seconds, waiting):
        task = asyncio.create_task(waiting)
        for _ in range(seconds):
            await self.clock.settle()
            await self.clock.advance(1)
        is_finished = task.done()
        task.cancel()
        await asyncio.wait([task])
        return is_finished and not task.exception()


@pytest.mark.parametrize(
    ("holder", "is_renewed", "leads"),
    [("cp1_id", True, True), ("cp10_id", True, False), ("", True, False), ("cp1_stopped", False, False)],
)
async def test_companion_starts_only_if_its_machine_renews_the_lease(holder, is_renewed, leads):
    lease = Lease(holder)
    lease.is_renewed = is_renewed
    follower = LeaderFollower(lease.read, "cp1", lease.clock)
    assert await lease.finishes_within(30, follower.wait_for_leadership()) == leads


@pytest.mark.parametrize(
    ("change", "seconds"),
    [({"holder": "cp2_id"}, 1), ({"is_renewed": False}, 12), ({"is_available": False}, 12)],
)
async def test_companion_stops_before_another_machine_can_lead(change, seconds):
    lease = Lease("cp1_id")
    follower = LeaderFollower(lease.read, "cp1", lease.clock)
    assert await lease.finishes_within(4, follower.wait_for_leadership())
    assert not await lease.finishes_within(60, follower.wait_for_loss())
    vars(lease).update(change)
    assert await lease.finishes_within(seconds, follower.wait_for_loss())


@pytest.mark.parametrize(
    ("holder", "runs_controllers", "leads"),
    [
        ("cp1_other", False, False),
        ("renamed_id", True, True),
        ("cp1_id", None, True),
        ("cp2_id", None, False),
    ],
)
async def test_local_controller_manager_decides_rather_than_the_host_name(holder, runs_controllers, leads):
    lease = Lease(holder)
    follower = LeaderFollower(lease.read, "cp1", lease.clock, mock.AsyncMock(return_value=runs_controllers))
    assert await lease.finishes_within(30, follower.wait_for_leadership()) == leads


async def test_companion_stops_when_the_holder_changes_before_its_manager_has_noticed():
    lease, runs_controllers = Lease("cp1_id"), mock.AsyncMock(return_value=True)
    follower = LeaderFollower(lease.read, "cp1", lease.clock, runs_controllers)
    assert await lease.finishes_within(4, follower.wait_for_leadership())
    runs_controllers.side_effect = [TimeoutError, ConnectionResetError, *[True] * 10]
    assert not await lease.finishes_within(5, follower.wait_for_loss())
    lease.holder = "cp1_other"
    assert await lease.finishes_within(1, follower.wait_for_loss())


def test_controllers_flag_turns_off_controllers_of_the_companion():
    values = companion.FLAG_SET.parse(["--controllers=*,tokencleaner,-csrapproving,-gateway-controller"])
    assert set(companion.CONTROLLERS) - set(companion.enabled_controllers(values)) == {
        "certificatesigningrequest-approving-controller",
        "gateway-controller",
    }
    assert set(companion.enabled_controllers(values)) < CONTROLLERS.keys()
