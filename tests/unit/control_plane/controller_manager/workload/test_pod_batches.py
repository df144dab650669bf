"""Owners that scale at the same time divide their controller's requests among them."""

import asyncio
from unittest.mock import Mock

from control_plane.api import v1
from control_plane.controller_manager.expectations import Expectations
from control_plane.controller_manager.workload.pod_batches import PodBatches
from control_plane.lib.clock import FakeClock


async def test_requests_in_flight_are_divided_among_the_owners_that_are_scaling() -> None:
    in_flight = [0]

    async def create(pod: v1.Pod, owner: v1.PartialObjectMetadata) -> v1.Pod:
        in_flight.append(in_flight[-1] + 1)
        await asyncio.sleep(0)
        in_flight.append(in_flight[-1] - 1)
        return pod

    clock = FakeClock()
    batches = PodBatches(Mock(create=create), Expectations(clock), Mock(), clock)
    for owners, peak in ((10, 20), (4, 16), (1, 8)):
        del in_flight[1:]
        await asyncio.gather(
            *(batches.apply({"metadata": {"name": str(owner)}}, create=[{}] * 40) for owner in range(owners))
        )
        assert max(in_flight) == peak
