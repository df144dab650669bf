"""Evaluates upstream's SLOs for API calls from the API server's histograms, as ClusterLoader2 does."""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from prometheus_client.parser import text_string_to_metric_families

CALL_SECONDS, LIST_SECONDS, STARTUP_SECONDS = 1, 30, 5
_METRIC = "apiserver_request_sli_duration_seconds_bucket"
#: Cumulative counts by upper bound.
Buckets = Counter[float]


class Call(NamedTuple):
    """Each kind of call must meet its SLO separately."""

    verb: str
    resource: str
    subresource: str
    scope: str

    @property
    def limit(self) -> int:
        return LIST_SECONDS if self.verb == "LIST" and self.scope != "resource" else CALL_SECONDS

    def __str__(self) -> str:
        return f"{self.verb} {self.resource}/{self.subresource}".rstrip("/")


def calls_between(before: str, after: str) -> dict[Call, Buckets]:
    """Returns the histograms of the calls between two responses of /metrics, without watches."""
    calls: dict[Call, Buckets] = defaultdict(Counter)
    for sign, text in ((-1, before), (1, after)):
        lines = "\n".join(line for line in text.splitlines() if line.startswith(_METRIC))
        for family in text_string_to_metric_families(lines):
            for sample in family.samples:
                call = Call(*(sample.labels[name] for name in Call._fields))
                if call.resource and call.verb not in ("WATCH", "CONNECT"):
                    calls[call][float(sample.labels["le"])] += sign * int(sample.value)
    return {call: buckets for call, buckets in calls.items() if buckets[math.inf]}


def p99(histograms: Iterable[Buckets]) -> float:
    """Returns the 99th percentile of the histograms' sum, interpolated within a bucket like Prometheus's."""
    buckets: Buckets = Counter()
    for histogram in histograms:
        buckets.update(histogram)
    rank, lower, below = 0.99 * buckets[math.inf], 0.0, 0
    for upper, count in sorted(buckets.items())[:-1]:
        if count >= rank:
            return lower + (upper - lower) * (rank - below) / (count - below)
        lower, below = upper, count
    return lower
