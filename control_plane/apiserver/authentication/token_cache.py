"""Caches the results of slow token authenticators and merges concurrent lookups.

Errors are not cached. The keys are digests, so the cache holds no tokens.

Source: k8s.io/apiserver/pkg/authentication/token/cache.
"""

import asyncio
import hashlib
import os
import time
from collections.abc import Callable, Iterable

from prometheus_client import REGISTRY, Metric
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

from control_plane.apiserver.authentication import interface
from control_plane.lib import tasks
from control_plane.lib.metrics.histogram import Histogram, HistogramFamily

MAX_ENTRIES = 8192
_BUCKET_BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


class CacheMetrics:
    """A prometheus_client collector over all caches of tokens."""

    def __init__(self) -> None:
        self.request_counts = {"hit": 0, "miss": 0}
        self.fetch_counts = {"ok": 0, "error": 0}
        self.active_fetch_counts = {"blocked": 0, "in_flight": 0}
        self._miss_latencies = Histogram(_BUCKET_BOUNDS)

    def record_hit(self) -> None:
        self.request_counts["hit"] += 1

    def record_miss(self, seconds: float) -> None:
        self.request_counts["miss"] += 1
        self._miss_latencies.observe(seconds)

    def collect(self) -> Iterable[Metric]:
        requests = CounterMetricFamily("authentication_token_cache_request", "", labels=("status",))
        for status, number in self.request_counts.items():
            requests.add_metric((status,), number)
        yield requests
        fetches_metric = CounterMetricFamily("authentication_token_cache_fetch", "", labels=("status",))
        for status, number in self.fetch_counts.items():
            fetches_metric.add_metric((status,), number)
        yield fetches_metric
        active_fetches = GaugeMetricFamily(
            "authentication_token_cache_active_fetch_count", "", labels=("status",)
        )
        for status, number in self.active_fetch_counts.items():
            active_fetches.add_metric((status,), number)
        yield active_fetches
        seconds = HistogramFamily("authentication_token_cache_request_duration_seconds", "", ("status",))
        seconds.add_histogram(("hit",), Histogram(_BUCKET_BOUNDS).with_unrecorded(self.request_counts["hit"]))
        seconds.add_histogram(("miss",), self._miss_latencies)
        yield seconds


METRICS = CacheMetrics()
REGISTRY.register(METRICS)


class TokenCache:
    """A caching token authenticator, with separate TTLs in seconds for known and unknown tokens."""

    def __init__(
        self,
        inner: interface.TokenAuthenticator,
        *,
        success_ttl: float,
        failure_ttl: float,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._inner_authenticator = inner
        self._ttl_by_success = {True: success_ttl, False: failure_ttl}
        self._clock = clock
        self._salt = os.urandom(16)
        self._cache: dict[bytes, tuple[float, interface.TokenResult | None]] = {}
        self._pending_fetches: dict[bytes, asyncio.Future[interface.TokenResult | None]] = {}

    async def authenticate_token(
        self, token: str, audiences: tuple[str, ...]
    ) -> interface.TokenResult | None:
        key = self._key(token, audiences)
        cached_result = self._cache.get(key)
        if cached_result is not None and cached_result[0] > self._clock():
            METRICS.record_hit()
            return cached_result[1]
        start_time = self._clock()
        try:
            return await self._join_or_start_fetch(key, token, audiences)
        finally:
            METRICS.record_miss(self._clock() - start_time)

    async def _join_or_start_fetch(
        self, key: bytes, token: str, audiences: tuple[str, ...]
    ) -> interface.TokenResult | None:
        fetch_task = self._pending_fetches.get(key)
        if fetch_task is None:
            fetch_task = tasks.start_shared(
                "token-review", self._authenticate_and_cache(key, token, audiences)
            )
            self._pending_fetches[key] = fetch_task
            fetch_task.add_done_callback(lambda _: self._pending_fetches.pop(key))
        METRICS.active_fetch_counts["blocked"] += 1
        try:
            # Cancelling one caller must not cancel the lookup for the others.
            return await asyncio.shield(fetch_task)
        finally:
            METRICS.active_fetch_counts["blocked"] -= 1

    async def _authenticate_and_cache(
        self, key: bytes, token: str, audiences: tuple[str, ...]
    ) -> interface.TokenResult | None:
        status = "error"
        METRICS.active_fetch_counts["in_flight"] += 1
        try:
            result = await self._inner_authenticator.authenticate_token(token, audiences)
            status = "ok"
        finally:
            METRICS.active_fetch_counts["in_flight"] -= 1
            METRICS.fetch_counts[status] += 1
        ttl = self._ttl_by_success[result is not None]
        if ttl > 0:
            if len(self._cache) >= MAX_ENTRIES:
                self._evict_expired()
            self._cache[key] = (self._clock() + ttl, result)
        return result

    def _evict_expired(self) -> None:
        now = self._clock()
        self._cache = {key: value for key, value in self._cache.items() if value[0] > now}
        if len(self._cache) >= MAX_ENTRIES:
            self._cache.clear()

    def _key(self, token: str, audiences: tuple[str, ...]) -> bytes:
        parts = (token, *audiences)
        text = "\0".join(f"{len(value)}:{value}" for value in parts)
        return hashlib.blake2b(text.encode(), digest_size=32, key=self._salt).digest()
