"""Metrics for the requests that a component sends.

Source: k8s.io/component-base/metrics/prometheus/restclient.
"""

import functools
from typing import Final

from prometheus_client import Counter, Histogram

REQUESTS: Final = Counter(
    "rest_client_requests",
    "Number of HTTP requests, partitioned by status code, method, and host.",
    ["code", "host", "method"],
)
REQUEST_SECONDS: Final = Histogram(
    "rest_client_request_duration_seconds",
    "Request latency in seconds. Broken down by verb, and host.",
    ["host", "verb"],
    buckets=(0.005, 0.025, 0.1, 0.25, 0.5, 1, 2, 4, 8, 15, 30, 60),
)
_requests: Final = functools.cache(REQUESTS.labels)
_request_seconds: Final = functools.cache(REQUEST_SECONDS.labels)


def observe_request(host: str, method: str, code: str, seconds: float | None) -> None:
    """Counts a request. ``code`` is ``<error>`` if there was no response."""
    _requests(code, host, method).inc()
    if seconds is not None:
        _request_seconds(host, method).observe(seconds)
