"""Leader election: one leader at a time, fast handover on a clean stop, safe handover otherwise."""

import asyncio
from datetime import timedelta
from typing import Any

import pytest

from control_plane.api.resources import LEASES
from control_plane.client.leaderelection import LeaderElectionConfig, LeaderElector, LostLeadership
from control_plane.component_base import leader_process
from control_plane.lib.clock import FakeClock
from tests.unit.control_plane.client.fake_server import FakeServer, unavailable_error


class Candidate:
    def __init__(self, server: FakeServer, clock: FakeClock, identity: str, sole_machine: str = "") -> None:
        client: Any = server
        config = LeaderElectionConfig(name="kcm", identity=identity)
        if sole_machine:
            config = leader_process.without_rivals(config, sole_machine)
        self.elector = LeaderElector(client, config, clock=clock)
        self.working = False
        self.task = asyncio.create_task(self.elector.run(self._work))

    async def _work(self) -> None:
        self.working = True
        try:
            await asyncio.Event().wait()
        finally:
            self.working = False

    async def stop(self) -> None:
        self.task.cancel()
        await asyncio.gather(self.task, return_exceptions=True)


@pytest.fixture
def server() -> FakeServer:
    return FakeServer()


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


def lease_holder(server: FakeServer) -> str:
    return str(server.objects["leases", "kube-system", "kcm"]["spec"]["holderIdentity"])


async def test_only_one_candidate_becomes_leader(server: FakeServer, clock: FakeClock) -> None:
    first, second = Candidate(server, clock, "a"), Candidate(server, clock, "b")
    await clock.advance(60)
    assert (first.working, second.working) == (True, False)
    assert second.elector.leader_identity == "a"
    await first.stop()
    await second.stop()


async def test_clock_skew_does_not_affect_leader_election(server: FakeServer, clock: FakeClock) -> None:
    ahead = FakeClock(clock.now() + timedelta(hours=5))
    first = Candidate(server, clock, "a")
    await clock.advance(1)
    second = Candidate(server, ahead, "b")
    for _ in range(40):
        await clock.advance(2)
        await ahead.advance(2)
        assert (first.working, second.working) == (True, False)
    await first.stop()
    await second.stop()


async def test_leader_hands_over_lease_within_one_retry_period_on_clean_stop(
    server: FakeServer, clock: FakeClock
) -> None:
    first = Candidate(server, clock, "a")
    await clock.advance(1)
    second = Candidate(server, clock, "b")
    await clock.advance(5)
    await first.stop()
    assert lease_holder(server) == ""
    await clock.advance(3)
    assert second.working
    assert server.objects["leases", "kube-system", "kcm"]["spec"]["leaseTransitions"] == 1
    await second.stop()


async def test_vanished_leader_is_replaced_only_after_lease_expires(
    server: FakeServer, clock: FakeClock
) -> None:
    spec = {"holderIdentity": "gone", "leaseDurationSeconds": 15, "renewTime": "x"}
    server.store(LEASES, {"metadata": {"name": "kcm", "namespace": "kube-system"}, "spec": spec})
    second = Candidate(server, clock, "b")
    await clock.advance(14)
    assert not second.working
    await clock.advance(4)
    assert second.working
    await second.stop()


async def test_leader_that_cannot_renew_lease_stops_before_lease_expires(
    server: FakeServer, clock: FakeClock
) -> None:
    first = Candidate(server, clock, "a")
    await clock.advance(1)

    def raise_unavailable(_: str) -> None:
        raise unavailable_error()

    server.fail = raise_unavailable
    # The first attempt is due at 2 s, and may be repeated for the renew deadline of 10 s.
    await clock.advance(10.5)
    assert first.working
    await clock.advance(1)
    assert not first.working
    with pytest.raises(LostLeadership):
        await first.task


async def test_leader_outlasts_an_outage_that_ends_within_the_renew_deadline(
    server: FakeServer, clock: FakeClock
) -> None:
    first, works = Candidate(server, clock, "a"), server.fail

    def raise_unavailable(_: str) -> None:
        raise unavailable_error()

    await clock.advance(0.5)
    server.fail = raise_unavailable
    await clock.advance(9)
    server.fail = works
    await clock.advance(60)
    assert first.working
    await first.stop()


async def test_leader_stops_immediately_when_lease_is_taken_over(
    server: FakeServer, clock: FakeClock
) -> None:
    first = Candidate(server, clock, "a")
    await clock.advance(1)
    lease = server.objects["leases", "kube-system", "kcm"]
    server.store(LEASES, {**lease, "spec": {**lease["spec"], "holderIdentity": "b"}})
    await clock.advance(5)
    assert not first.working
    with pytest.raises(LostLeadership):
        await first.task
    assert lease_holder(server) == "b"


async def test_leader_survives_short_api_outage(server: FakeServer, clock: FakeClock) -> None:
    first = Candidate(server, clock, "a")
    await clock.advance(1)

    def raise_unavailable(_: str) -> None:
        raise unavailable_error()

    server.fail = raise_unavailable
    await clock.advance(5)
    server.fail = lambda _: None
    await clock.advance(30)
    assert first.working
    await first.stop()


async def test_lease_acquisition_retries_quickly_while_api_starts(
    server: FakeServer, clock: FakeClock
) -> None:
    original_fail = server.fail

    def refuse(_: str) -> None:
        raise unavailable_error()

    server.fail = refuse
    first = Candidate(server, clock, "a")
    await clock.advance(0.05)
    server.fail = original_fail
    await clock.advance(0.1)
    assert first.working
    await first.stop()


class HangingClock(FakeClock):
    """``hung`` is the seconds that passed without waking any sleeper."""

    hung = 0.0

    def monotonic(self) -> float:
        return super().monotonic() + self.hung


async def test_hung_leader_is_unhealthy_long_after_lease_expiry(server: FakeServer) -> None:
    clock = HangingClock()
    first, second = Candidate(server, clock, "a"), Candidate(server, clock, "b")
    await clock.advance(1)
    assert first.elector.health_error(20) == ""
    clock.hung = 36
    assert first.elector.health_error(20) == "failed election to renew leadership on lease kcm"
    assert second.elector.health_error(20) == ""
    await first.stop()
    await second.stop()


async def test_sole_leader_renews_rarely_and_new_machines_still_wait(server, clock):
    sole = Candidate(server, clock, "a", sole_machine="first")
    await clock.advance(1)
    others = [Candidate(server, clock, "b"), Candidate(server, clock, "a", sole_machine="replacement")]
    renewals = set()
    for _ in range(300):
        await clock.advance(1)
        renewals.add(server.objects["leases", "kube-system", "kcm"]["spec"]["renewTime"])
        assert [candidate.working for candidate in (sole, *others)] == [True, False, False]
    assert len(renewals) <= 7
    await sole.stop()
    await clock.advance(3)
    assert sum(candidate.working for candidate in others) == 1
    for candidate in others:
        await candidate.stop()


async def test_sole_leader_resumes_at_once_after_a_crash(server, clock):
    crashed = Candidate(server, clock, "a", sole_machine="first")
    await clock.advance(1)
    lease = server.objects["leases", "kube-system", "kcm"]
    await crashed.stop()
    server.objects["leases", "kube-system", "kcm"] = lease
    assert lease_holder(server)
    restarted = Candidate(server, clock, "b", sole_machine="first")
    await clock.advance(0.1)
    assert restarted.working
    await restarted.stop()


def test_sole_leader_keeps_the_timings_that_the_user_has_set():
    config = LeaderElectionConfig(name="kcm", identity="a", lease_duration=30)
    sole = leader_process.without_rivals(config, "first")
    assert (sole.lease_duration, sole.renew_deadline, sole.renew_period) == (30, 10, None)


@pytest.mark.parametrize("obstacle", ["failed renewal", "edited Lease", "restarting API server"])
async def test_sole_leader_releases_its_long_lease_despite(obstacle, server, clock):
    """Its successor may have another identity: after growing to HA, a rollback or a switch to upstream."""
    sole, works = Candidate(server, clock, "a", sole_machine="first"), server.fail

    def raise_unavailable(_: str) -> None:
        raise unavailable_error()

    await clock.advance(1)
    if obstacle == "edited Lease":
        server.store(LEASES, server.objects["leases", "kube-system", "kcm"])
    else:
        server.fail = raise_unavailable
    if obstacle == "failed renewal":
        await clock.advance(50)
        server.fail = works
    sole.task.cancel()
    await clock.advance(1)
    server.fail = works
    await clock.advance(1)
    assert sole.task.done() and lease_holder(server) == ""


async def test_stopping_leader_leaves_the_lease_of_its_successor_alone(server, clock):
    sole = Candidate(server, clock, "a", sole_machine="first")
    await clock.advance(1)
    lease = server.objects["leases", "kube-system", "kcm"]
    server.store(LEASES, {**lease, "spec": {**lease["spec"], "holderIdentity": "b"}})
    await sole.stop()
    assert lease_holder(server) == "b"


async def test_lease_is_released_although_a_cancelled_renewal_lands_in_between(server, clock):
    leader, late_renewals = Candidate(server, clock, "a"), [True]
    await clock.advance(1)

    def renew_before_update(call: str) -> None:
        if call == "update" and late_renewals and late_renewals.pop():
            server.store(LEASES, server.objects["leases", "kube-system", "kcm"])

    server.fail = renew_before_update
    await leader.stop()
    assert lease_holder(server) == ""
