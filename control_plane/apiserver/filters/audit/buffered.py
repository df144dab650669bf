"""Batch mode for audit backends, so that requests do not wait for their events.

Source: k8s.io/apiserver/plugin/pkg/audit/buffered/buffered.go.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Sequence

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver.filters.audit.backend import Backend, Counters
from control_plane.lib import tasks
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

#: The time in seconds for flushing the buffer at shutdown.
_DRAIN_TIMEOUT_SECONDS = 5.0


class BatchOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The batching settings. ``max_wait`` is in seconds, and a ``qps`` of 0 disables throttling."""

    buffer_size: int = 10_000
    max_size: int = 1
    max_wait: float = 0.0
    qps: float = 0.0
    burst: int = 0


class BufferedBackend:
    """Queues events and sends them to a backend in throttled batches."""

    def __init__(self, backend: Backend, options: BatchOptions, counters: Counters, clock: Clock) -> None:
        self.name = "buffered"
        self._backend = backend
        self._batch_options = options
        self._audit_counters = counters
        self._clock = clock
        self._event_queue: deque[Object] = deque()
        self._wake_event = asyncio.Event()
        self._throttle_tokens = float(options.burst)
        self._last_refill_at = clock.monotonic()

    async def process(self, batch: Sequence[Object]) -> bool:
        capacity = self._batch_options.buffer_size - len(self._event_queue)
        self._event_queue.extend(batch[:capacity] if capacity < len(batch) else batch)
        self._wake_event.set()
        if capacity < len(batch):
            dropped_count = len(batch) - max(capacity, 0)
            self._audit_counters.record_failure(self.name, dropped_count, "audit buffer queue blocked")
            return False
        return True

    async def run(self) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._backend.run(), name="audit/backend")
                await self._send_batches()
        finally:
            await self._flush_buffered_events()

    async def _send_batches(self) -> None:
        while True:
            await self._wake_event.wait()
            if len(self._event_queue) < self._batch_options.max_size and self._batch_options.max_wait:
                await self._wait_for_batch()
            batch = self._pop_batch()
            if not self._event_queue:
                self._wake_event.clear()
            if batch:
                await self._throttle()
                await self._backend.process(batch)

    async def _wait_for_batch(self) -> None:
        """Waits until a batch is full or ``max_wait`` has passed."""
        wake_at = self._clock.monotonic() + self._batch_options.max_wait
        while (
            len(self._event_queue) < self._batch_options.max_size
            and (remaining_seconds := wake_at - self._clock.monotonic()) > 0
        ):
            self._wake_event.clear()
            await tasks.wait_for_event(self._wake_event, remaining_seconds, self._clock)

    def _pop_batch(self) -> list[Object]:
        queue = self._event_queue
        return [queue.popleft() for _ in range(min(len(queue), self._batch_options.max_size))]

    async def _throttle(self) -> None:
        qps = self._batch_options.qps
        if not qps:
            return
        now = self._clock.monotonic()
        self._throttle_tokens = min(
            self._batch_options.burst, self._throttle_tokens + (now - self._last_refill_at) * qps
        )
        self._last_refill_at = now
        self._throttle_tokens -= 1
        if self._throttle_tokens < 0:
            await self._clock.sleep(-self._throttle_tokens / qps)

    async def _flush_buffered_events(self) -> None:
        try:
            async with asyncio.timeout(_DRAIN_TIMEOUT_SECONDS):
                while batch := self._pop_batch():
                    await self._backend.process(batch)
        except TimeoutError:
            self._audit_counters.record_failure(self.name, len(self._event_queue), "the server has stopped")

    def close(self) -> None:
        self._backend.close()
