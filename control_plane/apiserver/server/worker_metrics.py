"""Merges the metrics of all worker processes.

A scrape reaches one worker, which queries the others over Unix sockets in a private directory. Otherwise
counters would jump between scrapes.
"""

from __future__ import annotations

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

Collect = Callable[[], Iterable[Metric]]
Join = Callable[[float, float], float]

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
    """A metric with its samples: name, labels, value."""

    name: str
    documentation: str
    type: str
    samples: list[tuple[str, dict[str, str], float]]


_decode = msgspec.msgpack.Decoder(list[Family]).decode


def encode(metrics: Iterable[Metric]) -> bytes:
    return msgspec.msgpack.encode(
        [
            Family(metric.name, metric.documentation, metric.type, [sample[:3] for sample in metric.samples])
            for metric in metrics
        ]
    )


def merge_worker_metrics(documents: Iterable[Iterable[Family]]) -> list[Metric]:
    """Merges the workers' metrics into one value for each series."""
    metrics: dict[str, Metric] = {}
    values: dict[str, dict[tuple[str, tuple[tuple[str, str], ...]], float]] = {}
    for family in chain.from_iterable(documents):
        if family.name not in metrics:
            metrics[family.name] = Metric(family.name, family.documentation, family.type)
            values[family.name] = {}
        series = values[family.name]
        merge_function: Join = _MERGE_FUNCTIONS.get(
            family.name, max if family.name.endswith(_GLOBAL_SUFFIXES) else operator.add
        )
        for name, labels, value in family.samples:
            key = name, tuple(labels.items())
            series[key] = merge_function(series[key], value) if key in series else value
    for name, metric in metrics.items():
        for (sample, pairs), value in values[name].items():
            metric.samples.append(Sample(sample, dict(pairs), value))
    return list(metrics.values())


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
            return merge_worker_metrics(map(_decode, (encode(collect_local()), *responses)))
        except (OSError, msgspec.DecodeError) as error:
            raise errors.service_unavailable("a worker process did not report its metrics") from error

    async def _query_worker(self, worker_index: int, name: str) -> bytes:
        reader, writer = await asyncio.open_unix_connection(self._socket_path(worker_index))
        try:
            writer.write(f"{name}\n".encode())
            return await reader.read()
        finally:
            writer.close()

    def _socket_path(self, worker_index: int) -> Path:
        return self._socket_dir / f"{worker_index}.sock"
