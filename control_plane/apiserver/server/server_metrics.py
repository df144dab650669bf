"""Serves ``/metrics`` and ``/metrics/slis``, and collects the server-wide metrics.

Source: k8s.io/apiserver/pkg/storage/etcd3/metrics, pkg/endpoints/metrics,
k8s.io/component-base/metrics/{options.go, prometheus/slis}.
"""

import logging
import time
from collections.abc import Iterable, Mapping, Sequence

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from control_plane.apiserver import offloading
from control_plane.apiserver.endpoints.health import HealthChecks
from control_plane.apiserver.registry.catalog import Catalog
from control_plane.apiserver.server.worker_metrics import Workers
from control_plane.apiserver.storage.interface import Store
from control_plane.component_base import metrics
from control_plane.component_base.flags import Values

log = logging.getLogger(__name__)


class ServerMetrics:
    """Collects the start time, feature gates and stored object counts."""

    def __init__(
        self, store: Store, catalog: Catalog, gates: Mapping[str, bool], disabled: Sequence[str] = ()
    ) -> None:
        self._store = store
        self._disabled_metrics = disabled
        self._catalog = catalog
        self._feature_gates = gates
        self._start_time = time.time()

    def collect(self) -> Iterable[Metric]:
        yield GaugeMetricFamily(
            "apiserver_process_start_time_seconds", "Start time of the API server.", value=self._start_time
        )
        gates = GaugeMetricFamily(
            "kubernetes_feature_enabled",
            "This metric records the data about the stage and enablement of a k8s feature.",
            labels=("name", "stage"),
        )
        for name, is_enabled in self._feature_gates.items():
            gates.add_metric((name, ""), int(is_enabled))
        yield gates
        yield CounterMetricFamily(
            "disabled_metrics", "The count of disabled metrics.", value=len(self._disabled_metrics)
        )
        yield CounterMetricFamily("hidden_metrics", "The count of hidden metrics.", value=0)
        yield from self._object_count_metrics()

    def _object_count_metrics(self) -> Iterable[Metric]:
        by_resource = GaugeMetricFamily(
            "apiserver_resource_objects",
            "Number of stored objects at the time of last check split by kind. In case of a fetching error, "
            "the value will be -1.",
            labels=("group", "resource"),
        )
        legacy_metric = GaugeMetricFamily(
            "apiserver_storage_objects",
            "Number of stored objects at the time of last check split by kind. In case of a fetching error, "
            "the value will be -1.",
            labels=("resource",),
        )
        seen: set[str] = set()
        for resource in self._catalog.served_resources():
            prefix = resource.storage_prefix
            if not prefix or prefix in seen:
                continue
            seen.add(prefix)
            try:
                count = self._store.count(prefix)
            except ValueError:
                continue
            qualified_name = f"{resource.resource}.{resource.group}" if resource.group else resource.resource
            by_resource.add_metric((resource.group, resource.resource), count)
            legacy_metric.add_metric((qualified_name,), count)
        yield by_resource
        yield legacy_metric


class HealthMetrics:
    """Collects the health check results for ``/metrics/slis``."""

    def __init__(self, checks: HealthChecks) -> None:
        self._health_checks = checks

    def collect(self) -> Iterable[Metric]:
        gauge = GaugeMetricFamily(
            "kubernetes_healthcheck",
            "This metric records the result of a single healthcheck.",
            labels=("name", "type"),
        )
        counter = CounterMetricFamily(
            "kubernetes_healthchecks",
            "This metric records the results of all healthcheck.",
            labels=("name", "type", "status"),
        )
        for (name, endpoint), outcome in self._health_checks.check_outcomes.items():
            gauge.add_metric((name, endpoint), int(outcome.last_succeeded))
            for status, count in (("success", outcome.successes), ("error", outcome.failures)):
                if count:
                    counter.add_metric((name, endpoint, status), count)
        yield gauge
        yield counter


class MetricsEndpoints:
    """Renders both endpoints, applying ``--disabled-metrics`` and the label allowlists."""

    def __init__(self, values: Values, checks: HealthChecks, workers: Workers | None) -> None:
        """Sets up the collectors.

        Raises: UsageError for label lists that cannot be read.
        """
        self._worker_metrics = workers
        self.local_collectors = {
            "metrics": metrics.FilteredRegistry(values).collect,
            "slis": HealthMetrics(checks).collect,
        }

    async def render_metrics(self) -> tuple[str, bytes]:
        return await self._render("metrics")

    async def render_slis(self) -> tuple[str, bytes]:
        return await self._render("slis")

    async def _render(self, name: str) -> tuple[str, bytes]:
        collect_local = self.local_collectors[name]
        collected_metrics = (
            collect_local()
            if self._worker_metrics is None
            else await self._worker_metrics.collect(name, collect_local)
        )
        # Collectors read the server's state, so they run without a pause. Formatting takes far longer, but a
        # thread would compete with a busy loop for the GIL at each of the loop's system calls.
        pieces = metrics.render_pieces(list(collected_metrics))
        return metrics.CONTENT_TYPE, b"".join(await offloading.paced_map(bytes, pieces))
