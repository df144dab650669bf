"""The work queue deduplicates keys, never processes one concurrently, and retries failures later."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from prometheus_client import REGISTRY

from control_plane.api.errors import not_found
from control_plane.client.controller import Controller
from control_plane.client.workqueue import ShutDown, WorkQueue
from control_plane.lib.clock import FakeClock


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
async def queue(clock: FakeClock) -> AsyncIterator[WorkQueue[str]]:
    work_queue: WorkQueue[str] = WorkQueue(clock)
    yield work_queue
    work_queue.shut_down()
    await asyncio.sleep(0)


async def test_workqueue_deduplicates_keys(queue: WorkQueue[str]) -> None:
    queue.add("a")
    queue.add("a")
    assert await queue.get() == "a"
    assert len(queue) == 0


async def test_key_added_while_processing_runs_once_more(queue: WorkQueue[str]) -> None:
    queue.add("a")
    key = await queue.get()
    queue.add("a")
    queue.add("a")
    assert len(queue) == 0
    queue.done(key)
    assert await queue.get() == "a"
    queue.done("a")
    assert len(queue) == 0


async def test_add_after_uses_earliest_due_time(queue: WorkQueue[str], clock: FakeClock) -> None:
    queue.add_after("a", 10)
    queue.add_after("a", 5)
    queue.add_after("a", 60)
    queue.add_after("b", 1)
    await clock.advance(1)
    assert await queue.get() == "b"
    await clock.advance(4)
    assert await queue.get() == "a"
    queue.done("a")
    await clock.advance(100)
    assert len(queue) == 0


async def test_rate_limited_delay_doubles_until_key_is_forgotten(
    queue: WorkQueue[str], clock: FakeClock
) -> None:
    for expected in (0.005, 0.01, 0.02):
        queue.add_rate_limited("a")
        await clock.advance(expected * 0.9)
        assert len(queue) == 0
        await clock.advance(expected * 0.2)
        queue.done(await queue.get())
    queue.forget("a")
    assert queue.num_requeues("a") == 0


async def test_workqueue_shutdown_releases_waiting_workers(queue: WorkQueue[str]) -> None:
    waiting = asyncio.create_task(queue.get())
    await asyncio.sleep(0)
    queue.shut_down()
    with pytest.raises(ShutDown):
        await waiting
    queue.add("a")
    assert len(queue) == 0


async def test_cancelled_worker_does_not_lose_key(queue: WorkQueue[str]) -> None:
    first, second = asyncio.create_task(queue.get()), asyncio.create_task(queue.get())
    await asyncio.sleep(0)
    queue.add("a")
    first.cancel()
    assert await second == "a"
    with pytest.raises(asyncio.CancelledError):
        await first


async def test_failed_reconcile_is_retried_and_requeue_after_is_honored(clock: FakeClock) -> None:
    reconciled: list[str] = []

    async def reconcile(key: str) -> float | None:
        reconciled.append(key)
        if len(reconciled) == 1:
            raise not_found("pods", "x")
        return 30.0 if len(reconciled) == 2 else None

    controller: Controller[str] = Controller("test", reconcile, workers=2, clock=clock)
    controller.enqueue("a")
    task = asyncio.create_task(controller.run())
    await clock.advance(1)
    assert reconciled == ["a", "a"]
    await clock.advance(30)
    assert reconciled == ["a", "a", "a"]
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_named_queue_exports_metrics(clock: FakeClock) -> None:
    queue: WorkQueue[str] = WorkQueue(clock, name="with-metrics")

    def value(name: str) -> float | None:
        return REGISTRY.get_sample_value(f"workqueue_{name}", {"name": "with-metrics"})

    queue.add("a")
    queue.add("b")
    queue.add("a")
    assert (value("adds_total"), value("depth")) == (2, 2)
    await clock.advance(3)
    key = await queue.get()
    await clock.advance(2)
    assert (value("depth"), value("unfinished_work_seconds")) == (1, 2)
    queue.done(key)
    queue.add_rate_limited(key)
    assert (value("queue_duration_seconds_sum"), value("work_duration_seconds_sum")) == (3, 2)
    assert (value("retries_total"), value("longest_running_processor_seconds")) == (1, 0)
    queue.shut_down()


async def test_controller_stops_although_a_failed_cleanup_has_hidden_the_cancellation() -> None:
    started, keys = asyncio.Event(), []

    async def reconcile(key: str) -> None:
        keys.append(key)
        try:
            started.set()
            await asyncio.Event().wait()
        finally:
            if key == "first":
                raise OSError("Directory not empty")

    controller = Controller("test", reconcile, workers=1)
    for key in ("first", "second"):
        controller.enqueue(key)
    running = asyncio.create_task(controller.run())
    await started.wait()
    running.cancel()
    await FakeClock.settle()
    assert running.cancelled()
    assert keys == ["first"]
