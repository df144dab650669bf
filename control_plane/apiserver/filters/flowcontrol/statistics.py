"""Flow control counters, kept as plain numbers that ``metrics`` renders on each scrape."""

from control_plane.lib.metrics.histogram import Histogram

WAIT_BUCKETS = (0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0)
EXECUTION_BUCKETS = (0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0)
SEAT_BUCKETS = (1.0, 2.0, 4.0, 10.0)


class FlowStatistics:
    """The statistics of one FlowSchema in one priority level."""

    __slots__ = (
        "dispatched_count",
        "executing_count",
        "executing_seats",
        "execution_histogram",
        "flow_schema_name",
        "mutating_count",
        "priority_level_name",
        "rejected_wait_histogram",
        "rejections_by_reason",
        "seats_histogram",
        "wait_histogram",
        "waiting_count",
        "waiting_seats",
    )

    def __init__(self, level: str, schema: str) -> None:
        self.priority_level_name, self.flow_schema_name = level, schema
        self.dispatched_count = self.executing_count = self.executing_seats = 0
        #: The number of executing requests that are mutating.
        self.mutating_count = 0
        self.waiting_count = self.waiting_seats = 0
        self.rejections_by_reason: dict[str, int] = {}
        self.wait_histogram = Histogram(WAIT_BUCKETS)
        self.rejected_wait_histogram = Histogram(WAIT_BUCKETS)
        self.execution_histogram = Histogram(EXECUTION_BUCKETS)
        self.seats_histogram = Histogram(SEAT_BUCKETS)

    def record_start(self, seats: int, waited: float) -> None:
        self.dispatched_count += 1
        self.executing_count += 1
        self.executing_seats += seats
        # Most requests take one seat without waiting. Their count is derived at scrape time.
        if waited > 0:
            self.wait_histogram.observe(waited)
        if seats != 1:
            self.seats_histogram.observe(seats)

    def all_waits(self) -> Histogram:
        return self.wait_histogram.with_unrecorded(self.dispatched_count)

    def all_seat_counts(self) -> Histogram:
        return self.seats_histogram.with_unrecorded(self.dispatched_count, 1.0)

    def record_finish(self, seats: int, seconds: float) -> None:
        self.executing_count -= 1
        self.executing_seats -= seats
        self.execution_histogram.observe(seconds)

    def record_rejection(self, reason: str, waited: float) -> None:
        self.rejections_by_reason[reason] = self.rejections_by_reason.get(reason, 0) + 1
        self.rejected_wait_histogram.observe(waited)
