"""Fair queuing within one priority level.

Virtual time R advances at the rate at which each busy queue would be served if all were served at once. The
queue whose oldest request would finish first goes next, and the actual duration corrects the estimate
afterwards.

The uncontended path creates no task, future or timer. Seats held after a response, for notifying watchers,
are kept in a heap and released on demand. A timer only runs while requests are waiting.

Source: k8s.io/apiserver/pkg/util/flowcontrol/fairqueuing/queueset, KEP-1040.
"""

import asyncio
import heapq
from collections.abc import Callable, Sequence
from typing import Final

from control_plane.apiserver.filters.flowcontrol import allocation
from control_plane.apiserver.filters.flowcontrol.statistics import FlowStatistics
from control_plane.apiserver.filters.shared_limits import Usage

#: The estimated duration of a request in seconds.
SERVICE_SECONDS: Final = 0.003
QUEUE_FULL, CONCURRENCY_LIMIT, TIME_OUT, CANCELLED = (
    "queue-full",
    "concurrency-limit",
    "time-out",
    "cancelled",
)


class Rejected(Exception):
    """The request can neither run nor be queued. ``reason`` is the metric label."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class Queue:
    """One queue, with the virtual time at which its next request may start."""

    __slots__ = (
        "executing_count",
        "index",
        "next_dispatch_virtual_time",
        "seats_in_use",
        "waiting_seat_seconds",
        "waiting_tickets",
    )

    def __init__(self, index: int) -> None:
        self.index = index
        #: Tickets in order of arrival (a dict, so that any of them can leave).
        self.waiting_tickets: dict[Ticket, None] = {}
        self.waiting_seat_seconds = 0.0
        self.executing_count = 0
        self.seats_in_use = 0
        self.next_dispatch_virtual_time = 0.0

    @property
    def is_idle(self) -> bool:
        return not self.executing_count and not self.waiting_tickets

    @property
    def load(self) -> float:
        return self.waiting_seat_seconds + self.seats_in_use * SERVICE_SECONDS


class Ticket:
    """One request in a level. A queued request awaits ``waiter``, and ``finish`` releases its seats."""

    __slots__ = (
        "arrival_r",
        "arrived_at",
        "extra_latency_seconds",
        "final_seats",
        "flow_statistics",
        "queue",
        "queue_set",
        "request_details",
        "seats",
        "started_at",
        "waiter",
        "work",
    )
    #: Only set for requests that are charged to a queue.
    arrival_r: float
    work: float

    def __init__(
        self,
        level: QueueSet,
        statistics: FlowStatistics,
        estimate: tuple[int, int, float],
        details: object,
        now: float,
    ) -> None:
        self.queue_set = level
        self.flow_statistics = statistics
        self.seats, self.final_seats, self.extra_latency_seconds = estimate
        if self.final_seats > self.seats:
            self.seats = self.final_seats
        self.queue: Queue | None = None
        self.arrived_at = now
        self.started_at = 0.0
        self.waiter: asyncio.Future[None] | None = None
        self.request_details = details

    def finish(self) -> None:
        """Releases the seats. Call it exactly once."""
        self.queue_set.finish(self)

    def finish_mutation(self) -> None:
        self.flow_statistics.mutating_count -= 1
        self.queue_set.finish(self)


class QueueSet:
    """A priority level's queues and current seat ``limit``. Levels that reject have no queues."""

    def __init__(
        self, name: str, clock: Callable[[], float], *, exempt: bool = False, shared: Usage | None = None
    ) -> None:
        self._shared_usage = shared
        self.name = name
        self.is_exempt = exempt
        self.clock = clock
        self.seat_limit = 0
        self.queues: list[Queue] = []
        self.hand_size = 0
        self.queue_length_limit = 0
        self.seats_in_use = 0
        self.executing_count = 0
        self.waiting_count = 0
        self.waiting_seats = 0
        self.no_accommodation_count = 0
        self.seat_demand = allocation.SeatDemand(clock())
        self._backlogged_queues: dict[Queue, None] = {}
        self._active_queue_count = 0
        self._virtual_time = 0.0
        self._virtual_time_updated_at = clock()
        self._round_robin_index = 0
        self._held_seats_heap: list[tuple[float, int, int, Ticket]] = []
        self._held_seats_sequence = 0
        self._seat_release_timer: asyncio.TimerHandle | None = None

    def configure(self, queues: int, hand_size: int, queue_length_limit: int) -> None:
        """Changes the queue settings. Requests in removed queues are still served."""
        if len(self.queues) != queues:
            self.queues = [Queue(index) for index in range(queues)]
        self.hand_size, self.queue_length_limit = hand_size, queue_length_limit

    def set_seat_limit(self, limit: int) -> None:
        now = self.clock()
        self._advance_virtual_time(now)
        self.seat_limit = limit
        if self.waiting_count:
            self._dispatch_waiting_requests(now)

    def release_expired_seats(self, now: float) -> None:
        """Releases expired held seats, which otherwise only happens on demand."""
        self._advance_virtual_time(now)
        self._release_held_seats(now)

    @property
    def is_idle(self) -> bool:
        return not self.waiting_count and not self.executing_count

    # -- request lifecycle

    def start_request(
        self,
        statistics: FlowStatistics,
        estimate: tuple[int, int, float],
        hand: Sequence[int],
        details: object,
        now: float,
    ) -> Ticket:
        """Returns a ticket that is either executing or has a ``waiter``.

        Raises: Rejected.
        """
        ticket = Ticket(self, statistics, estimate, details, now)
        seats = ticket.seats
        # While half of the seats are free, fairness does not matter and no queue is charged.
        if self.is_exempt or (
            not self.waiting_count and (self.seats_in_use + seats) * 2 <= self._available_seats()
        ):
            self._start_executing(ticket, now)
            return ticket
        if self._held_seats_heap:
            self._release_held_seats(now)
        self._advance_virtual_time(now)
        has_seats = not self.waiting_count and self._can_accommodate_seats(seats)
        if not self.queues:
            # One request may always run. Otherwise a level that has lent all seats would show no demand.
            if not has_seats and (self.executing_count or self.waiting_count):
                raise Rejected(CONCURRENCY_LIMIT)
            self._start_executing(ticket, now)
            return ticket
        queue = self.queues[hand[0]]
        if queue.executing_count or queue.waiting_tickets:
            queue = min((self.queues[index] for index in hand), key=_queue_load)
        if queue.is_idle:
            queue.next_dispatch_virtual_time = self._virtual_time
            self._active_queue_count += 1
        ticket.queue = queue
        ticket.arrival_r = self._virtual_time
        ticket.work = estimate[0] * SERVICE_SECONDS + ticket.final_seats * ticket.extra_latency_seconds
        if has_seats:
            queue.next_dispatch_virtual_time += ticket.work
            self._start_executing(ticket, now)
            return ticket
        if len(queue.waiting_tickets) >= self.queue_length_limit:
            if queue.is_idle:
                self._active_queue_count -= 1
            raise Rejected(QUEUE_FULL)
        self._enqueue_request(ticket, queue, now)
        return ticket

    def _enqueue_request(self, ticket: Ticket, queue: Queue, now: float) -> None:
        ticket.waiter = asyncio.get_running_loop().create_future()
        queue.waiting_tickets[ticket] = None
        queue.waiting_seat_seconds += ticket.work
        self._backlogged_queues[queue] = None
        self.waiting_count += 1
        self.waiting_seats += ticket.seats
        ticket.flow_statistics.waiting_count += 1
        ticket.flow_statistics.waiting_seats += ticket.seats
        self.seat_demand.add(ticket.seats, now)
        self._dispatch_waiting_requests(now)

    def cancel_waiting_request(self, ticket: Ticket) -> None:
        """Removes a waiting request that timed out or was cancelled."""
        queue = ticket.queue
        if queue is None or ticket not in queue.waiting_tickets:
            # It was dispatched at the same moment, so release its seats.
            if ticket.started_at:
                self.finish(ticket)
            return
        now = self.clock()
        self._advance_virtual_time(now)
        self._remove_from_queue(ticket, queue)
        if queue.is_idle:
            self._active_queue_count -= 1
        self.seat_demand.add(-ticket.seats, now)
        # A request that needs many seats may have blocked smaller ones.
        self._dispatch_waiting_requests(now)

    def _remove_from_queue(self, ticket: Ticket, queue: Queue) -> None:
        del queue.waiting_tickets[ticket]
        queue.waiting_seat_seconds -= ticket.work
        if not queue.waiting_tickets:
            queue.waiting_seat_seconds = 0.0
            del self._backlogged_queues[queue]
        self.waiting_count -= 1
        self.waiting_seats -= ticket.seats
        ticket.flow_statistics.waiting_count -= 1
        ticket.flow_statistics.waiting_seats -= ticket.seats

    def _start_executing(self, ticket: Ticket, now: float) -> None:
        seats = ticket.seats
        ticket.started_at = now or 1e-9
        self.executing_count += 1
        self.seats_in_use += seats
        if self._shared_usage is not None:
            self._shared_usage.add(seats)
        queue = ticket.queue
        if queue is not None:
            queue.executing_count += 1
            queue.seats_in_use += seats
        if ticket.waiter is None:
            self.seat_demand.add(seats, now)
        ticket.flow_statistics.record_start(seats, now - ticket.arrived_at)

    def finish(self, ticket: Ticket) -> None:
        # Break the reference cycle. Only waiting requests' details are shown.
        ticket.request_details = None
        now = self.clock()
        elapsed = now - ticket.started_at
        seats = ticket.seats
        ticket.flow_statistics.record_finish(seats, elapsed)
        self.executing_count -= 1
        if self._shared_usage is not None:
            self._shared_usage.add(-seats)
        queue = ticket.queue
        if self._active_queue_count:
            self._advance_virtual_time(now)
        if queue is not None:
            # Replace the estimated duration with the actual one. A write's final seats are charged already.
            queue.next_dispatch_virtual_time += (elapsed - SERVICE_SECONDS) * (
                1 if ticket.final_seats else seats
            )
            if queue.waiting_tickets:
                oldest_ticket = next(iter(queue.waiting_tickets))
                queue.next_dispatch_virtual_time = max(
                    queue.next_dispatch_virtual_time, oldest_ticket.arrival_r
                )
        if ticket.extra_latency_seconds and not self.is_exempt:
            released_seats = seats - ticket.final_seats
            if released_seats:
                self._release_seats(queue, released_seats, now)
            self._held_seats_sequence += 1
            heapq.heappush(
                self._held_seats_heap,
                (now + ticket.extra_latency_seconds, self._held_seats_sequence, ticket.final_seats, ticket),
            )
        else:
            self._release_seats(queue, seats, now)
            if queue is not None:
                self._finish_executing(queue)
        if self.waiting_count:
            self._dispatch_waiting_requests(now)

    def _release_seats(self, queue: Queue | None, seats: int, now: float) -> None:
        self.seats_in_use -= seats
        if queue is not None:
            queue.seats_in_use -= seats
        self.seat_demand.add(-seats, now)

    def _finish_executing(self, queue: Queue) -> None:
        queue.executing_count -= 1
        if queue.is_idle:
            self._active_queue_count -= 1

    def _release_held_seats(self, now: float) -> None:
        held_seats = self._held_seats_heap
        while held_seats and held_seats[0][0] <= now:
            _, _, seats, ticket = heapq.heappop(held_seats)
            self._release_seats(ticket.queue, seats, now)
            if ticket.queue is not None:
                self._finish_executing(ticket.queue)

    # -- virtual time and dispatch

    def _advance_virtual_time(self, now: float) -> None:
        elapsed = now - self._virtual_time_updated_at
        if elapsed <= 0:
            return
        if self._active_queue_count:
            requested_seats = self.seats_in_use + self.waiting_seats
            self._virtual_time += (
                elapsed * min(requested_seats, self._available_seats()) / self._active_queue_count
            )
        self._virtual_time_updated_at = now

    def _available_seats(self) -> int:
        """The limit without the seats that other worker processes are using."""
        return (
            self.seat_limit
            if self._shared_usage is None
            else self._shared_usage.available_capacity(self.seat_limit)
        )

    def _can_accommodate_seats(self, seats: int) -> bool:
        limit = self._available_seats()
        if self.seats_in_use >= limit:
            return False
        # A request wider than the whole level runs alone.
        return self.seats_in_use + seats <= limit or not self.seats_in_use

    def _dispatch_waiting_requests(self, now: float) -> None:
        """Starts as many waiting requests as there are seats for."""
        if self._held_seats_heap:
            self._release_held_seats(now)
        while self.waiting_count and self.seats_in_use < self._available_seats():
            queue = self._next_queue()
            ticket = next(iter(queue.waiting_tickets))
            if not self._can_accommodate_seats(ticket.seats):
                # It keeps its turn: narrower requests must not starve a wide one.
                self.no_accommodation_count += 1
                break
            self._round_robin_index = queue.index
            self._remove_from_queue(ticket, queue)
            queue.next_dispatch_virtual_time += ticket.work
            self._start_executing(ticket, now)
            waiter = ticket.waiter
            if waiter is not None and not waiter.done():
                waiter.set_result(None)
        if self.waiting_count and self._held_seats_heap and self._seat_release_timer is None:
            delay = max(self._held_seats_heap[0][0] - now, 0.0)
            self._seat_release_timer = asyncio.get_running_loop().call_later(
                delay, self._on_seat_release_timer
            )

    def _on_seat_release_timer(self) -> None:
        self._seat_release_timer = None
        now = self.clock()
        self._advance_virtual_time(now)
        self._dispatch_waiting_requests(now)

    def _next_queue(self) -> Queue:
        best_queue: Queue | None = None
        best_key = (0.0, 0)
        size = len(self.queues) or 1
        for queue in self._backlogged_queues:
            finish_time = queue.next_dispatch_virtual_time + next(iter(queue.waiting_tickets)).work
            key = (finish_time, (queue.index - self._round_robin_index - 1) % size)
            if best_queue is None or key < best_key:
                best_queue, best_key = queue, key
        assert best_queue is not None
        return best_queue


def _queue_load(queue: Queue) -> float:
    return queue.load
