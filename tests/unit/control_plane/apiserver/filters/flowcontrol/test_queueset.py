"""A priority level's seats and queues, with a fake clock."""

import asyncio
import contextlib
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from control_plane.apiserver.filters.flowcontrol import shuffle_sharding
from control_plane.apiserver.filters.flowcontrol.queueset import QueueSet, Rejected, Ticket
from control_plane.apiserver.filters.flowcontrol.statistics import FlowStatistics


class ManualClock:
    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


class Level:
    """A level with one queue for each flow, so that the flows are what is compared."""

    def __init__(self, seats: int, *, queues: int = 4, length: int = 50) -> None:
        self.clock = ManualClock()
        self.set = QueueSet("test", self.clock)
        self.set.configure(queues, 1 if queues else 0, length)
        self.set.set_seat_limit(seats)
        self.flows = FlowStatistics("test", "test")

    def submit_request(self, flow: int = 0, seats: int = 1, final: int = 0, latency: float = 0.0) -> Ticket:
        return self.set.start_request(self.flows, (seats, final, latency), (flow,), None, self.clock.now)


def test_apf_dispatches_requests_immediately_while_seats_are_free() -> None:
    level = Level(seats=2)
    first, second = level.submit_request(), level.submit_request()
    assert first.waiter is None and second.waiter is None
    assert level.set.seats_in_use == 2


async def test_apf_queues_request_until_seat_is_released() -> None:
    level = Level(seats=1)
    first, second = level.submit_request(), level.submit_request()
    assert second.waiter is not None and not second.waiter.done()
    first.finish()
    assert second.waiter.done() and second.started_at
    second.finish()
    assert level.set.is_idle and level.set.seat_demand.current_seats == 0


async def test_apf_fair_queuing_keeps_busy_flow_from_delaying_light_flow() -> None:
    level = Level(seats=1)
    running = level.submit_request(flow=0)
    requests = [level.submit_request(flow=0) for _ in range(20)]
    single = level.submit_request(flow=1)
    dispatched: list[Ticket] = []
    waiting = [*requests, single]
    while waiting:
        level.clock.now += 0.1
        running.finish()
        running = next(ticket for ticket in waiting if ticket.started_at)
        waiting.remove(running)
        dispatched.append(running)
    assert dispatched.index(single) <= 1


async def test_apf_multi_seat_request_is_not_starved_by_single_seat_requests() -> None:
    level = Level(seats=3)
    first, second = level.submit_request(flow=0), level.submit_request(flow=0)
    wide = level.submit_request(flow=1, seats=3)
    level.clock.now += 1
    narrow = level.submit_request(flow=2)
    first.finish()
    assert not wide.started_at and not narrow.started_at
    second.finish()
    assert wide.started_at


async def test_apf_seats_stay_occupied_during_additional_latency() -> None:
    level = Level(seats=2)
    level.submit_request(final=2, latency=0.5).finish()
    waiting = level.submit_request()
    assert not waiting.started_at
    level.clock.now += 0.6
    level.set.set_seat_limit(2)
    assert waiting.started_at


async def test_apf_rejects_request_when_queue_is_full() -> None:
    level = Level(seats=1, length=2)
    tickets = [level.submit_request() for _ in range(3)]
    with pytest.raises(Rejected, match="queue-full"):
        level.submit_request()
    assert not level.submit_request(flow=1).started_at
    assert tickets[0].started_at


def test_apf_level_without_queues_rejects_request_when_no_seat_is_free() -> None:
    level = Level(seats=1, queues=0)
    level.submit_request().finish()
    level.submit_request()
    with pytest.raises(Rejected, match="concurrency-limit"):
        level.submit_request()


async def test_apf_removes_cancelled_request_from_queue() -> None:
    level = Level(seats=1)
    running, waiting = level.submit_request(), level.submit_request(flow=1)
    level.set.cancel_waiting_request(waiting)
    assert level.set.waiting_count == 0
    running.finish()
    assert level.set.is_idle and not waiting.started_at


def test_shuffle_sharding_deals_distinct_queues_and_unique_hands() -> None:
    hands = {
        shuffle_sharding.deal_hand(shuffle_sharding.flow_hash("s", f"user-{n}"), 64, 6) for n in range(200)
    }
    assert all(len(set(hand)) == 6 and max(hand) < 64 for hand in hands)
    assert len(hands) == 200


_STEPS = st.lists(
    st.one_of(
        st.tuples(
            st.just("ask"),
            st.integers(0, 3),
            st.integers(1, 4),
            st.integers(0, 3),
            st.sampled_from((0.0, 0.01)),
        ),
        st.tuples(st.just("finish"), st.integers(0, 100)),
        st.tuples(st.just("abandon"), st.integers(0, 100)),
        st.tuples(st.just("limit"), st.integers(0, 6)),
        st.tuples(st.just("wait"), st.sampled_from((0.001, 0.02))),
    ),
    max_size=60,
)


@settings(max_examples=200, deadline=None)
@given(steps=_STEPS)
def test_apf_seat_accounting_is_consistent_for_any_operation_sequence(steps: list[tuple[Any, ...]]) -> None:
    asyncio.run(_run_steps(steps))


async def _run_steps(steps: list[tuple[Any, ...]]) -> None:
    level = Level(seats=3, length=5)
    tickets: list[Ticket] = []
    for kind, *values in steps:
        running = [ticket for ticket in tickets if ticket.started_at]
        waiting = [ticket for ticket in tickets if not ticket.started_at]
        if kind == "ask":
            flow, seats, final, latency = values
            with contextlib.suppress(Rejected):
                tickets.append(level.submit_request(flow, seats, final if latency else 0, latency))
        elif kind == "finish" and running:
            ticket = running[values[0] % len(running)]
            ticket.finish()
            tickets.remove(ticket)
        elif kind == "abandon" and waiting:
            ticket = waiting[values[0] % len(waiting)]
            level.set.cancel_waiting_request(ticket)
            tickets.remove(ticket)
        elif kind == "limit":
            level.set.set_seat_limit(values[0])
        elif kind == "wait":
            level.clock.now += values[0]
        occupied = sum(ticket.seats for ticket in tickets if ticket.started_at)
        queued = sum(ticket.seats for ticket in tickets if not ticket.started_at)
        assert level.set.waiting_seats == queued
        assert level.set.seats_in_use >= occupied
        assert level.set.seat_demand.current_seats == level.set.seats_in_use + queued
        assert level.set.executing_count == sum(bool(ticket.started_at) for ticket in tickets)
    level.set.set_seat_limit(10)
    for _ in range(len(tickets) + 1):
        level.clock.now += 1
        level.set.set_seat_limit(10)
        for ticket in [ticket for ticket in tickets if ticket.started_at]:
            ticket.finish()
            tickets.remove(ticket)
    level.clock.now += 1
    level.set.release_expired_seats(level.clock.now)
    assert not tickets and level.set.is_idle
    assert level.set.seats_in_use == level.set.waiting_seats == level.set.seat_demand.current_seats == 0
    assert all(queue.is_idle and queue.seats_in_use == 0 for queue in level.set.queues)
    assert level.set._active_queue_count == 0
