"""Merges the metrics of all worker processes.

A scrape reaches one worker, which queries the others over Unix sockets in a private directory. Otherwise
counters would jump between scrapes.
"""

import asyncio
import contextlib
import operator
from collections.abc import Callable, Iterable, Mapping
from itertools import chain
from pathlib import Path

import msgspec
from prometheus_client.core import Metric
from prometheus_client.samples import Sample

from control_plane.api import errors
from control_plane.apiserver import offloading
from control_plane.lib.metrics.histogram import HistogramFamily, Series

type Collect = Callable[[], Iterable[Metric]]
type Join = Callable[[float, float], float]

#: The timeout in seconds for other workers. A partial result would be wrong.
_WORKER_TIMEOUT = 5.0
#: Metrics for which each worker reports the same, complete value.
_GLOBAL_METRICS = (
    "aggregator_unavailable_apiservice",
    "apiserver_flowcontrol_seat_fair_frac",
    "apiserver_process_start_time_seconds",
    "apiserver_requested_deprecated_apis",
    "apiserver_resource_objects",
    "apiserver_storage_objects",
    "apiserver_storage_size_bytes",
    "disabled_metrics",
    "hidden_metrics",
    "kubernetes_build_info",
    "kubernetes_feature_enabled",
    "process_max_fds",
    "process_start_time_seconds",
    "python_info",
)
_GLOBAL_SUFFIXES = ("_limit_seats", "_target_seats", "_timestamp_seconds", "_info")
#: Metrics that are not summed. A health check only passes if it passes in every worker.
_MERGE_FUNCTIONS: Mapping[str, Join] = {
    "kubernetes_healthcheck": min,
    **dict.fromkeys(_GLOBAL_METRICS, max),
}


class Family(msgspec.Struct, array_like=True):
    """A metric with its samples: name, labels, value. A ``HistogramFamily`` has ``histograms`` instead."""

    name: str
    documentation: str
    type: str
    samples: list[tuple[str, dict[str, str], float]]
    histograms: list[Series] = []


_decode = msgspec.msgpack.Decoder(list[Family]).decode


def encode(metrics: Iterable[Metric]) -> bytes:
    return msgspec.msgpack.encode(list(map(_to_family, metrics)))


def _to_family(metric: Metric) -> Family:
    if isinstance(metric, HistogramFamily) and metric.series:
        return Family(metric.name, metric.documentation, metric.type, [], metric.series)
    return Family(metric.name, metric.documentation, metric.type, [sample[:3] for sample in metric.samples])


def merge_worker_metrics(documents: Iterable[Iterable[Family]]) -> list[Metric]:
    """Merges the workers' metrics into one value for each series."""
    return list(map(_merge_families, _group_by_metric(documents)))


def _group_by_metric(documents: Iterable[Iterable[Family]]) -> Iterable[list[Family]]:
    groups: dict[tuple[str, str], list[Family]] = {}
    for family in chain.from_iterable(documents):
        # A counter's name lacks its suffix here, so a gauge can have the same one.
        groups.setdefault((family.name, family.type), []).append(family)
    return groups.values()


def _merge_families(families: list[Family]) -> Metric:
    if any(family.histograms for family in families):
        return _merge_histograms(families)
    first = families[0]
    merge_function: Join = _MERGE_FUNCTIONS.get(
        first.name, max if first.name.endswith(_GLOBAL_SUFFIXES) else operator.add
    )
    merged: dict[tuple[str, ...], Sample] = {}
    for name, labels, value in chain.from_iterable(family.samples for family in families):
        key = name, *labels.values()
        merged[key] = Sample(
            name, labels, merge_function(merged[key].value, value) if key in merged else value
        )
    metric = Metric(first.name, first.documentation, first.type)
    metric.samples = list(merged.values())
    return metric


def _merge_histograms(families: list[Family]) -> Metric:
    merged: dict[tuple[str, ...], Series] = {}
    for series in chain.from_iterable(family.histograms for family in families):
        key = tuple(series.labels.values())
        other = merged.setdefault(key, series)
        if other is not series:
            counts = list(map(operator.add, other.bucket_counts, series.bucket_counts))
            merged[key] = Series(
                series.labels, series.bounds, counts, other.observed_sum + series.observed_sum
            )
    metric = HistogramFamily(families[0].name, families[0].documentation)
    metric.series = list(merged.values())
    return metric


class Workers:
    """Exchanges metrics between worker ``number`` and the others through sockets in ``directory``."""

    def __init__(self, directory: Path, number: int, count: int) -> None:
        self._socket_dir = directory
        self._worker_index = number
        self._other_workers = [worker for worker in range(count) if worker != number]

    async def serve(self, documents: Mapping[str, Collect]) -> None:
        """Serves this worker's metrics to the others, by document name."""

        async def handle_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.suppress(OSError):
                writer.write(encode(documents[(await reader.readline()).decode().strip()]()))
                await writer.drain()
            writer.close()

        async with await asyncio.start_unix_server(
            handle_connection, self._socket_path(self._worker_index)
        ) as server:
            await server.serve_forever()

    async def collect(self, name: str, collect_local: Collect) -> list[Metric]:
        """Returns a document's metrics, merged across all workers.

        Raises: StatusError 503, when another worker does not answer.
        """
        try:
            async with asyncio.timeout(_WORKER_TIMEOUT):
                responses = await asyncio.gather(
                    *(self._query_worker(worker, name) for worker in self._other_workers)
                )
            documents = await offloading.paced_map(_decode, responses)
        except (OSError, msgspec.DecodeError) as error:
            raise errors.service_unavailable("a worker process did not report its metrics") from error
        await offloading.Pacer().pause()
        local_document = list(map(_to_family, collect_local()))
        await offloading.Pacer().pause()
        return await offloading.paced_map(_merge_families, _group_by_metric([local_document, *documents]))

    async def _query_worker(self, worker_index: int, name: str) -> bytes:
        reader, writer = await asyncio.open_unix_connection(self._socket_path(worker_index))
        try:
            writer.write(f"{name}\n".encode())
            return await reader.read()
        finally:
            writer.close()

    def _socket_path(self, worker_index: int) -> Path:
        return self._socket_dir / f"{worker_index}.sock"
