"""The installer's only way to wait, and its only clock.

A wait is a loop that pauses with the reason why it is not done yet:

    wait = waiting.ProgressTimeout(120, report=reporter.note, hint="see: kubectl describe pods")
    while pods := await unready_pods(api):
        await wait.sleep(f"{len(pods)} pods are not ready", state=len(pods))

When the time is up, `sleep` raises `TimedOut` with that reason, so the code after the loop runs only on
success. A `state` that was not seen before restarts the time, because a fixed deadline fails on slow machines
that would have finished. Polls get rarer while nothing changes, because they slow such machines down further.

Tests replace `clock`, so that waits take no real time. Call `waiting.now()`; do not import `clock` itself.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterator

from kubeforge import errors

LONGEST_PAUSE = 3.0
LIMIT_FACTOR = 10
"""Whatever changes meanwhile, a wait ends after this many times its stall timeout."""
_NOTICEABLE_SECONDS = 5.0
_listeners: list[Callable[[str], None]] = []


class Clock:
    """The real time."""

    def now(self) -> float:
        return time.monotonic()

    def sleep_sync(self, seconds: float) -> None:
        time.sleep(seconds)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


clock = Clock()


def now() -> float:
    """Return the seconds since an arbitrary moment."""
    return clock.now()


async def sleep(seconds: float) -> None:
    """Let time pass, such as the interval of periodic work. `ProgressTimeout` waits for a condition."""
    await clock.sleep(seconds)


def sleep_sync(seconds: float) -> None:
    """Like `sleep`, outside an event loop."""
    clock.sleep_sync(seconds)


@contextlib.contextmanager
def reporting(listener: Callable[[str], None]) -> Iterator[None]:
    """Pass on the reasons of the long waits, in any thread, that have no `report` of their own."""
    _listeners.append(listener)
    try:
        yield
    finally:
        _listeners.remove(listener)


class TimedOut(errors.VerifyError):
    """A wait has expired. `reason` says what was still missing."""

    def __init__(self, reason: str, seconds: float, *, hint: str = "") -> None:
        super().__init__(f"timed out after {seconds:.0f} s: {reason}", hint=hint)
        self.reason = reason


class ProgressTimeout:
    """Paces a polling loop, shows why it continues, and stops it after `seconds` without progress."""

    def __init__(
        self,
        seconds: float,
        shortest_pause: float = 0.25,
        clock: Callable[[], float] = now,
        *,
        report: Callable[[str], None] | None = None,
        hint: str = "",
    ) -> None:
        self.timeout_seconds = seconds
        self._min_poll_seconds, self._clock = shortest_pause, clock
        self._started_at = self._last_progress_at = clock()
        self._seen_states: list[object] = []
        self._report, self._hint = report, hint
        self._reported_reason = ""

    def observe_state(self, state: object) -> None:
        """Note the current state. Only one that was never seen before is progress, so flapping is not."""
        if state not in self._seen_states:
            self._seen_states.append(state)
            self._last_progress_at = self._clock()

    @property
    def elapsed(self) -> float:
        return self._clock() - self._started_at

    @property
    def is_expired(self) -> bool:
        now = self._clock()
        return (
            now > self._last_progress_at + self.timeout_seconds
            or now > self._started_at + LIMIT_FACTOR * self.timeout_seconds
        )

    @property
    def poll_interval(self) -> float:
        """Seconds to sleep before the next poll."""
        backoff = min(LONGEST_PAUSE, (self._clock() - self._last_progress_at) / 8)
        return max(self._min_poll_seconds, backoff)

    async def sleep(self, reason: str, *, state: object = None, error: Exception | None = None) -> None:
        """Report `reason` if it is new, and sleep until the next poll. A new `state` is progress.

        Raises: TimedOut, or `error` if it is given, when the time is up.
        """
        await sleep(self._next_pause(reason, state, error))

    def sleep_sync(self, reason: str, *, state: object = None, error: Exception | None = None) -> None:
        """Like `sleep`, outside an event loop."""
        sleep_sync(self._next_pause(reason, state, error))

    def _next_pause(self, reason: str, state: object, error: Exception | None) -> float:
        if state is not None:
            self.observe_state(state)
        if self.is_expired:
            raise error or TimedOut(reason, self.elapsed, hint=self._hint)
        report = self._report
        if not report and _listeners and self.elapsed >= _NOTICEABLE_SECONDS:
            report = _listeners[-1]
        if report and reason != self._reported_reason:
            self._reported_reason = reason
            report(reason)
        return self.poll_interval
