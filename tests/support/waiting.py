"""Polling helpers whose pauses are neither too long nor too short."""

import asyncio
import time
from collections.abc import Callable


def poll_interval(since: float, minimum: float = 0.03, maximum: float = 0.15) -> float:
    """Seconds until the next poll, for a wait that began at the monotonic time ``since``. The pause grows
    over time, because polling takes CPU from the awaited work.
    """
    return min(maximum, max(minimum, (time.monotonic() - since) / 8))


def eventually[Answer](
    probe: Callable[[], Answer | None],
    what: str = "what was waited for",
    seconds: float = 60.0,
    *,
    passing: tuple[type[Exception], ...] = (),
) -> Answer:
    """Polls ``probe`` and returns its first true result. ``passing`` has errors that mean "not yet"."""
    started = time.monotonic()
    while True:
        result, problem = None, None
        try:
            result = probe()
        except passing as error:
            problem = error
        if result:
            return result
        if time.monotonic() > started + seconds:
            last_result = repr(problem or result)
            raise AssertionError(
                f"not within {seconds:g} s: {what}; last seen: {last_result:.2000}"
            ) from problem
        time.sleep(poll_interval(started))


async def wait_until(condition: Callable[[], object], seconds: float = 60.0) -> None:
    """Runs the event loop until the condition is true."""
    started = time.monotonic()
    while not condition():
        assert time.monotonic() < started + seconds, f"the condition was not met within {seconds:g} s"
        await asyncio.sleep(poll_interval(started))
