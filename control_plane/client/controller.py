"""Runs a level-triggered controller: a work queue of keys, workers and retries with backoff.

Source: controller-runtime's pkg/internal/controller, client-go's work-queue pattern.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Hashable

from control_plane.api.errors import StatusError, is_conflict, is_not_found
from control_plane.client.own_writes import OwnWrites
from control_plane.client.rest import Unavailable
from control_plane.client.workqueue import ShutDown, WorkQueue
from control_plane.lib.clock import Clock, RealClock

log = logging.getLogger(__name__)

_TIME_SLICE = 0.05

#: Returns the seconds after which to requeue the key, or None. An exception causes a retry with backoff.
type Reconcile[Key] = Callable[[Key], Awaitable[float | None]]


class Controller[Key: Hashable]:
    """Runs ``workers`` reconcilers over one queue. ``enqueue`` is what informer handlers call."""

    def __init__(
        self,
        name: str,
        reconcile: Reconcile[Key],
        *,
        workers: int = 5,
        clock: Clock | None = None,
        queue: WorkQueue[Key] | None = None,
    ) -> None:
        self.name = name
        self._reconcile = reconcile
        self._worker_count = workers
        self._is_stopping = False
        self.queue: WorkQueue[Key] = WorkQueue(clock or RealClock(), name=name) if queue is None else queue
        self.own_writes: OwnWrites[Key] = OwnWrites(self.queue, clock or RealClock())

    def enqueue(self, key: Key) -> None:
        self.queue.add(key)

    async def run(self) -> None:
        """Works until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                workers = [
                    group.create_task(self._run_worker(), name=f"{self.name}-{number}")
                    for number in range(self._worker_count)
                ]
                try:
                    for worker in workers:
                        await asyncio.wait([worker])
                finally:
                    # The group cancels only once, and an error in a reconcile's cleanup can hide that.
                    self._is_stopping = True
        finally:
            self.queue.shut_down()

    async def _run_worker(self) -> None:
        yielded_at = time.monotonic()
        while not self._is_stopping:
            if time.monotonic() - yielded_at > _TIME_SLICE:
                # A reconcile that has nothing to write never suspends, and neither does a full queue.
                await asyncio.sleep(0)
                yielded_at = time.monotonic()
            try:
                key = await self.queue.get()
            except ShutDown:
                return
            try:
                await self.process(key)
            finally:
                self.queue.done(key)

    async def process(self, key: Key) -> None:
        """Reconciles one key. A failure is logged and retried, and never stops the worker."""
        if self.own_writes.postpone_if_stale(key):
            return
        try:
            with self.own_writes.recording(key):
                requeue_after = await self._reconcile(key)
        except (StatusError, Unavailable, TimeoutError) as error:
            if is_conflict(error) or is_not_found(error):
                # The cache is stale. The retry will see the update or deletion.
                log.debug("%s: %s: retrying: %s", self.name, key, error)
            else:
                log.warning("%s: %s: %s, retrying", self.name, key, error)
            self.queue.add_rate_limited(key)
        except Exception:
            log.exception("%s: %s: unexpected error, retrying", self.name, key)
            self.queue.add_rate_limited(key)
        else:
            self.queue.forget(key)
            if requeue_after is not None:
                self.queue.add_after(key, requeue_after)
