"""Slow requests give up their slot."""

import asyncio

from control_plane.client.request_slots import release_if_slow
from control_plane.lib.clock import FakeClock


async def test_cancelled_slow_request_does_not_wait_for_a_slot() -> None:
    clock, slots = FakeClock(), asyncio.Semaphore(1)

    async def request() -> None:
        await slots.acquire()
        async with release_if_slow(slots, clock):
            await clock.sleep(30)

    task = asyncio.create_task(request())
    await clock.settle()
    await clock.advance(2)
    await slots.acquire()
    task.cancel()
    await clock.settle()
    assert task.cancelled()
