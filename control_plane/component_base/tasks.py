"""Task helpers that keep a component running when one of its tasks fails.

In a plain TaskGroup, a bad runtime response or a read-only file system would stop the whole component.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, TypeVar

from control_plane.lib.backoff import exponential_delay
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

T = TypeVar("T")
_FIRST_PAUSE: Final = 1.0
_MAX_PAUSE: Final = 30.0


class IsolatingTaskGroup(asyncio.TaskGroup):
    """A TaskGroup that logs a task's exception instead of cancelling the other tasks."""

    def create_task(self, coro: Any, **kwargs: Any) -> asyncio.Task[Any]:
        return super().create_task(_log_failure(coro, kwargs.get("name") or "a task"), **kwargs)


async def _log_failure(operation: Coroutine[Any, Any, T], name: str) -> T | None:
    try:
        return await operation
    except Exception:
        log.exception("%s failed", name)
        return None


async def run_with_cancel_grace(work: Coroutine[Any, Any, T], seconds: float) -> T:
    """Awaits ``work``. On cancellation, gives it up to ``seconds`` to finish first."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        try:
            await asyncio.wait([task], timeout=seconds)
        finally:
            if not task.cancel() and not task.cancelled():
                task.exception()
        raise


async def run_with_restarts(name: str, loop: Callable[[], Awaitable[None]], clock: Clock) -> None:
    """Runs a long-lived loop and restarts it with backoff when it fails."""
    failures = 0
    while True:
        start_time = clock.monotonic()
        try:
            await loop()
            return
        except Exception:
            if clock.monotonic() - start_time > _MAX_PAUSE:
                failures = 0
            delay = exponential_delay(_FIRST_PAUSE, _MAX_PAUSE, failures)
            log.exception("%s failed, restarting in %.0f s", name, delay)
        await clock.sleep(delay)
        failures += 1
