"""Decides where a custom resource is validated, and holds the per-request state of its CEL rules."""

import contextlib
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextvars import ContextVar

#: CPU seconds for which one validation may hold the event loop, and how often it may take longer.
_SLOW_SECONDS = 0.02
_SLOW_RUNS, _SLOW_RUNS_PERIOD = 3, 60.0

#: Ratcheted rule errors, which become warnings. Callers set a list to collect them.
ratcheted_warnings: ContextVar[list[str] | None] = ContextVar("forgiven_rules", default=None)

#: Set while validation runs in a worker thread, where the rules may use their whole budget.
deferred: ContextVar[bool] = ContextVar("rules_deferred", default=False)


class TooExpensiveError(Exception):
    """The rules are too expensive to evaluate on the event loop."""


class SlowRuns:
    """Notices a schema that is slow to validate although its objects are not large.

    A CRD's author decides what each byte costs. The first runs are forgiven, because they compile the schema.
    """

    def __init__(
        self, clock: Callable[[], float] = time.monotonic, cpu_clock: Callable[[], float] = time.thread_time
    ) -> None:
        self._clock, self._cpu_clock = clock, cpu_clock
        self._times: deque[float] = deque(maxlen=_SLOW_RUNS)

    @property
    def needs_worker(self) -> bool:
        return len(self._times) == _SLOW_RUNS and self._clock() - self._times[0] < _SLOW_RUNS_PERIOD

    @contextlib.contextmanager
    def measure(self) -> Iterator[None]:
        started_at = self._cpu_clock()
        try:
            yield
        finally:
            if self._cpu_clock() - started_at > _SLOW_SECONDS:
                self._times.append(self._clock())
