"""The ``apiserver_flowcontrol_*`` metrics, rendered from the plain numbers when scraped.

Source: k8s.io/apiserver/pkg/util/flowcontrol/metrics/metrics.go.
"""

import math
from collections.abc import Callable, Iterable

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    Metric,
)

from control_plane.apiserver.filters.flowcontrol.controller import Controller, Level
from control_plane.apiserver.filters.flowcontrol.statistics import FlowStatistics
from control_plane.lib.metrics.histogram import HistogramFamily

_PREFIX = "apiserver_flowcontrol_"
_FLOW = ("priority_level", "flow_schema")
_GAUGES: tuple[tuple[str, str, Callable[[FlowStatistics], int]], ...] = (
    (
        "current_executing_requests",
        "Number of requests in initial (for a WATCH) or any (for a non-WATCH) execution stage in the API "
        "Priority and Fairness subsystem",
        lambda flow: flow.executing_count,
    ),
    (
        "current_executing_seats",
        "Concurrency (number of seats) occupied by the currently executing (initial stage for a WATCH, any "
        "stage otherwise) requests in the API Priority and Fairness subsystem",
        lambda flow: flow.executing_seats,
    ),
    (
        "current_inqueue_requests",
        "Number of requests currently pending in queues of the API Priority and Fairness subsystem",
        lambda flow: flow.waiting_count,
    ),
    (
        "current_inqueue_seats",
        "Number of seats currently pending in queues of the API Priority and Fairness subsystem",
        lambda flow: flow.waiting_seats,
    ),
)
_LEVEL_GAUGES: tuple[tuple[str, str, Callable[[Level], float]], ...] = (
    (
        "nominal_limit_seats",
        "Nominal number of execution seats configured for each priority level",
        lambda level: level.limits.nominal,
    ),
    (
        "lower_limit_seats",
        "Configured lower bound on number of execution seats available to each priority level",
        lambda level: level.limits.lowest,
    ),
    (
        "upper_limit_seats",
        "Configured upper bound on number of execution seats available to each priority level",
        lambda level: level.limits.highest,
    ),
    (
        "current_limit_seats",
        "current derived number of execution seats available to each priority level",
        lambda level: level.queues.seat_limit,
    ),
    (
        "demand_seats_high_watermark",
        "High watermark, over last adjustment period, of demand_seats",
        lambda level: level.demand.high,
    ),
    (
        "demand_seats_average",
        "Time-weighted average, over last adjustment period, of demand_seats",
        lambda level: level.demand.average,
    ),
    (
        "demand_seats_stdev",
        "Time-weighted standard deviation, over last adjustment period, of demand_seats",
        lambda level: level.demand.deviation,
    ),
    ("demand_seats_smoothed", "Smoothed seat demands", lambda level: level.smoothed),
    ("target_seats", "Seat allocation targets", lambda level: level.target),
)


class FlowControlMetrics:
    """Exports the controller's flow and level statistics to Prometheus."""

    def __init__(self, controller: Controller) -> None:
        self._controller = controller

    def collect(self) -> Iterable[Metric]:
        flows = list(self._controller.flow_statistics.values())
        for name, text, value in _GAUGES:
            gauge = GaugeMetricFamily(_PREFIX + name, text, labels=_FLOW)
            for flow in flows:
                gauge.add_metric((flow.priority_level_name, flow.flow_schema_name), value(flow))
            yield gauge
        dispatched_metric = CounterMetricFamily(
            _PREFIX + "dispatched_requests",
            "Number of requests executed by API Priority and Fairness subsystem",
            labels=_FLOW,
        )
        rejected_metric = CounterMetricFamily(
            _PREFIX + "rejected_requests",
            "Number of requests rejected by API Priority and Fairness subsystem",
            labels=(*_FLOW, "reason"),
        )
        for flow in flows:
            dispatched_metric.add_metric(
                (flow.priority_level_name, flow.flow_schema_name), flow.dispatched_count
            )
            for reason, count in flow.rejections_by_reason.items():
                rejected_metric.add_metric((flow.priority_level_name, flow.flow_schema_name, reason), count)
        yield dispatched_metric
        yield rejected_metric
        yield from self._collect_histograms(flows)
        yield from self._collect_level_metrics()

    def _collect_histograms(self, flows: list[FlowStatistics]) -> Iterable[Metric]:
        wait_metric = HistogramFamily(
            _PREFIX + "request_wait_duration_seconds",
            "Length of time a request spent waiting in its queue",
            labels=(*_FLOW, "execute"),
        )
        execution_metric = HistogramFamily(
            _PREFIX + "request_execution_seconds",
            "Duration of initial stage (for a WATCH) or any (for a non-WATCH) stage of request execution in "
            "the API Priority and Fairness subsystem",
            labels=(*_FLOW, "type"),
        )
        seats = HistogramFamily(
            _PREFIX + "work_estimated_seats",
            "Number of estimated seats (maximum of initial and final seats) associated with requests in API "
            "Priority and Fairness",
            labels=_FLOW,
        )
        for flow in flows:
            labels = (flow.priority_level_name, flow.flow_schema_name)
            wait_metric.add_histogram((*labels, "true"), flow.all_waits())
            if flow.rejections_by_reason:
                wait_metric.add_histogram((*labels, "false"), flow.rejected_wait_histogram)
            execution_metric.add_histogram((*labels, "regular"), flow.execution_histogram)
            seats.add_histogram(labels, flow.all_seat_counts())
        yield wait_metric
        yield execution_metric
        yield seats

    def _collect_level_metrics(self) -> Iterable[Metric]:
        levels = list(self._controller.priority_levels.values())
        for name, text, value in _LEVEL_GAUGES:
            gauge = GaugeMetricFamily(_PREFIX + name, text, labels=("priority_level",))
            for level in levels:
                gauge.add_metric((level.name,), value(level))
            yield gauge
        fraction = self._controller.fair_fraction
        yield GaugeMetricFamily(
            _PREFIX + "seat_fair_frac",
            "Fair fraction of server's concurrency to allocate to each priority level that can use it",
            value=0.0 if math.isinf(fraction) else fraction,
        )
        no_accommodation_metric = CounterMetricFamily(
            _PREFIX + "request_dispatch_no_accommodation",
            "Number of times a dispatch attempt resulted in a non accommodation due to lack of available "
            "seats",
            labels=("priority_level",),
        )
        for level in levels:
            no_accommodation_metric.add_metric((level.name,), level.queues.no_accommodation_count)
        yield no_accommodation_metric
