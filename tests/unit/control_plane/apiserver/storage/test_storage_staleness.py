import asyncio

import pytest

from control_plane.apiserver.storage.consistent_reads import RevisionGate, RevisionQueryBatcher
from control_plane.apiserver.storage.interface import BackendUnavailable


class Backend:
    """A backend that responds only when the test lets it."""

    def __init__(self) -> None:
        self.pending_queries: list[asyncio.Future[int]] = []

    async def current_revision(self) -> int:
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self.pending_queries.append(future)
        return await future


async def yield_to_event_loop() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


async def test_readers_share_revision_query_only_before_it_is_sent() -> None:
    backend = Backend()
    freshness = RevisionQueryBatcher(backend.current_revision)
    early = [freshness.revision() for _ in range(3)]
    await yield_to_event_loop()
    assert len(backend.pending_queries) == 1
    late = [freshness.revision() for _ in range(3)]
    await yield_to_event_loop()
    assert len(backend.pending_queries) == 1  # one at a time
    backend.pending_queries[0].set_result(5)
    await yield_to_event_loop()
    assert [await reader for reader in early] == [5, 5, 5]
    assert not any(reader.done() for reader in late)
    backend.pending_queries[1].set_result(9)
    assert [await reader for reader in late] == [9, 9, 9]
    await freshness.close()


async def test_failed_revision_query_fails_only_its_own_readers() -> None:
    backend = Backend()
    freshness = RevisionQueryBatcher(backend.current_revision)
    first = freshness.revision()
    await yield_to_event_loop()
    backend.pending_queries[0].set_exception(BackendUnavailable("down"))
    with pytest.raises(BackendUnavailable):
        await first
    second = freshness.revision()
    await yield_to_event_loop()
    backend.pending_queries[1].set_result(3)
    assert await second == 3


async def test_cancelled_reader_does_not_cancel_shared_revision_query() -> None:
    backend = Backend()
    freshness = RevisionQueryBatcher(backend.current_revision)
    cancelled, survivor = [freshness.revision() for _ in range(2)]
    await yield_to_event_loop()
    cancelled.cancel()
    await asyncio.gather(cancelled, return_exceptions=True)
    backend.pending_queries[0].set_result(4)
    assert await survivor == 4


async def test_closing_revision_query_batcher_fails_waiting_readers() -> None:
    backend = Backend()
    freshness = RevisionQueryBatcher(backend.current_revision)
    in_flight = freshness.revision()
    await yield_to_event_loop()
    waiting = freshness.revision()
    await yield_to_event_loop()
    await freshness.close()
    for task in (in_flight, waiting):
        with pytest.raises(BackendUnavailable):
            await task


async def test_revision_gate_wakes_waiters_whose_revision_is_reached() -> None:
    gate = RevisionGate()
    waits = {revision: asyncio.create_task(gate.wait_for_revision(revision, 60)) for revision in (3, 1, 2)}
    await yield_to_event_loop()
    gate.advance_to_revision(2)
    await yield_to_event_loop()
    assert [revision for revision, wait in waits.items() if wait.done()] == [1, 2]
    assert await gate.wait_for_revision(2, 0)
    assert not await gate.wait_for_revision(3, 0)
    gate.advance_to_revision(5)
    assert await waits[3]
