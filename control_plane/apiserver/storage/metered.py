"""Wraps a backend to record the ``etcd_*`` metrics.

Cached reads never reach it, and their revision queries are not measured.

Source: k8s.io/apiserver/pkg/storage/etcd3/metrics/metrics.go.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    Metric,
)

from control_plane.api import scheme
from control_plane.apiserver.storage.interface import (
    Backend,
    BackendPage,
    BackendUnavailable,
    Guard,
    GuardFailed,
    KeyExists,
    KeyValue,
    RevisionMismatch,
)
from control_plane.lib.metrics.histogram import Histogram, HistogramFamily

log = logging.getLogger(__name__)


_BOUNDS = (
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0,
    20.0, 30.0, 45.0, 60.0,
)  # fmt: skip
_ROOT = "/registry/"


class _Operation:
    __slots__ = ("error_count", "latencies")

    def __init__(self) -> None:
        self.latencies = Histogram(_BOUNDS)
        self.error_count = 0


class MeteredBackend:
    """A ``Backend`` and a prometheus_client collector."""

    def __init__(self, inner: Backend) -> None:
        self._backend = inner
        self._operation_stats: dict[tuple[str, str], _Operation] = {}
        self.revision = inner.revision
        self.watch = inner.watch
        self.ping = inner.ping
        self.compact = inner.compact
        self.db_size_bytes = inner.db_size_bytes
        self.reclaim_space = inner.reclaim_space
        self.pop_out_of_space_flag = inner.pop_out_of_space_flag
        self._db_size_bytes = 0

    async def start(self) -> None:
        await self._backend.start()

    async def close(self) -> None:
        await self._backend.close()

    @property
    def has_local_revision(self) -> bool:
        return self._backend.has_local_revision

    async def _record_timed_call[T](self, operation: str, key: str, backend_call: Awaitable[T]) -> T:
        start_time = time.perf_counter()
        has_failed = False
        try:
            return await backend_call
        except KeyExists, RevisionMismatch, GuardFailed:
            # A failed comparison is not a backend error.
            raise
        except Exception:
            has_failed = True
            raise
        finally:
            seconds = time.perf_counter() - start_time
            name = (operation, key[len(_ROOT) :].partition("/")[0])
            stats = self._operation_stats.get(name)
            if stats is None:
                stats = self._operation_stats[name] = _Operation()
            stats.latencies.observe(seconds)
            if has_failed:
                stats.error_count += 1

    def prune_unserved_series(self, served: Callable[[], Iterable[tuple[str, str]]]) -> None:
        """Removes the series of API groups that are no longer ``served``."""
        groups = {"", *(group for group, _ in served())}
        for name in [
            name for name in self._operation_stats if _group_resource_of_prefix(name[1])[0] not in groups
        ]:
            del self._operation_stats[name]

    async def get(self, key: str) -> tuple[KeyValue | None, int]:
        return await self._record_timed_call("get", key, self._backend.get(key))

    async def list(
        self, prefix: str, *, start: str = "", limit: int = 0, revision: int = 0, keys_only: bool = False
    ) -> BackendPage:
        backend_call = self._backend.list(
            prefix, start=start, limit=limit, revision=revision, keys_only=keys_only
        )
        return await self._record_timed_call("list", prefix, backend_call)

    async def create(self, key: str, value: bytes, *, ttl: int = 0, guards: Sequence[Guard] = ()) -> int:
        return await self._record_timed_call(
            "create", key, self._backend.create(key, value, ttl=ttl, guards=guards)
        )

    async def update(
        self, key: str, value: bytes, expected: int, *, ttl: int = 0, guards: Sequence[Guard] = ()
    ) -> int:
        return await self._record_timed_call(
            "update", key, self._backend.update(key, value, expected, ttl=ttl, guards=guards)
        )

    async def delete(self, key: str, expected: int) -> int:
        return await self._record_timed_call("delete", key, self._backend.delete(key, expected))

    async def run(self, interval: float) -> None:
        """Asks for the database's size every ``interval`` seconds, until cancelled; never for 0."""
        while interval > 0:
            try:
                self._db_size_bytes = await self._backend.db_size_bytes()
            except (BackendUnavailable, OSError) as error:
                log.debug("cannot determine the database size: %s", error)
            await asyncio.sleep(interval)
        await asyncio.Event().wait()

    def collect(self) -> Iterable[Metric]:
        size = GaugeMetricFamily(
            "apiserver_storage_size_bytes",
            "Size of the storage database file physically allocated in bytes.",
            labels=("storage_cluster_id",),
        )
        if self._db_size_bytes:
            size.add_metric(("etcd-0",), self._db_size_bytes)
        yield size
        labels = ("operation", "group", "resource")
        duration = HistogramFamily(
            "etcd_request_duration_seconds",
            "Etcd request latency in seconds for each operation and object type.",
            labels=labels,
        )
        requests = CounterMetricFamily(
            "etcd_requests",
            "Etcd request counts for each operation and object type.",
            labels=labels,
        )
        errors = CounterMetricFamily(
            "etcd_request_errors",
            "Etcd failed request counts for each operation and object type.",
            labels=labels,
        )
        for (operation, prefix), stats in self._operation_stats.items():
            values = (operation, *_group_resource_of_prefix(prefix))
            duration.add_histogram(values, stats.latencies)
            requests.add_metric(values, stats.latencies.count)
            if stats.error_count:
                errors.add_metric(values, stats.error_count)
        yield duration
        yield requests
        yield errors


_BY_PREFIX = {
    resource.storage_prefix.partition("/")[0]: (resource.group, resource.resource)
    for resource in reversed(scheme.RESOURCES)
    if resource.storage_prefix
}


def _group_resource_of_prefix(prefix: str) -> tuple[str, str]:
    """Custom resources are stored below their group."""
    return _BY_PREFIX.get(prefix) or ((prefix, "") if "." in prefix else ("", prefix))
