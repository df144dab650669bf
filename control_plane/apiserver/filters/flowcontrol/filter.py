"""The Priority and Fairness filter, which admits, queues or rejects a request with 429.

Long-running requests are exempt, except that watches hold seats until they have sent their initial events.

Source: k8s.io/apiserver/pkg/server/filters/priority-and-fairness.go.
"""

import asyncio
from collections.abc import Iterator, Mapping

from control_plane.apiserver import http
from control_plane.apiserver.filters import inflight
from control_plane.apiserver.filters.exchange import EarlyResponse, Exchange
from control_plane.apiserver.filters.flowcontrol import queueset
from control_plane.apiserver.filters.flowcontrol.controller import Controller, Flow
from control_plane.apiserver.filters.flowcontrol.work_estimator import Estimator, ObjectCounter, WatchCounts

_READ_ONLY_VERBS = frozenset(("get", "list", "watch"))
#: The fraction of the request timeout that may be spent in a queue.
MAX_WAIT_FRACTION = 0.25
_MAX_WAIT_SECONDS = 60.0


class InFlightCounts(Mapping[str, int]):
    """The numbers of executing read-only and mutating requests, computed on demand."""

    def __init__(self, controller: Controller) -> None:
        self._controller = controller

    def __getitem__(self, kind: str) -> int:
        flows = self._controller.flow_statistics.values()
        mutating_count = sum(flow.mutating_count for flow in flows)
        return (
            mutating_count
            if kind == "mutating"
            else sum(flow.executing_count for flow in flows) - mutating_count
        )

    def __iter__(self) -> Iterator[str]:
        return iter(("readOnly", "mutating"))

    def __len__(self) -> int:
        return 2


class PriorityAndFairness:
    """Classifies each request and waits for its seats. ``request_timeout`` is in seconds."""

    def __init__(
        self,
        controller: Controller,
        count: ObjectCounter,
        *,
        request_timeout: float,
        size: ObjectCounter | None = None,
    ) -> None:
        self.controller = controller
        self.watch_counts = WatchCounts()
        self.in_flight_counts = InFlightCounts(controller)
        self._work_estimator = Estimator(count, self.watch_counts, size=size)
        self._max_wait_seconds = request_timeout * MAX_WAIT_FRACTION

    async def __call__(self, exchange: Exchange) -> None:
        verb = exchange.info.verb
        if exchange.long_running and verb != "watch":
            return
        flow = self.controller.classify_request(exchange.user, exchange.info)
        exchange.flow_distinguisher = flow.distinguisher
        request = exchange.request
        request.extra_headers.extend(flow.headers)
        level = flow.level
        work_estimate = self._work_estimator(exchange, level.most_seats)
        try:
            ticket = level.queues.start_request(
                flow.statistics, work_estimate, flow.hand, exchange, level.queues.clock()
            )
        except queueset.Rejected as rejection:
            raise self._reject_request(flow, rejection.reason, 0.0) from None
        if ticket.waiter is not None and not ticket.started_at:
            timeout = request.deadline - request.started_at if verb != "watch" else 0.0
            # Even a write is abandoned if its client leaves before it has started.
            was_cancellable, request.cancel_on_disconnect = request.cancel_on_disconnect, True
            await self._wait_for_seats(flow, ticket, timeout * MAX_WAIT_FRACTION or self._max_wait_seconds)
            request.cancel_on_disconnect = was_cancellable
            exchange.queue_wait_seconds = ticket.started_at - ticket.arrived_at
        if verb == "watch":
            self._release_seats_on_watch_start(exchange, ticket)
            return
        if verb in _READ_ONLY_VERBS:
            exchange.release.append(ticket.finish)
        else:
            flow.statistics.mutating_count += 1
            exchange.release.append(ticket.finish_mutation)

    async def _wait_for_seats(self, flow: Flow, ticket: queueset.Ticket, max_seconds: float) -> None:
        queues = flow.level.queues
        waiter = ticket.waiter
        assert waiter is not None
        reason = queueset.CANCELLED
        try:
            async with asyncio.timeout(min(max_seconds, _MAX_WAIT_SECONDS)):
                await waiter
            return
        except TimeoutError:
            if ticket.started_at:
                # The request was dispatched just as it timed out.
                return
            reason = queueset.TIME_OUT
            queues.cancel_waiting_request(ticket)
        except asyncio.CancelledError:
            queues.cancel_waiting_request(ticket)
            flow.statistics.record_rejection(reason, queues.clock() - ticket.arrived_at)
            raise
        raise self._reject_request(flow, reason, queues.clock() - ticket.arrived_at)

    def _release_seats_on_watch_start(self, exchange: Exchange, ticket: queueset.Ticket) -> None:
        """Releases a watch's seats when it has sent its initial events, has none, or fails."""
        held_tickets = [ticket]

        def release_seats() -> None:
            if held_tickets:
                held_tickets.pop().finish()

        def on_response_started() -> None:
            callbacks = exchange.context.after_initial_events if exchange.context else None
            if callbacks is None:
                release_seats()
                return
            # A client that does not read must return its seats before the requests behind it time out.
            seconds = min(self._max_wait_seconds, _MAX_WAIT_SECONDS) / 2
            timer = asyncio.get_running_loop().call_later(seconds, release_seats)
            callbacks.extend((release_seats, timer.cancel))
            exchange.release.append(timer.cancel)

        exchange.request.call_on_start(on_response_started)
        exchange.release.append(release_seats)
        key = self.watch_counts.watch_key(exchange)
        if key is not None:
            self.watch_counts.add(key)
            exchange.release.append(lambda: self.watch_counts.remove(key))

    def _reject_request(self, flow: Flow, reason: str, wait_seconds: float) -> EarlyResponse:
        flow.statistics.record_rejection(reason, wait_seconds)
        level = flow.level
        seconds = level.dropped.record_rejection(level.queues.clock())
        headers = (("Retry-After", str(seconds)), inflight.NOSNIFF)
        return EarlyResponse(http.text_response(429, inflight.MESSAGE, headers))
