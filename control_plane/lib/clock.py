"""Injectable clocks, so that tests and simulations control time."""

import asyncio
import contextlib
import heapq
import time
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import Protocol


class Clock(Protocol):
    """A source of wall-clock time, monotonic time and delays."""

    def now(self) -> datetime:
        """Wall-clock time, UTC."""

    def monotonic(self) -> float:
        """Seconds that never run backwards."""

    async def sleep(self, seconds: float) -> None: ...


class RealClock:
    """The system clock."""

    def now(self) -> datetime:
        return datetime.now(UTC)

    def monotonic(self) -> float:
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


_MIN_STEP, _MAX_STEPS, _STEP_PAUSE_SECONDS = 10.0, 20, 0.01


class MovableClock:
    """A real-time clock that can jump forward and wake the sleepers that become due.

    ``on_advance`` is awaited after each jump, before any sleeper wakes.
    """

    def __init__(self) -> None:
        self.on_advance: Callable[[], Awaitable[None]] | None = None
        self._offset_seconds = 0.0
        self._advanced_event = asyncio.Event()

    def now(self) -> datetime:
        return datetime.now(UTC) + timedelta(seconds=self._offset_seconds)

    def monotonic(self) -> float:
        return time.monotonic() + self._offset_seconds

    async def sleep(self, seconds: float) -> None:
        end = self.monotonic() + seconds
        while (remaining_seconds := end - self.monotonic()) > 0:
            advanced_event = self._advanced_event
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(remaining_seconds):
                    await advanced_event.wait()
        if seconds <= 0:
            await asyncio.sleep(0)

    async def advance(self, seconds: float) -> None:
        """Moves the clock forward. Raises: ValueError for a negative duration."""
        if seconds < 0:
            raise ValueError("time does not run backwards")
        # Advance in steps with a real pause after each. Periodic checks must observe a state before the last
        # step to measure how long it has been unchanged.
        step = max(_MIN_STEP, seconds / _MAX_STEPS)
        while seconds > 0:
            await self._advance_one_step(min(step, seconds))
            seconds -= step
            await asyncio.sleep(_STEP_PAUSE_SECONDS)

    async def _advance_one_step(self, seconds: float) -> None:
        self._offset_seconds += seconds
        if self.on_advance is not None:
            await self.on_advance()
        advanced_event, self._advanced_event = self._advanced_event, asyncio.Event()
        advanced_event.set()


class FakeClock:
    """A clock that moves only when told to; sleepers wake in order of their deadlines."""

    def __init__(self, start: datetime = datetime(2026, 1, 1, tzinfo=UTC)) -> None:
        self._start_time = start
        self._elapsed_seconds = 0.0
        self._sequence = 0
        self._sleepers: list[tuple[float, int, asyncio.Future[None]]] = []

    def now(self) -> datetime:
        return self._start_time + timedelta(seconds=self._elapsed_seconds)

    def monotonic(self) -> float:
        return self._elapsed_seconds

    async def sleep(self, seconds: float) -> None:
        if seconds <= 0:
            await asyncio.sleep(0)
            return
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._sequence += 1
        heapq.heappush(self._sleepers, (self._elapsed_seconds + seconds, self._sequence, future))
        await future

    @property
    def sleeper_count(self) -> int:
        """How many tasks wait for this clock."""
        return sum(not future.done() for _, _, future in self._sleepers)

    async def advance(self, seconds: float) -> None:
        """Moves time forward and lets everything that became due run, in order."""
        target = self._elapsed_seconds + seconds
        await self.settle()
        while self._sleepers and self._sleepers[0][0] <= target:
            self._elapsed_seconds, _, future = heapq.heappop(self._sleepers)
            if not future.done():
                future.set_result(None)
            await self.settle()
        self._elapsed_seconds = target
        await self.settle()

    @staticmethod
    async def settle(rounds: int = 20) -> None:
        """Gives ready tasks a few turns of the loop."""
        for _ in range(rounds):
            await asyncio.sleep(0)
