"""Keeps slow requests from using up a limit on concurrent requests."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from control_plane.lib import tasks
from control_plane.lib.clock import Clock

#: A request that exceeds upstream's SLO probably waits for a webhook, and is no load on the API server.
_SLOW_SECONDS = 1.0


async def reacquire(slots: asyncio.Semaphore) -> None:
    """Acquires a slot again in a ``finally`` block, unless the task is being cancelled.

    The holders are then being cancelled too, and may never release theirs.
    """
    task = asyncio.current_task()
    if not (task and task.cancelling()):
        await slots.acquire()


@contextlib.asynccontextmanager
async def release_if_slow(slots: asyncio.Semaphore, clock: Clock) -> AsyncIterator[None]:
    """Releases the caller's slot if the block is slow, and then acquires one again at its end."""

    async def release_later() -> None:
        await clock.sleep(_SLOW_SECONDS)
        slots.release()

    timer = tasks.start_job("slow-request", release_later())
    try:
        yield
    finally:
        if not timer.cancel() and not timer.cancelled():
            await reacquire(slots)
