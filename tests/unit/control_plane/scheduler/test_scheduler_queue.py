"""The scheduling queue: order, back-off, and what wakes a waiting pod."""

import asyncio

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.scheduler.queue import SchedulingQueue
from tests.unit.control_plane.scheduler.queued_pods import pod_info, pop_and_reject, pop_name


async def test_queue_orders_by_priority_then_arrival() -> None:
    queue = SchedulingQueue(FakeClock())
    for name, priority in (("a", 0), ("b", 10), ("c", 0), ("d", 10)):
        queue.add(pod_info(name, priority))
    assert [pop_name(queue) for _ in range(5)] == ["b", "d", "a", "c", ""]


async def test_unschedulable_pod_waits_for_relevant_cluster_event() -> None:
    clock = FakeClock()
    queue = SchedulingQueue(clock)
    queue.add(pod_info("p"))
    pop_and_reject(queue, "p", "NodeResourcesFit")
    await clock.advance(20)
    queue.requeue_unschedulable_pods(frozenset({"VolumeBinding"}))
    assert pop_name(queue) == ""
    queue.requeue_unschedulable_pods(frozenset({"NodeResourcesFit"}))
    assert pop_name(queue) == "p"


async def test_backoff_doubles_from_one_to_ten_seconds() -> None:
    clock = FakeClock()
    queue = SchedulingQueue(clock)
    task = asyncio.create_task(queue.run())
    queue.add(pod_info("p"))
    for seconds in (1, 2, 4, 8, 10, 10):
        pop_and_reject(queue, "p", "X")
        queue.requeue_unschedulable_pods()
        await clock.advance(seconds - 0.2)
        assert pop_name(queue) == ""
        await clock.advance(0.8)
    assert pop_name(queue) == "p"
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


@pytest.mark.parametrize(("helps", "state"), [(None, "backoff"), ("X", "backoff"), ("Y", "unschedulable")])
async def test_cluster_event_during_scheduling_attempt_is_not_missed(helps: str | None, state: str) -> None:
    clock = FakeClock()
    queue = SchedulingQueue(clock)
    queue.add(pod_info("p"))
    item = queue.try_pop()
    assert item is not None
    before = queue.cluster_event_count
    queue.requeue_unschedulable_pods(frozenset({helps}) if helps else None)
    queue.requeue(item, frozenset({"X"}), before)
    assert queue.pending_pod_counts()[state] == 1


async def test_idle_queue_pops_pods_from_backoff() -> None:
    queue = SchedulingQueue(FakeClock())
    for name in ("error", "rejected", "flying"):
        queue.add(pod_info(name))
    pop_and_reject(queue, "error")
    pop_and_reject(queue, "rejected", "X")
    assert pop_name(queue) == "flying"
    queue.requeue_unschedulable_pods()
    consumer = asyncio.create_task(queue.pop())
    await asyncio.sleep(0)
    assert not consumer.done()
    queue.remove_bound_pod("flying")
    assert (await consumer).info.name == "rejected"
    # Who met an error does not meet the next one at once.
    queue.remove_bound_pod("rejected")
    consumer = asyncio.create_task(queue.pop())
    await asyncio.sleep(0)
    assert not consumer.done()
    consumer.cancel()
    await asyncio.gather(consumer, return_exceptions=True)


async def test_pod_whose_capacity_was_freed_skips_backoff() -> None:
    queue = SchedulingQueue(FakeClock())
    queue.add(pod_info("p"))
    pop_and_reject(queue, "p", "X")
    queue.requeue_unschedulable_pods()
    assert pop_name(queue) == ""
    queue.retry_without_backoff("p")
    item = queue.try_pop()
    assert item is not None
    # It happens while the pod is being rejected, too.
    queue.retry_without_backoff("p")
    queue.requeue(item, frozenset({"X"}), queue.cluster_event_count)
    pop_and_reject(queue, "p", "X")
    assert pop_name(queue) == ""


async def test_unschedulable_pod_is_retried_after_five_minutes() -> None:
    clock = FakeClock()
    queue = SchedulingQueue(clock)
    task = asyncio.create_task(queue.run())
    queue.add(pod_info("p"))
    pop_and_reject(queue, "p", "X")
    await clock.advance(299)
    assert pop_name(queue) == ""
    await clock.advance(2)
    assert pop_name(queue) == "p"
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


async def test_pods_are_not_popped_until_scheduling_gates_are_removed() -> None:
    queue = SchedulingQueue(FakeClock())
    queue.add(pod_info("p", schedulingGates=[{"name": "g"}]))
    queue.requeue_unschedulable_pods()
    assert pop_name(queue) == "" and queue.pending_pod_counts()["gated"] == 1
    queue.add(pod_info("p"))
    assert pop_name(queue) == "p"


async def test_deleted_pods_are_not_requeued() -> None:
    clock = FakeClock()
    queue = SchedulingQueue(clock)
    queue.add(pod_info("active"))
    queue.delete("active")
    queue.add(pod_info("flying"))
    item = queue.try_pop()
    assert item is not None
    queue.delete("flying")
    queue.requeue(item, frozenset({"X"}), queue.cluster_event_count)
    queue.requeue_unschedulable_pods()
    assert pop_name(queue) == "" and len(queue) == 0


async def test_blocked_pop_returns_next_added_pod() -> None:
    queue = SchedulingQueue(FakeClock())
    consumer = asyncio.create_task(queue.pop())
    await asyncio.sleep(0)
    queue.add(pod_info("p"))
    assert (await consumer).info.name == "p"


async def test_backoff_does_not_overflow_after_many_attempts() -> None:
    clock = FakeClock()
    queue = SchedulingQueue(clock)
    queue.add(pod_info("p"))
    pop_and_reject(queue, "p", "X").attempts = 2000
    await clock.advance(10)
    queue.requeue_unschedulable_pods()
    assert pop_name(queue) == "p"
