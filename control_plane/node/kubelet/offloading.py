"""Keeps work that grows with a pod's size from stalling the event loop.

The threads here are separate from asyncio's default ones, which large volumes can occupy for minutes.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from control_plane.lib import tasks

_SLICE_SECONDS: Final = 0.005
_THREADS: Final = ThreadPoolExecutor(2, "pod-work")
_BULK_THREAD: Final = ThreadPoolExecutor(1, "bulk-pod-work")


class Pacer:
    """Divides a long loop into time slices."""

    def __init__(self) -> None:
        self._slice_end = time.monotonic() + _SLICE_SECONDS

    async def pause_if_due(self) -> None:
        if time.monotonic() >= self._slice_end:
            await asyncio.sleep(0)
            self._slice_end = time.monotonic() + _SLICE_SECONDS


async def run_to_completion[T](call: Awaitable[T]) -> T:
    """Awaits ``call``, and delays a cancellation until it ends, so that no cleanup overtakes it."""
    task = tasks.start_awaited("uninterrupted-call", call)
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        await asyncio.gather(task, return_exceptions=True)
        raise
    return task.result()


async def run_in_thread[T](function: Callable[[], T], *, bulk: bool = False) -> T:
    """Runs ``function`` in a thread. ``bulk`` work has its own queue, so that other pods never wait.

    A cancellation drops a call that is still queued, and waits for one that has begun.
    """
    call = (_BULK_THREAD if bulk else _THREADS).submit(function)
    result = asyncio.wrap_future(call)
    try:
        await asyncio.wait([result])
    except asyncio.CancelledError:
        call.cancel()
        await asyncio.gather(result, return_exceptions=True)
        raise
    return result.result()


async def gather_then_raise(operations: Iterable[Awaitable[None]]) -> None:
    """Runs operations in parallel, and raises the first error only after all of them have finished."""
    for result in await asyncio.gather(*operations, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result
