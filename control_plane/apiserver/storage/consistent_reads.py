"""Consistent reads from the watch cache.

``RevisionQueryBatcher`` gets the backend's current revision, and ``RevisionGate`` waits for the cache to
reach it. A reader can only share a query that has not been sent yet, because one in flight could miss a write
that the reader saw.

Source: KEP-2340 (consistent reads from cache), the Raft dissertation, section 6.4 (read index).
"""

import asyncio
import heapq
from collections.abc import Awaitable, Callable

from control_plane.apiserver.storage.interface import BackendUnavailable
from control_plane.lib import tasks

#: The loop iterations that a query waits for more readers. They take microseconds on an idle server, and
#: batch many reads on a busy one.
_BATCHING_ITERATIONS = 4


class RevisionGate:
    """Lets tasks wait until the cache reaches a revision."""

    def __init__(self) -> None:
        self.revision = 0
        self._waiters: list[tuple[int, int, asyncio.Future[None]]] = []
        self._waiter_sequence = 0

    def advance_to_revision(self, revision: int) -> None:
        self.revision = revision
        while self._waiters and self._waiters[0][0] <= revision:
            waiter = heapq.heappop(self._waiters)[2]
            if not waiter.done():
                waiter.set_result(None)

    async def wait_for_revision(self, revision: int, timeout: float) -> bool:
        """Waits for ``revision``; False when the timeout came first."""
        if revision <= self.revision:
            return True
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiter_sequence += 1
        heapq.heappush(self._waiters, (revision, self._waiter_sequence, waiter))
        try:
            async with asyncio.timeout(timeout):
                await waiter
        except TimeoutError:
            return revision <= self.revision
        return True


class RevisionQueryBatcher:
    """Batches concurrent queries for the backend's current revision."""

    def __init__(self, query_revision: Callable[[], Awaitable[int]]) -> None:
        self._query_revision = query_revision
        self._waiting_readers: list[asyncio.Future[int]] = []
        self._query_task: asyncio.Task[None] | None = None

    def revision(self) -> asyncio.Future[int]:
        """Returns the backend's revision, from a query that is sent after this call."""
        loop = asyncio.get_running_loop()
        reader: asyncio.Future[int] = loop.create_future()
        self._waiting_readers.append(reader)
        if self._query_task is None:
            self._query_task = tasks.start_job("read-index", self._run_batched_queries(), loop)
        return reader

    async def _run_batched_queries(self) -> None:
        try:
            while self._waiting_readers:
                for _ in range(_BATCHING_ITERATIONS):
                    await asyncio.sleep(0)
                readers, self._waiting_readers = self._waiting_readers, []
                await self._resolve_readers(readers)
        finally:
            self._query_task = None

    async def _resolve_readers(self, readers: list[asyncio.Future[int]]) -> None:
        try:
            revision = await self._query_revision()
        except Exception as error:
            _fail_readers(readers, error)
        except asyncio.CancelledError:
            _fail_readers(readers, BackendUnavailable("the store is closing"))
            raise
        else:
            for reader in readers:
                if not reader.done():
                    reader.set_result(revision)

    async def close(self) -> None:
        await tasks.stop(self._query_task)
        _fail_readers(self._waiting_readers, BackendUnavailable("the store is closing"))


def _fail_readers(readers: list[asyncio.Future[int]], error: Exception) -> None:
    for reader in readers:
        if not reader.done():  # It may have been cancelled.
            reader.set_exception(error)
