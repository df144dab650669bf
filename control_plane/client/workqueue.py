"""A work queue that keeps each key once, never hands one key to two workers, and backs off on failures.

Source: k8s.io/client-go/util/workqueue.
"""

import asyncio
import heapq
import itertools
from collections import deque
from collections.abc import Hashable

from control_plane.client.metrics import QueueMetrics
from control_plane.lib import tasks
from control_plane.lib.backoff import exponential_delay
from control_plane.lib.clock import Clock, RealClock


class ShutDown(Exception):
    """The queue is closed and empty."""


class WorkQueue[Key: Hashable]:
    """A queue of keys. One that is added while being processed runs again afterwards.

    ``base_delay`` and ``max_delay`` bound the exponential backoff of ``add_rate_limited``, in seconds.
    Metrics are recorded only if it has a ``name``.
    """

    def __init__(
        self,
        clock: Clock | None = None,
        *,
        base_delay: float = 0.005,
        max_delay: float = 1000.0,
        name: str = "",
    ) -> None:
        self._clock: Clock = clock or RealClock()
        self._metrics = QueueMetrics(name, self._clock) if name else None
        self._base_delay = base_delay
        self._max_delay = max_delay
        self._queue: deque[Key] = deque()
        self._dirty_keys: set[Key] = set()
        self._processing_keys: set[Key] = set()
        self._failure_counts: dict[Key, int] = {}
        self._delayed_keys: list[tuple[float, int, Key]] = []
        self._ready_at: dict[Key, float] = {}
        self._sequence_counter = itertools.count()
        self._getters: deque[asyncio.Future[None]] = deque()
        self._timer: asyncio.Task[None] | None = None
        self._timer_due_at = 0.0
        self._closed = False

    def __len__(self) -> int:
        return len(self._queue)

    def add(self, key: Key) -> None:
        if self._closed or key in self._dirty_keys:
            return
        self._dirty_keys.add(key)
        if self._metrics is not None:
            self._metrics.add(key)
        if key not in self._processing_keys:
            self._queue.append(key)
            self._wake_getter()

    def add_after(self, key: Key, seconds: float) -> None:
        """Adds the key after a delay, unless it is already due sooner."""
        if self._closed:
            return
        if seconds <= 0:
            self.add(key)
            return
        due_at = self._clock.monotonic() + seconds
        if self._ready_at.get(key, float("inf")) <= due_at:
            return
        self._ready_at[key] = due_at
        heapq.heappush(self._delayed_keys, (due_at, next(self._sequence_counter), key))
        self._arm_timer()

    def add_rate_limited(self, key: Key) -> None:
        failures = self._failure_counts.get(key, 0)
        self._failure_counts[key] = failures + 1
        if self._metrics is not None:
            self._metrics.count_retry()
        self.add_after(key, exponential_delay(self._base_delay, self._max_delay, failures))

    def forget(self, key: Key) -> None:
        """The key succeeded: its next failure starts from the base delay."""
        self._failure_counts.pop(key, None)

    def num_requeues(self, key: Key) -> int:
        return self._failure_counts.get(key, 0)

    async def get(self) -> Key:
        """The next key; call ``done`` when it is processed. Raises ``ShutDown``."""
        while not self._queue:
            if self._closed:
                raise ShutDown
            getter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._getters.append(getter)
            try:
                await getter
            except asyncio.CancelledError:
                if getter.done() and not getter.cancelled():
                    self._wake_getter()
                elif getter in self._getters:
                    self._getters.remove(getter)
                raise
        key = self._queue.popleft()
        self._dirty_keys.discard(key)
        self._processing_keys.add(key)
        if self._metrics is not None:
            self._metrics.get(key)
        return key

    def done(self, key: Key) -> None:
        if self._metrics is not None:
            self._metrics.done(key)
        self._processing_keys.discard(key)
        if key in self._dirty_keys:
            self._queue.append(key)
            self._wake_getter()

    def shut_down(self) -> None:
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        while self._getters:
            self._wake_getter()

    def _wake_getter(self) -> None:
        while self._getters:
            getter = self._getters.popleft()
            if not getter.done():
                getter.set_result(None)
                return

    def _arm_timer(self) -> None:
        """Sets the single timer to the earliest due time."""
        due_at = self._delayed_keys[0][0]
        if self._timer is not None and not self._timer.done():
            if self._timer_due_at <= due_at:
                return
            self._timer.cancel()
        self._timer_due_at = due_at
        self._timer = tasks.start_job("workqueue-timer", self._run_timer())

    async def _run_timer(self) -> None:
        while self._delayed_keys:  # A key can arrive just after the loop has returned.
            await tasks.run_with_restarts("workqueue-timer", self._run_delay_loop, self._clock)

    async def _run_delay_loop(self) -> None:
        while self._delayed_keys:
            due_at = self._timer_due_at = self._delayed_keys[0][0]
            delay = due_at - self._clock.monotonic()
            if delay > 0:
                await self._clock.sleep(delay)
                continue
            _, _, key = heapq.heappop(self._delayed_keys)
            if self._ready_at.get(key) == due_at:
                del self._ready_at[key]
                self.add(key)
