"""Leader-elected processes, and what /healthz reports for them."""

from typing import Any

import pytest

from control_plane.client.events import EventRecorder
from control_plane.client.leaderelection import LeaderElectionConfig, LostLeadership
from control_plane.component_base import leader_process
from control_plane.component_base.flags import UsageError
from tests.unit.control_plane.client.fake_server import FakeServer


def leader(config: LeaderElectionConfig | None) -> leader_process.Leader:
    client: Any = FakeServer()
    return leader_process.Leader(client, EventRecorder(client, "test"), config)


async def test_without_leader_election_work_starts_at_once_with_no_lease_check() -> None:
    calls = []

    async def work() -> None:
        calls.append(True)

    standalone = leader(None)
    assert standalone.health_checks == {}
    await standalone.run(work)
    assert calls


async def test_healthz_includes_leader_election_and_lost_lease_exits() -> None:
    async def work() -> None:
        raise LostLeadership("leader election lost: test")

    elected = leader(LeaderElectionConfig(name="test", identity=leader_process.new_holder_identity()))
    assert [(name, check()) for name, check in elected.health_checks.items()] == [("leaderElection", "")]
    with pytest.raises(UsageError, match="leader election lost"):
        await elected.run(work)
