"""Request metrics, counted in plain dicts (the hot path does one lookup) and rendered when scraped.

Source: k8s.io/apiserver/pkg/endpoints/metrics/metrics.go.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from control_plane.api import scheme
from control_plane.apiserver.filters.exchange import Exchange

DURATION_BUCKETS = (
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0,
    20.0, 30.0, 45.0, 60.0,
)  # fmt: skip
SIZE_BUCKETS = (1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9)
#: Deprecated resources that are served, and the release that removes them, where that is known.
DEPRECATED = {("", "v1", "componentstatuses"): ""}
_METHODS = frozenset(("CONNECT", "DELETE", "GET", "PATCH", "POST", "PUT"))
_CONNECT_SUBRESOURCES = frozenset(("attach", "exec", "portforward", "proxy"))

#: verb, group, version, resource, subresource, scope
Key = tuple[str, str, str, str, str, str]


class _Histogram:
    """A histogram that ``RequestMetrics.observe`` updates inline, to avoid call overhead."""

    __slots__ = ("_bucket_bounds", "bucket_counts", "observed_sum")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self._bucket_bounds = bounds
        self.bucket_counts = [0] * (len(bounds) + 1)
        self.observed_sum = 0.0

    def cumulative_buckets(self) -> list[tuple[str, float]]:
        result: list[tuple[str, float]] = []
        cumulative_count = 0
        for upper_bound, count in zip(self._bucket_bounds, self.bucket_counts, strict=False):
            cumulative_count += count
            result.append((str(upper_bound), float(cumulative_count)))
        result.append(("+Inf", float(cumulative_count + self.bucket_counts[-1])))
        return result


class _Series:
    """The histograms of one key. ``sli_histogram``: durations without the time in queues."""

    __slots__ = ("duration_histogram", "size_histogram", "sli_histogram")

    def __init__(self) -> None:
        self.duration_histogram, self.sli_histogram = (
            _Histogram(DURATION_BUCKETS),
            _Histogram(DURATION_BUCKETS),
        )
        self.size_histogram = _Histogram(SIZE_BUCKETS)


class RequestMetrics:
    """Collects request counts, latencies and sizes for Prometheus.

    Only resources that ``find_resource`` returns become labels, so that clients cannot create unbounded
    series.
    """

    def __init__(
        self, inflight: Mapping[str, int], find_resource: Callable[[str, str, str], scheme.Resource | None]
    ) -> None:
        self._in_flight_counts = inflight
        self._find_resource = find_resource
        self._request_counts: dict[tuple[Key, int, bool], int] = {}
        self._series_by_key: dict[Key, _Series] = {}
        self._long_running_counts: dict[Key, int] = {}
        self._abort_counts: dict[Key, int] = {}
        self._termination_counts: dict[tuple[Key, int], int] = {}

    def series_key(self, exchange: Exchange) -> Key:
        info = exchange.info
        if not info.is_resource_request:
            return (_method_label(exchange), "", "", "", _path_label(info.path), "")
        scope = "resource" if info.name else "namespace" if info.namespace else "cluster"
        resource = self._find_resource(info.group, info.version, info.resource)
        if resource is None or (info.subresource and resource.subresource(info.subresource) is None):
            return (_verb_label(exchange), "", "", "", "", scope)
        return (_verb_label(exchange), info.group, info.version, info.resource, info.subresource, scope)

    def start_long_running(self, key: Key) -> None:
        self._long_running_counts[key] = self._long_running_counts.get(key, 0) + 1

    def finish_long_running(self, key: Key) -> None:
        if key in self._long_running_counts:
            self._long_running_counts[key] -= 1

    def _is_served(self, key: Key) -> bool:
        return not key[3] or self._find_resource(*key[1:4]) is not None

    def prune_unserved_series(self) -> None:
        """Removes the series of resources that are no longer served."""
        is_served = self._is_served
        self._request_counts = {
            entry: count for entry, count in self._request_counts.items() if is_served(entry[0])
        }
        self._termination_counts = {
            entry: count for entry, count in self._termination_counts.items() if is_served(entry[0])
        }
        self._series_by_key = {key: series for key, series in self._series_by_key.items() if is_served(key)}
        for counts in (self._long_running_counts, self._abort_counts):
            for key in [key for key in counts if not is_served(key)]:
                del counts[key]

    def observe(self, exchange: Exchange, key: Key, status: int, seconds: float) -> None:
        dry_run = exchange.context is not None and exchange.context.dry_run
        total = (key, status, dry_run)
        count = self._request_counts.get(total, 0)
        if not count and not self._is_served(key):  # The resource was removed meanwhile.
            key = (key[0], "", "", "", "", key[5])
            total = (key, status, dry_run)
            count = self._request_counts.get(total, 0)
        self._request_counts[total] = count + 1
        if exchange.request.timed_out:
            self._abort_counts[key] = self._abort_counts.get(key, 0) + 1
        if status in (429, 503, 504):
            termination_key = (key, status)
            self._termination_counts[termination_key] = self._termination_counts.get(termination_key, 0) + 1
        if exchange.long_running:
            return
        series = self._series_by_key.get(key)
        if series is None:
            series = self._series_by_key[key] = _Series()
        bucket = bisect_left(DURATION_BUCKETS, seconds)
        series.duration_histogram.bucket_counts[bucket] += 1
        series.duration_histogram.observed_sum += seconds
        if exchange.queue_wait_seconds:
            seconds -= exchange.queue_wait_seconds
            bucket = bisect_left(DURATION_BUCKETS, seconds)
        series.sli_histogram.bucket_counts[bucket] += 1
        series.sli_histogram.observed_sum += seconds
        if key[0] in ("GET", "LIST"):
            sent_bytes = exchange.request.sent_bytes
            series.size_histogram.bucket_counts[bisect_left(SIZE_BUCKETS, sent_bytes)] += 1
            series.size_histogram.observed_sum += sent_bytes

    def collect(self) -> Iterable[Metric]:
        names = ("verb", "group", "version", "resource", "subresource", "scope")
        component = ("apiserver",)
        total = CounterMetricFamily(
            "apiserver_request",
            "Counter of apiserver requests broken out for each verb, dry run value, group, version, "
            "resource, scope, component, and HTTP response code.",
            labels=(*names, "component", "code", "dry_run"),
        )
        for (key, code, dry_run), count in self._request_counts.items():
            total.add_metric((*key, *component, str(code), "All" if dry_run else ""), count)
        yield total
        durations = HistogramMetricFamily(
            "apiserver_request_duration_seconds",
            "Response latency distribution in seconds for each verb, group, version, resource, subresource, "
            "scope and component.",
            labels=(*names, "component"),
        )
        for key, series in self._series_by_key.items():
            durations.add_metric(
                (*key, *component),
                series.duration_histogram.cumulative_buckets(),
                series.duration_histogram.observed_sum,
            )
        yield durations
        yield self._sli_duration_metric(names)
        sizes = HistogramMetricFamily(
            "apiserver_response_sizes",
            "Response size distribution in bytes for each group, version, verb, resource, subresource, "
            "scope.",
            labels=(*names, "component"),
        )
        for key, series in self._series_by_key.items():
            if series.size_histogram.observed_sum:
                sizes.add_metric(
                    (*key, *component),
                    series.size_histogram.cumulative_buckets(),
                    series.size_histogram.observed_sum,
                )
        yield sizes
        running_metric = GaugeMetricFamily(
            "apiserver_longrunning_requests",
            "Gauge of all active long-running apiserver requests.",
            labels=(*names, "component"),
        )
        for key, active_count in self._long_running_counts.items():
            running_metric.add_metric((*key, *component), active_count)
        yield running_metric
        aborted_metric = CounterMetricFamily(
            "apiserver_request_aborts",
            "Number of requests which apiserver aborted possibly due to a timeout.",
            labels=names,
        )
        for key, count in self._abort_counts.items():
            aborted_metric.add_metric(key, count)
        yield aborted_metric
        terminated_metric = CounterMetricFamily(
            "apiserver_request_terminations",
            "Number of requests which apiserver terminated in self-defense.",
            labels=(*names, "component", "code"),
        )
        for (key, code), count in self._termination_counts.items():
            terminated_metric.add_metric((*key, *component, str(code)), count)
        yield terminated_metric
        yield self._deprecated_apis_metric()
        inflight_metric = GaugeMetricFamily(
            "apiserver_current_inflight_requests",
            "Maximal number of currently used inflight request limit of this apiserver per request kind.",
            labels=("request_kind",),
        )
        for request_kind, number in self._in_flight_counts.items():
            inflight_metric.add_metric((request_kind,), number)
        yield inflight_metric

    def _sli_duration_metric(self, names: tuple[str, ...]) -> Metric:
        """The durations without the time spent in queues of priority and fairness."""
        family = HistogramMetricFamily(
            "apiserver_request_sli_duration_seconds",
            "Response latency distribution (not counting webhook duration and priority & fairness queue wait "
            "times) in seconds for each verb, group, version, resource, subresource, scope and component.",
            labels=(*names, "component"),
        )
        for key, series in self._series_by_key.items():
            family.add_metric(
                (*key, "apiserver"),
                series.sli_histogram.cumulative_buckets(),
                series.sli_histogram.observed_sum,
            )
        return family

    def _deprecated_apis_metric(self) -> Metric:
        family = GaugeMetricFamily(
            "apiserver_requested_deprecated_apis",
            "Gauge of deprecated APIs that have been requested, broken out by API group, version, resource, "
            "subresource, and removed_release.",
            labels=("group", "version", "resource", "subresource", "removed_release"),
        )
        deprecated_apis = {key[1:5] for key, _, _ in self._request_counts if key[1:4] in DEPRECATED}
        for group, version, resource, subresource in sorted(deprecated_apis):
            removed_release = DEPRECATED[group, version, resource]
            family.add_metric((group, version, resource, subresource, removed_release), 1)
        return family


def _verb_label(exchange: Exchange) -> str:
    info = exchange.info
    if info.subresource in _CONNECT_SUBRESOURCES:
        return "CONNECT"
    match info.verb:
        case "list" | "watch" | "patch" | "get" | "delete":
            return info.verb.upper()
        case "create":
            return "POST"
        case "update":
            return "PUT"
        case "deletecollection":
            return "DELETECOLLECTION"
        case _:
            return _method_label(exchange)


def _method_label(exchange: Exchange) -> str:
    method = exchange.request.method
    return method if method in _METHODS else "other"


_PATHS = (
    "/healthz",
    "/livez",
    "/readyz",
    "/metrics",
    "/version",
    "/api",
    "/apis",
    "/openapi",
    "/openid",
    "/.well-known",
)


def _path_label(path: str) -> str:
    """Maps a path to a fixed set of labels, so that scanners cannot create unbounded series."""
    return next((prefix for prefix in _PATHS if path == prefix or path.startswith(prefix + "/")), "")
