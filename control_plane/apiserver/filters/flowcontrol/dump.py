"""The tables below ``/debug/api_priority_and_fairness/``.

Source: k8s.io/apiserver/pkg/util/flowcontrol/apf_controller_debug.go.
"""

from collections.abc import Iterable, Iterator
from datetime import timedelta

from control_plane.apiserver.filters.exchange import Exchange
from control_plane.apiserver.filters.flowcontrol.controller import Controller
from control_plane.apiserver.filters.flowcontrol.queueset import Ticket
from control_plane.lib.clock import Clock

PREFIX = "/debug/api_priority_and_fairness/"
_NONE = "<none>"


def dump_priority_levels(controller: Controller) -> str:
    rows = [
        ("PriorityLevelName", "ActiveQueues", "IsIdle", "IsQuiescing", "WaitingRequests", "ExecutingRequests",
         "DispatchedRequests", "RejectedRequests", "TimedoutRequests", "CancelledRequests")
    ]  # fmt: skip
    for name, level in sorted(controller.priority_levels.items()):
        queues = level.queues
        flows = [flow for flow in controller.flow_statistics.values() if flow.priority_level_name == name]
        rejected_by_reason: dict[str, int] = {}
        for flow in flows:
            for reason, count in flow.rejections_by_reason.items():
                rejected_by_reason[reason] = rejected_by_reason.get(reason, 0) + count
        timed_out, cancelled_count = (
            rejected_by_reason.pop("time-out", 0),
            rejected_by_reason.pop("cancelled", 0),
        )
        rows.append(
            (
                name,
                str(sum(not queue.is_idle for queue in queues.queues)),
                str(queues.is_idle).lower(),
                str(level.quiescing).lower(),
                str(queues.waiting_count),
                str(queues.executing_count),
                str(sum(flow.dispatched_count for flow in flows)),
                str(sum(rejected_by_reason.values())),
                str(timed_out),
                str(cancelled_count),
            )
        )
    return _format_table(rows)


def dump_queues(controller: Controller) -> str:
    rows: list[tuple[str, ...]] = [
        ("PriorityLevelName", "Index", "PendingRequests", "ExecutingRequests", "SeatsInUse", "NextDispatchR",
         "InitialSeatsSum", "MaxSeatsSum", "TotalWorkSum")
    ]  # fmt: skip
    for name, level in sorted(controller.priority_levels.items()):
        if not level.queues.queues:
            rows.append((name, *[_NONE] * 8))
        for queue in level.queues.queues:
            seats = str(sum(ticket.seats for ticket in queue.waiting_tickets))
            rows.append(
                (
                    name,
                    str(queue.index),
                    str(len(queue.waiting_tickets)),
                    str(queue.executing_count),
                    str(queue.seats_in_use),
                    f"{queue.next_dispatch_virtual_time:.8f}ss",
                    seats,
                    seats,
                    f"{queue.waiting_seat_seconds:.8f}ss",
                )
            )
    return _format_table(rows)


def dump_requests(controller: Controller, clock: Clock, *, details: bool) -> str:
    headings: tuple[str, ...] = ("PriorityLevelName", "FlowSchemaName", "QueueIndex", "RequestIndexInQueue",
        "FlowDistingsher", "ArriveTime", "InitialSeats", "FinalSeats", "AdditionalLatency")  # fmt: skip
    if details:
        headings += (
            "UserName",
            "Verb",
            "APIPath",
            "Namespace",
            "Name",
            "APIVersion",
            "Resource",
            "SubResource",
        )
    rows = [headings]
    for name, level in sorted(controller.priority_levels.items()):
        for queue in level.queues.queues:
            for index, ticket in enumerate(queue.waiting_tickets):
                rows.append((name, *_request_cells(ticket, queue.index, index, clock, details=details)))
    return _format_table(rows)


def _request_cells(ticket: Ticket, queue: int, index: int, clock: Clock, *, details: bool) -> Iterator[str]:
    exchange = ticket.request_details
    assert isinstance(exchange, Exchange)
    arrived_at = clock.now() - timedelta(seconds=clock.monotonic() - ticket.arrived_at)
    yield ticket.flow_statistics.flow_schema_name
    yield str(queue)
    yield str(index)
    yield exchange.flow_distinguisher
    yield arrived_at.strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    yield str(ticket.seats)
    yield str(ticket.final_seats)
    yield f"{ticket.extra_latency_seconds * 1000:g}ms" if ticket.extra_latency_seconds else "0s"
    if details:
        info = exchange.info
        yield exchange.user.name
        yield info.verb
        yield info.path
        yield info.namespace
        yield info.name
        yield f"{info.group}/{info.version}" if info.group else info.version
        yield info.resource
        yield info.subresource


def _format_table(rows: Iterable[tuple[str, ...]]) -> str:
    """Columns separated by commas and aligned, as upstream's tab writer does."""
    rows = list(rows)
    widths: list[int] = []
    for column in range(len(rows[0])):
        widths.append(max((len(row[column]) + 2 for row in rows if column < len(row) - 1), default=0))
    lines = []
    for row in rows:
        cells = [f"{cell},".ljust(max(widths[column], 8)) for column, cell in enumerate(row[:-1])]
        lines.append("".join(cells) + row[-1])
    return "\n".join(lines) + "\n"
