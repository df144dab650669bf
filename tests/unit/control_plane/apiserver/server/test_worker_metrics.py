"""The metrics of several worker processes are merged into one document."""

import asyncio
import contextlib
import tempfile
from pathlib import Path

import msgspec
import pytest
from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest
from prometheus_client.core import Metric

from control_plane.apiserver.server import server_metrics, worker_metrics
from control_plane.component_base import metrics
from control_plane.lib.metrics.histogram import LabeledHistograms, exponential_buckets
from tests.support.call_counter import counting_calls


def worker_registry(requests: int, seconds: float, *, objects: int, healthy: int) -> CollectorRegistry:
    registry = CollectorRegistry()
    Counter("requests", "Requests.", ("verb",), registry=registry).labels("GET").inc(requests)
    Histogram("seconds", "Time.", buckets=(1, 2), registry=registry).observe(seconds)
    Gauge("apiserver_storage_objects", "Objects.", registry=registry).set(objects)
    Gauge("kubernetes_healthcheck", "Health.", registry=registry).set(healthy)
    return registry


def test_worker_counters_are_summed_but_global_gauges_are_not() -> None:
    workers = worker_registry(3, 0.5, objects=7, healthy=1), worker_registry(4, 1.5, objects=8, healthy=0)
    documents = [
        msgspec.msgpack.decode(worker_metrics.encode(registry.collect()), type=list[worker_metrics.Family])
        for registry in workers
    ]

    class Joined:
        def collect(self) -> list[Metric]:
            return worker_metrics.merge_worker_metrics(documents)

    registry = CollectorRegistry(auto_describe=False)
    registry.register(Joined())
    text = generate_latest(registry).decode()
    lines = [line for line in text.splitlines() if not line.startswith("#") and "_created" not in line]
    assert lines == [
        'requests_total{verb="GET"} 7.0',
        'seconds_bucket{le="1.0"} 1.0',
        'seconds_bucket{le="2.0"} 2.0',
        'seconds_bucket{le="+Inf"} 2.0',
        "seconds_count 2.0",
        "seconds_sum 2.0",
        "apiserver_storage_objects 8.0",
        "kubernetes_healthcheck 0.0",
    ]


@pytest.mark.parametrize("worker_count", [1, 2])
async def test_scraping_many_histograms_keeps_the_event_loop_responsive(worker_count: int) -> None:
    histograms = LabeledHistograms("seconds", "Time.", ("resource",), exponential_buckets(0.005, 2, 23))
    for number in range(3000):
        histograms[str(number),].observe(1.0)
    longest_step = 0.0

    async def measure_steps() -> None:
        nonlocal longest_step
        while True:
            started_at = calls()
            await asyncio.sleep(0)
            longest_step = max(longest_step, calls() - started_at)

    async with asyncio.TaskGroup() as group, contextlib.AsyncExitStack() as stack:
        # A socket's path must be short.
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        calls = stack.enter_context(counting_calls())
        workers = [worker_metrics.Workers(directory, number, worker_count) for number in range(worker_count)]
        for worker in workers[1:]:
            stack.callback(group.create_task(worker.serve({"metrics": histograms.collect})).cancel)
        stack.callback(group.create_task(measure_steps()).cancel)
        endpoints = server_metrics.MetricsEndpoints(NoFlags(), None, workers[0] if workers[1:] else None)
        endpoints.local_collectors["metrics"] = histograms.collect
        while len(list(directory.iterdir())) < worker_count - 1:  # noqa: ASYNC110
            await asyncio.sleep(0)
        await asyncio.sleep(0)
        _, text = await endpoints.render_metrics()
        await asyncio.sleep(0)
        # The yardstick is the work of building a sample for each bucket.
        started_at = calls()
        assert len(histograms.family().samples) == text.count(b"\nseconds_")
        assert 0 < longest_step < (calls() - started_at) / 2
    assert f'seconds_count{{resource="2999"}} {worker_count}.0'.encode() in text


class NoFlags:
    def get_string(self, _name: str) -> str:
        return ""

    def get_string_list(self, _name: str) -> list[str]:
        return []


def test_a_gauge_and_a_counter_with_the_same_name_stay_apart() -> None:
    families = [
        worker_metrics.Family("down", "", "gauge", [("down", {}, 1.0)]),
        worker_metrics.Family("down", "", "counter", [("down_total", {}, 2.0)]),
    ]
    text = metrics.render_families(worker_metrics.merge_worker_metrics([families]))
    assert b"# TYPE down gauge\ndown 1.0" in text and b"# TYPE down_total counter\ndown_total 2.0" in text
