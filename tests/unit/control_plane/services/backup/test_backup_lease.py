"""One machine takes each scheduled backup to object storage."""

import datetime

import pytest

from control_plane.api.resources import LEASES
from control_plane.services.backup import run
from tests.unit.control_plane.client.fake_server import FakeServer

NOW = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)


@pytest.mark.parametrize(
    ("seconds", "holder"), [(0, "m1"), (39, "m1"), (-39, "m1"), (60, "m2"), (-60, "m2"), (86400, "m2")]
)
async def test_lease_keeps_out_other_machines_only_for_the_same_run(seconds, holder):
    server = FakeServer()
    assert await run.try_acquire_lease(server, "m1", NOW)
    later = NOW + datetime.timedelta(seconds=seconds)
    assert await run.try_acquire_lease(server, "m2", later) == (holder == "m2")
    assert (await server.get(LEASES, run.LEASE, "kube-system"))["spec"]["holderIdentity"] == holder
