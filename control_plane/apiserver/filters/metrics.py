"""Request metrics, counted in plain dicts (the hot path does one lookup) and rendered when scraped.

Source: k8s.io/apiserver/pkg/endpoints/metrics/metrics.go.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    Metric,
)

from control_plane.api import scheme
from control_plane.apiserver.filters.exchange import Exchange
from control_plane.lib.metrics.histogram import Histogram, HistogramFamily

DURATION_BUCKETS = (
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0,
    20.0, 30.0, 45.0, 60.0,
)  # fmt: skip
SIZE_BUCKETS = (1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9)
#: Deprecated resources that are served, and the release that removes them, where that is known.
DEPRECATED = {("", "v1", "componentstatuses"): "", ("", "v1", "endpoints"): ""}
_METHODS = frozenset(("CONNECT", "DELETE", "GET", "PATCH", "POST", "PUT"))
_CONNECT_SUBRESOURCES = frozenset(("attach", "exec", "log", "portforward", "proxy"))
_VERB_LABELS = {
    "create": "POST",
    "delete": "DELETE",
    "deletecollection": "DELETE",
    "get": "GET",
    "list": "LIST",
    "update": "PUT",
    "watch": "WATCH",
}
_KEY_LABELS = ("verb", "group", "version", "resource", "subresource", "scope")

#: verb, group, version, resource, subresource, scope
type Key = tuple[str, str, str, str, str, str]


class _Series:
    """The metrics of the requests with one key that are dry runs, or that are not.

    ``sli_histogram`` has the durations without the time in queues and admission webhooks.
    """

    __slots__ = ("counts_by_status", "duration_histogram", "size_histogram", "sli_histogram")

    def __init__(self) -> None:
        self.counts_by_status: defaultdict[int, int] = defaultdict(int)
        self.duration_histogram = Histogram(DURATION_BUCKETS)
        self.sli_histogram = Histogram(DURATION_BUCKETS)
        self.size_histogram = Histogram(SIZE_BUCKETS)


class RequestMetrics:
    """Collects request counts, latencies and sizes for Prometheus.

    Only resources that ``find_resource`` returns become labels, so that clients cannot create unbounded
    series.
    """

    def __init__(
        self,
        inflight: Mapping[str, int],
        find_resource: Callable[[str, str, str], scheme.Resource | None],
        is_deprecated_crd_version: Callable[[str, str, str], bool] = lambda *_: False,
    ) -> None:
        self._is_deprecated_crd_version = is_deprecated_crd_version
        self._in_flight_counts = inflight
        self._find_resource = find_resource
        self._series_by_key: dict[Key, _Series] = {}
        self._dry_run_series_by_key: dict[Key, _Series] = {}
        self._long_running_counts: dict[Key, int] = {}
        self._abort_counts: dict[Key, int] = {}

    def series_key(self, exchange: Exchange) -> Key:
        info = exchange.info
        if not info.is_resource_request:
            return (_method_label(exchange), "", "", "", _path_label(info.path), "")
        is_one_object = info.name or info.verb == "create"
        scope = "resource" if is_one_object else "namespace" if info.namespace else "cluster"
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
        tables = (
            self._series_by_key,
            self._dry_run_series_by_key,
            self._long_running_counts,
            self._abort_counts,
        )
        for table in tables:
            for key in [key for key in table if not self._is_served(key)]:
                del table[key]

    def observe(self, exchange: Exchange, key: Key, status: int, seconds: float) -> None:
        context = exchange.context
        table = (
            self._dry_run_series_by_key if context is not None and context.dry_run else self._series_by_key
        )
        series = table.get(key)
        if series is None:
            if not self._is_served(key):  # The resource was removed meanwhile.
                key = (key[0], "", "", "", "", key[5])
            series = table.get(key) or table.setdefault(key, _Series())
        series.counts_by_status[status] += 1
        if exchange.request.timed_out:
            self._abort_counts[key] = self._abort_counts.get(key, 0) + 1
        # The histograms are updated inline, because every request comes here.
        bucket = bisect_left(DURATION_BUCKETS, seconds)
        series.duration_histogram.bucket_counts[bucket] += 1
        series.duration_histogram.observed_sum += seconds
        if exchange.long_running:
            return
        if exchange.queue_wait_seconds or (context is not None and context.webhook_seconds):
            waited = exchange.queue_wait_seconds + (context.webhook_seconds if context is not None else 0.0)
            seconds = max(0.0, seconds - waited)
            bucket = bisect_left(DURATION_BUCKETS, seconds)
        series.sli_histogram.bucket_counts[bucket] += 1
        series.sli_histogram.observed_sum += seconds
        if key[0] in ("GET", "LIST"):
            sent_bytes = exchange.request.sent_bytes
            series.size_histogram.bucket_counts[bisect_left(SIZE_BUCKETS, sent_bytes)] += 1
            series.size_histogram.observed_sum += sent_bytes

    def collect(self) -> Iterable[Metric]:
        names, component = _KEY_LABELS, ("apiserver",)
        yield from self._count_metrics()
        yield from self._histogram_metrics()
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
        yield self._deprecated_apis_metric()
        inflight_metric = GaugeMetricFamily(
            "apiserver_current_inflight_requests",
            "Maximal number of currently used inflight request limit of this apiserver per request kind.",
            labels=("request_kind",),
        )
        for request_kind, number in self._in_flight_counts.items():
            inflight_metric.add_metric((request_kind,), number)
        yield inflight_metric

    def _count_metrics(self) -> Iterable[Metric]:
        total = CounterMetricFamily(
            "apiserver_request",
            "Counter of apiserver requests broken out for each verb, dry run value, group, version, "
            "resource, scope, component, and HTTP response code.",
            labels=(*_KEY_LABELS, "component", "code", "dry_run"),
        )
        termination_counts: defaultdict[tuple[str, ...], int] = defaultdict(int)
        for dry_run, table in (("", self._series_by_key), ("All", self._dry_run_series_by_key)):
            for key, series in table.items():
                for status, count in series.counts_by_status.items():
                    total.add_metric((*key, "apiserver", str(status), dry_run), count)
                    if status in (429, 503, 504):
                        termination_counts[*key, "apiserver", str(status)] += count
        terminations = CounterMetricFamily(
            "apiserver_request_terminations",
            "Number of requests which apiserver terminated in self-defense.",
            labels=(*_KEY_LABELS, "component", "code"),
        )
        for labels, count in termination_counts.items():
            terminations.add_metric(labels, count)
        return total, terminations

    def _histogram_metrics(self) -> Iterable[Metric]:
        durations = HistogramFamily(
            "apiserver_request_duration_seconds",
            "Response latency distribution in seconds for each verb, dry run value, group, version, "
            "resource, subresource, scope and component.",
            (*_KEY_LABELS, "component", "dry_run"),
        )
        sli_durations = HistogramFamily(
            "apiserver_request_sli_duration_seconds",
            "Response latency distribution (not counting webhook duration and priority & fairness queue wait "
            "times) in seconds for each verb, group, version, resource, subresource, scope and component.",
            (*_KEY_LABELS, "component"),
        )
        sizes = HistogramFamily(
            "apiserver_response_sizes",
            "Response size distribution in bytes for each group, version, verb, resource, subresource, "
            "scope.",
            (*_KEY_LABELS, "component"),
        )
        for key, series in self._series_by_key.items():
            durations.add_histogram((*key, "apiserver", ""), series.duration_histogram)
            if series.sli_histogram.count:
                sli_durations.add_histogram((*key, "apiserver"), series.sli_histogram)
            if series.size_histogram.observed_sum:
                sizes.add_histogram((*key, "apiserver"), series.size_histogram)
        for key, series in self._dry_run_series_by_key.items():
            durations.add_histogram((*key, "apiserver", "All"), series.duration_histogram)
        return durations, sli_durations, sizes

    def _deprecated_apis_metric(self) -> Metric:
        family = GaugeMetricFamily(
            "apiserver_requested_deprecated_apis",
            "Gauge of deprecated APIs that have been requested, broken out by API group, version, resource, "
            "subresource, and removed_release.",
            labels=("group", "version", "resource", "subresource", "removed_release"),
        )
        keys = (*self._series_by_key, *self._dry_run_series_by_key, *self._long_running_counts)
        deprecated_apis = {
            key[1:5] for key in keys if key[1:4] in DEPRECATED or self._is_deprecated_crd_version(*key[1:4])
        }
        for group, version, resource, subresource in sorted(deprecated_apis):
            removed_release = DEPRECATED.get((group, version, resource), "")
            family.add_metric((group, version, resource, subresource, removed_release), 1)
        return family


def _verb_label(exchange: Exchange) -> str:
    info = exchange.info
    if info.subresource in _CONNECT_SUBRESOURCES:
        return "CONNECT"
    if info.verb == "patch":
        is_apply = exchange.request.headers.get("content-type", "").startswith("application/apply-patch+")
        return "APPLY" if is_apply else "PATCH"
    return _VERB_LABELS.get(info.verb) or _method_label(exchange)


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
