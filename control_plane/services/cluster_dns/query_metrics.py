"""Metrics about queries, with the names and labels that dashboards and alerts for CoreDNS use.

Each response updates one entry of a table, and the metrics are derived from that table when they are scraped.

Source: CoreDNS's plugins metrics and cache.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

import dns.rdatatype
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from control_plane.lib.metrics.histogram import Histogram, HistogramFamily

_SIZES: Final = (0, 100, 200, 300, 400, 511, 1023, 2047, 4095, 8291, 16_000, 32_000, 48_000, 64_000)
_SECONDS: Final = tuple(0.00025 * 2**exponent for exponent in range(16))
#: The query types that have a label value of their own, by their number on the wire.
_TYPES: Final = {
    dns.rdatatype.from_text(name).to_bytes(2): name
    for name in ("A", "AAAA", "ANY", "CNAME", "HTTPS", "MX", "NS", "PTR", "SOA", "SRV", "TXT")
}
#: As with kubeadm's Corefile, which has one server block.
_SERVER: Final = {"server": "dns://:53", "zone": "."}
_HEADER_BYTES: Final = 12
_NO_ANSWERS: Final = b"\0\0"
#: The name and type of an OPT record, whose eighth byte starts with the DNSSEC OK bit. Source: RFC 6891.
_OPT_RECORD: Final = b"\0\0\x29"

#: Over TCP, the query type, the rcode, the cache's part, and the buckets of the two sizes.
type _Key = tuple[bool, str, str, str, int, int]


class QueryMetrics(Collector):
    """Counts responses. ``cache_entries`` returns the number of cached ``success`` and ``denial`` ones."""

    def __init__(self, cache_entries: Callable[[], Mapping[str, int]]) -> None:
        self._get_cache_entry_counts = cache_entries
        #: The number of responses, and the bytes of their queries and of themselves.
        self._totals_by_labels: defaultdict[_Key, list[int]] = defaultdict(lambda: [0, 0, 0])
        self._duration_histogram = Histogram(_SECONDS)
        self._dnssec_ok_count = 0

    def count_response(
        self, query: bytes, response: bytes, rcode: str, tcp: bool, cached: bool = False
    ) -> bytes:
        """Counts a response and returns it."""
        type_at = query.find(0, _HEADER_BYTES) + 1
        query_size, response_size = len(query), len(response)
        if query_size > type_at + 11 and query[type_at + 11] & 0x80:
            self._dnssec_ok_count += query.startswith(_OPT_RECORD, type_at + 4)
        totals = self._totals_by_labels[
            tcp,
            _TYPES.get(query[type_at : type_at + 2], "other"),
            rcode,
            ("denial" if response[6:8] == _NO_ANSWERS else "success") if cached else "",
            bisect_left(_SIZES, query_size),
            bisect_left(_SIZES, response_size),
        ]
        totals[0] += 1
        totals[1] += query_size
        totals[2] += response_size
        return response

    def observe_duration(self, seconds: float) -> None:
        """Records how long a counted response took. Those without a duration were sent at once."""
        self._duration_histogram.observe(seconds)

    def collect(self) -> Iterator[Metric]:
        requests: Counter[tuple[str, ...]] = Counter()
        responses: Counter[tuple[str, ...]] = Counter()
        hits: Counter[tuple[str, ...]] = Counter({("success",): 0, ("denial",): 0})
        request_sizes: dict[tuple[str, ...], Histogram] = {
            (proto,): Histogram(_SIZES) for proto in ("udp", "tcp")
        }
        response_sizes = {proto: Histogram(_SIZES) for proto in request_sizes}
        for key, (count, query_bytes, response_bytes) in list(self._totals_by_labels.items()):
            is_tcp, query_type, rcode, is_cached, query_bucket, response_bucket = key
            proto = "tcp" if is_tcp else "udp"
            requests[proto, query_type] += count
            responses[rcode,] += count
            if is_cached:
                hits[is_cached,] += count
            request_sizes[proto,].add(query_bucket, count, query_bytes)
            response_sizes[proto,].add(response_bucket, count, response_bytes)
        durations = self._duration_histogram.with_unrecorded(requests.total())
        misses = requests.total() - hits.total()

        yield _build_counter_metric("dns_requests", "DNS requests.", ("proto", "type"), requests)
        yield _build_counter_metric(
            "dns_do_requests", "DNS requests with the DNSSEC OK bit.", (), {(): self._dnssec_ok_count}
        )
        yield _build_counter_metric("dns_responses", "DNS responses.", ("rcode",), responses)
        yield _build_histogram_metric(
            "dns_request_size_bytes", "Sizes of requests.", ("proto",), request_sizes
        )
        yield _build_histogram_metric(
            "dns_response_size_bytes", "Sizes of responses.", ("proto",), response_sizes
        )
        yield _build_histogram_metric(
            "dns_request_duration_seconds", "Time until the response.", (), {(): durations}
        )
        yield _build_counter_metric("cache_requests", "Lookups in the cache.", (), {(): requests.total()})
        yield _build_counter_metric("cache_hits", "Responses from the cache.", ("type",), hits)
        yield _build_counter_metric("cache_misses", "Responses that were not in the cache.", (), {(): misses})
        entries = GaugeMetricFamily("coredns_cache_entries", "Cached responses.", labels=[*_SERVER, "type"])
        for type_label, count in self._get_cache_entry_counts().items():
            entries.add_metric([*_SERVER.values(), type_label], count)
        yield entries


def _build_counter_metric(
    name: str, text: str, labels: Iterable[str], values: Mapping[tuple[str, ...], int]
) -> Metric:
    family = CounterMetricFamily(f"coredns_{name}", text, labels=[*_SERVER, *labels])
    for label_values, value in values.items():
        family.add_metric([*_SERVER.values(), *label_values], value)
    return family


def _build_histogram_metric(
    name: str, text: str, labels: Iterable[str], values: Mapping[tuple[str, ...], Histogram]
) -> Metric:
    family = HistogramFamily(f"coredns_{name}", text, labels=[*_SERVER, *labels])
    for label_values, histogram in values.items():
        family.add_histogram([*_SERVER.values(), *label_values], histogram)
    return family
